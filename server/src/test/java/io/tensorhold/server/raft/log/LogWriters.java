package io.tensorhold.server.raft.log;

import org.apache.ratis.server.RaftServer;

/** The threads with which Ratis writes logs. */
public final class LogWriters {
  private LogWriters() {}

  /** Has a member's run something after each fsync. */
  public static void afterSync(RaftServer.Division member, Runnable work)
      throws ReflectiveOperationException {
    RatisField field = RatisField.ofLogWorker(member, "submitUpdateCommitEvent");
    Runnable commit = (Runnable) field.value();
    Runnable both =
        () -> {
          commit.run();
          work.run();
        };
    field.set(both);
  }
}
