package io.tensorhold.server.raft.snapshot;

import java.util.Objects;
import org.apache.ratis.proto.RaftProtos.RaftPeerProto;
import org.apache.ratis.protocol.RaftPeer;

/**
 * The address of a server's API among the members of a Raft group. A server that must fetch the
 * catalog itself finds the others by it. It is kept in Ratis's field for data streams, which are
 * not used here. In the log: do not change.
 */
public final class ApiAddress {
  private ApiAddress() {}

  /** The same member with this address. */
  public static RaftPeer.Builder set(RaftPeer.Builder member, String address) {
    return member.setDataStreamAddress(address);
  }

  /** That of a member; empty if it has none. */
  public static String of(RaftPeer member) {
    return Objects.requireNonNullElse(member.getDataStreamAddress(), "");
  }

  /** That of a member in a message; empty if it has none. */
  public static String of(RaftPeerProto member) {
    return member.getDataStreamAddress();
  }
}
