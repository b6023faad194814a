package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.file.Files;
import java.util.List;
import java.util.stream.Stream;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftConfigurationProto;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.thirdparty.com.google.protobuf.InvalidProtocolBufferException;
import org.jspecify.annotations.Nullable;

/**
 * The members of a group as of the last such entry that was applied, in Ratis's file beside the
 * log.
 *
 * <p>A replica that continues from another server's snapshot has not seen the entries that the
 * snapshot covers. If one of them has changed the members, it would continue with the former ones,
 * and refuse its vote to a server that has joined since.
 */
public final class MembershipFile {
  private final byte[] bytes;

  /** The content of the file of another member. */
  public MembershipFile(byte[] bytes) {
    this.bytes = bytes;
  }

  /** The file of a group that begins with one member. */
  public static MembershipFile of(RaftPeer member) {
    return new MembershipFile(
        LogEntryProto.newBuilder()
            .setConfigurationEntry(
                RaftConfigurationProto.newBuilder().addPeers(member.getRaftPeerProto()))
            .build()
            .toByteArray());
  }

  /** Stores it for {@link #adoptKept}. */
  public void keepForCopy(GroupLog log) throws IOException {
    if (Files.exists(log.directory())) {
      FileUtil.replace(log.membersOfCopy(), out -> out.write(bytes));
    }
  }

  /** Adopts the members that were kept for a copy, once the log fits the database. */
  public static void adoptKept(GroupLog log) throws IOException {
    if (!Files.notExists(log.membersOfCopy())) {
      new MembershipFile(Files.readAllBytes(log.membersOfCopy())).adopt(log);
      Files.delete(log.membersOfCopy());
    }
  }

  /** Itself, if it names members. */
  public MembershipFile checked() throws IOException {
    var _ = index(bytes);
    return this;
  }

  /**
   * Replaces the file of a log without entries, if this one is later; entries would have later
   * members.
   */
  void adopt(GroupLog log) throws IOException {
    if (RatisSegment.list(log).isEmpty()) {
      write(log);
    }
  }

  /** Replaces the file of a log if this one is later, or if that one names no members. */
  public void write(GroupLog log) throws IOException {
    byte[] own = read(log);
    if (own.length == 0 || index(bytes) > index(own)) {
      FileUtil.replace(log.members(), out -> out.write(bytes));
    }
  }

  /** The term in which a log's members were named; 0 if the file is missing or empty. */
  static long term(GroupLog log) throws IOException {
    return LogEntryProto.parseFrom(read(log)).getTerm();
  }

  /** The last members that a log names, in an entry or in the file; null if it names none. */
  public static @Nullable MembershipFile last(GroupLog log) throws IOException {
    for (RatisSegment segment : RatisSegment.list(log).reversed()) {
      MembershipFile members = segment.members();
      if (members != null) {
        return members;
      }
    }
    byte[] file = read(log);
    return file.length == 0 ? null : new MembershipFile(file);
  }

  /** Whether the file of a log is known to name no members. */
  static boolean isLost(GroupLog log) {
    try {
      return read(log).length == 0;
    } catch (IOException unreadable) {
      return false; // the group starts without it if its log names them
    }
  }

  /** Whether the file names members, and no entry of the log does. */
  public static boolean isNeeded(GroupLog log) throws IOException {
    for (RatisSegment segment : RatisSegment.list(log)) {
      if (segment.members() != null) {
        return false;
      }
    }
    return read(log).length > 0; // else a leader on another server can name them
  }

  /** Ids of the voters, with the former ones while a change of members is under way. */
  public List<String> voters() throws IOException {
    RaftConfigurationProto members = LogEntryProto.parseFrom(bytes).getConfigurationEntry();
    return Stream.concat(members.getPeersList().stream(), members.getOldPeersList().stream())
        .map(peer -> peer.getId().toStringUtf8())
        .toList();
  }

  /** Whether a server is the only member, and no change of members is under way. */
  public boolean hasOnly(String server) throws IOException {
    RaftConfigurationProto members = LogEntryProto.parseFrom(bytes).getConfigurationEntry();
    return hasOnlyVoter(server)
        && members.getListenersCount() == 0
        && members.getOldListenersCount() == 0;
  }

  /** Whether no other server votes, so that none need have what this one has acknowledged. */
  boolean hasOnlyVoter(String server) throws IOException {
    RaftConfigurationProto members = LogEntryProto.parseFrom(bytes).getConfigurationEntry();
    return members.getPeersCount() == 1
        && members.getPeers(0).getId().toStringUtf8().equals(server)
        && members.getOldPeersCount() == 0;
  }

  /** The content of a log's file; nothing if that is missing or damaged. */
  private static byte[] read(GroupLog log) throws IOException {
    byte[] file = Files.notExists(log.members()) ? new byte[0] : Files.readAllBytes(log.members());
    try {
      return LogEntryProto.parseFrom(file).hasConfigurationEntry() ? file : new byte[0];
    } catch (InvalidProtocolBufferException damaged) {
      return new byte[0];
    }
  }

  private static long index(byte[] file) throws IOException {
    LogEntryProto entry = LogEntryProto.parseFrom(file);
    if (!entry.hasConfigurationEntry()) {
      throw new IOException(GroupLog.MEMBERS + " names no members");
    }
    return entry.getIndex();
  }
}
