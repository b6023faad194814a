package io.tensorhold.server.raft.log;

import java.lang.reflect.Field;
import java.util.Map;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;

/**
 * The transactions that Ratis holds of entries which a member has received. Thread-safe.
 *
 * <p>Ratis 3.3.1 keeps each with its whole entry, whatever the state machine has put into it, until
 * it is applied. A follower takes entries however far apply is behind, so one that catches up would
 * run out of heap. An entry without a transaction gets a new one when it is applied, as in a
 * replay.
 */
public final class HeldTransactions {
  private final Map<?, ?> byEntry;

  /** Those of a member of a group. */
  public HeldTransactions(RaftServer.Division member) {
    byEntry = transactionsOf(member);
  }

  private static Map<?, ?> transactionsOf(RaftServer.Division member) {
    return (Map<?, ?>) field(field(member, "transactionManager"), "contexts");
  }

  /** A private field of an object of Ratis, which has no method for it. */
  private static Object field(Object of, String name) {
    try {
      Field field = of.getClass().getDeclaredField(name);
      field.setAccessible(true);
      return field.get(of);
    } catch (ReflectiveOperationException e) {
      throw new LinkageError("Ratis is not of the release that this is written for", e);
    }
  }

  /** Has Ratis hold no transaction of an entry; it may be starting that one now. */
  public void remove(LogEntryProto entry) {
    byEntry.remove(TermIndex.valueOf(entry));
  }

  /** Number of the transactions. */
  public int size() {
    return byEntry.size();
  }
}
