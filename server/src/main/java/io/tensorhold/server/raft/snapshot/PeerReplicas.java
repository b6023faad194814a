package io.tensorhold.server.raft.snapshot;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.OptionalLong;
import org.jspecify.annotations.Nullable;

/** The replicas on other servers, as this server reaches them over the network. */
public interface PeerReplicas {
  /** Receives the bytes of a file in order. */
  interface Sink {
    void write(ByteBuffer bytes) throws IOException;
  }

  /** Thrown while a server computes the checksum that it is asked for. */
  final class ComputingException extends IOException {
    private static final long serialVersionUID = 1;

    public ComputingException(String message) {
      super(message);
    }
  }

  /** host:port of a server that this server's catalog does not have; null if it is unknown. */
  @Nullable String addressOf(String serverId);

  /** What a copy of a shard would take, without making one; empty unless the server leads it. */
  default OptionalLong copyBytes(String address, int shard) throws IOException {
    return OptionalLong.empty();
  }

  /** The condition of a server's replica of a shard. */
  default ReplicaCondition condition(String address, int shard) throws IOException {
    return ReplicaCondition.UNFIT;
  }

  /**
   * Asks a server for a snapshot of its replica.
   *
   * @param shard its number, or {@link ReplicaSnapshot#CATALOG}
   * @param minIndex log index that the snapshot reaches at least
   * @param begun id of a snapshot that was partly downloaded before, or ""
   * @throws IOException if the server can't make one now
   */
  ReplicaSnapshot open(String address, int shard, long minIndex, String begun) throws IOException;

  /**
   * Asks a server for the checksum of its replica at the index of a COMPARE entry; empty while it
   * has none.
   *
   * @param agreed checksum of the majority there, if known: a replica that differs repairs itself
   * @throws ComputingException while the server computes it
   * @throws IOException if the server does not answer, or has no replica
   */
  OptionalLong compare(String address, int shard, long index, OptionalLong agreed)
      throws IOException;

  /**
   * Downloads a file of a snapshot, from an offset to its end.
   *
   * @return CRC-32C of the whole file, as the other server computed it
   * @throws IOException if the transfer breaks; what the sink received is good
   */
  int read(String address, int shard, String snapshot, String file, long offset, Sink sink)
      throws IOException;
}
