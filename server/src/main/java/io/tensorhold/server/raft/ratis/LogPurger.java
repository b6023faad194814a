package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.raft.log.MembershipFile;
import io.tensorhold.server.raft.statemachine.ReplicaStateMachine;
import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.raftlog.RaftLog;
import org.apache.ratis.server.raftlog.RaftLogBase;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Purges the entries that state machines have on disk from the logs of this server's groups.
 *
 * <p>Each log is purged after a flush, and every {@value #PERIOD_MILLIS} ms: a purge may have to
 * wait, for example while another server downloads a snapshot.
 *
 * <p>Ratis' snapshot requests are no substitute. Ratis declines one unless an entry was applied
 * after the last snapshot, which is a flush here. One that ends before the next entry comes leaves
 * none to apply, so that the log of a shard with slow pushes would never be purged.
 */
public final class LogPurger implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(LogPurger.class);
  private static final long PERIOD_MILLIS = 1000;

  private final Supplier<@Nullable RaftServer> server;
  private final int keptEntries;

  /** Index of the entry whose members are in each group's file. */
  private final Map<RaftGroupId, Long> written = new HashMap<>();

  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("log-purge").daemon().factory());

  /**
   * A purger that is not started.
   *
   * @param server of Ratis; null before it has started
   * @param keptEntries the last ones of each log, which stay unless its disk is short of space.
   *     Ratis would keep them in any case, and they can have a hundred MiB
   */
  public LogPurger(Supplier<@Nullable RaftServer> server, int keptEntries) {
    this.keptEntries = keptEntries;
    this.server = server;
  }

  /** Starts to purge all logs periodically. */
  public void start() {
    var _ =
        loop.scheduleWithFixedDelay(
            this::purgeAll, PERIOD_MILLIS, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  /** Purges the log of a group soon. */
  public void request(RaftGroupId group) {
    try {
      loop.execute(() -> purge(group));
    } catch (RejectedExecutionException closed) {
      // the next start of the server purges it
    }
  }

  private void purgeAll() {
    RaftServer started = server.get();
    if (started != null) {
      started.getGroupIds().forEach(this::purge);
    }
  }

  private void purge(RaftGroupId group) {
    RaftServer started = server.get();
    if (started == null) {
      return;
    }
    try {
      RaftServer.Division division = started.getDivision(group);
      if (division.getInfo().getLifeCycleState() == LifeCycle.State.RUNNING
          && !isClosed(division.getRaftLog())
          && division.getStateMachine() instanceof ReplicaStateMachine machine) {
        long flushed = machine.purgeableIndex();
        if (flushed >= 0) {
          writeMembers(group, division, flushed);
        }
        long last = division.getRaftLog().getNextIndex() - 1;
        long index = Math.min(flushed, last - (machine.lacksSpace() ? 0 : keptEntries));
        if (index >= 0) {
          var _ = division.getRaftLog().purge(index);
        }
      }
    } catch (IOException | RuntimeException e) {
      if (!loop.isShutdown()) { // which interrupts this thread
        log.warn("the log of {} can't be purged now: {}", group, e.toString());
      }
    }
  }

  /** Whether Ratis has closed a log that could not be written. */
  private static boolean isClosed(RaftLog log) {
    return log instanceof RaftLogBase files && !files.isOpened();
  }

  /**
   * Writes the members of a group to their file before the entry that names them is purged. Ratis
   * does so once, when it applies the entry, and goes on after a failure ({@link MemberFiles}).
   * With the former members this server could elect itself after a restart.
   */
  private void writeMembers(RaftGroupId group, RaftServer.Division division, long purged)
      throws IOException {
    long named = division.getRaftConf().getLogEntryIndex();
    if (named <= purged && !Long.valueOf(named).equals(written.get(group))) {
      LogEntryProto entry = division.getRaftLog().get(named);
      if (entry != null && entry.hasConfigurationEntry()) { // a loss of power may have taken it
        Path log = division.getRaftStorage().getStorageDir().getRoot().toPath();
        new MembershipFile(entry.toByteArray()).write(new GroupLog(log));
      }
      written.put(group, named);
    }
  }

  @Override
  public void close() {
    loop.shutdownNow();
  }
}
