package io.tensorhold.server.raft;

import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.MembershipFile;
import io.tensorhold.server.raft.log.PayloadRecovery;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.ratis.server.protocol.TermIndex;

/**
 * Opens the databases of shards before their groups run, and makes the logs fit them. The log of a
 * damaged one is quarantined, and left to {@link ReplicaRepair}.
 */
record ReplicaOpener(RaftNode raft, GroupLogs logs, List<ShardReplica> shards) {
  /** Most of an opening is waiting for the disk. */
  private static final int LEAST_THREADS = 8;

  /**
   * Opens the databases before the server starts, all at once, and quarantines the logs of damaged
   * ones.
   */
  void inspect() throws IOException {
    Queue<ShardReplica> withoutSpace = new ConcurrentLinkedQueue<>();
    forAll(
        shard -> {
          try {
            inspect(shard);
          } catch (IOException e) {
            if (!StoreException.saysNoSpace(String.valueOf(e.getMessage()))) {
              throw e;
            }
            withoutSpace.add(shard);
          }
        });
    for (ShardReplica shard : withoutSpace) { // others have deleted what a kill had left of theirs
      inspect(shard);
    }
  }

  /** Creates the databases of shards that this server does not hold yet, all at once. */
  void create() throws IOException {
    forAll(
        shard -> {
          if (isNew(shard)) {
            var _ = shard.stateMachine().inspect(-1);
          }
        });
  }

  /** Whether a shard has yet to be created here; not one that is being restarted or repaired. */
  boolean isNew(ShardReplica shard) {
    return !logs.exists(shard.group())
        && !raft.holds(shard.group())
        && shard.stateMachine().damage() == null;
  }

  /** Work on a shard. */
  private interface Work {
    void on(ShardReplica shard) throws IOException;
  }

  /**
   * Not on virtual threads: those that load classes keep their carriers, and with two of these a
   * start could hang for ever behind a lock that a third one was to get.
   */
  private void forAll(Work work) throws IOException {
    List<Future<?>> opened = new ArrayList<>();
    try (ExecutorService all =
        Executors.newFixedThreadPool(
            Math.max(LEAST_THREADS, Runtime.getRuntime().availableProcessors()),
            Thread.ofPlatform().name("open-", 0).daemon().factory())) {
      for (ShardReplica shard : shards) {
        opened.add(
            all.submit(
                () -> {
                  work.on(shard);
                  return null;
                }));
      }
    }
    for (Future<?> one : opened) {
      if (one.state() == Future.State.FAILED) {
        Throwable failure = one.exceptionNow();
        if (failure instanceof RuntimeException known) {
          throw known;
        }
        throw failure instanceof IOException known ? known : new IOException(failure);
      }
    }
  }

  private void inspect(ShardReplica shard) throws IOException {
    ShardStateMachine machine = shard.stateMachine();
    if (!logs.isQuarantined(shard.group())) {
      if (logs.exists(shard.group())) {
        openAtStart(machine, shard);
      }
    } else if (!mayOpenAgain(shard)) {
      machine.markDamaged("an earlier process of this server found it damaged");
    } else {
      openAgain(machine, shard);
    }
  }

  /**
   * Whether a quarantined replica could not be opened or is the only one, and its log tells where
   * the database has to end. Its files may be back, as on a disk that was not mounted, and there
   * may be nobody to repair it.
   */
  private boolean mayOpenAgain(ShardReplica shard) throws IOException {
    return (Files.exists(logs.of(shard.group()).unopened()) || isOnlyReplica(shard))
        && logs.hasSegments(shard.group());
  }

  /**
   * A part that can't be read would end each start before it has lasted long enough for a repair.
   */
  private void openAtStart(ShardStateMachine machine, ShardReplica shard) throws IOException {
    try {
      var _ = open(machine, shard);
    } catch (IOException e) {
      String what = String.valueOf(e.getMessage());
      if (!StoreException.saysUnreadable(what) || isOnlyReplica(shard)) {
        throw e;
      }
      machine.markDamaged(what);
      logs.quarantineUnopened(shard.group());
    }
  }

  /** Whether the members on disk name no other server. */
  boolean isOnlyReplica(ShardReplica shard) throws IOException {
    MembershipFile members = MembershipFile.last(logs.of(shard.group()));
    return members != null && members.hasOnly(raft.self().toString());
  }

  /** Releases a quarantined replica that can be opened. One with others can wait for its repair. */
  private void openAgain(ShardStateMachine machine, ShardReplica shard) throws IOException {
    try {
      if (open(machine, shard)) {
        logs.release(shard.group());
      }
    } catch (IOException e) {
      if (isOnlyReplica(shard)) {
        throw e;
      }
      machine.markDamaged("it still can't be opened (%s)".formatted(e.getMessage()));
    }
  }

  /** Opens a database, and makes the log fit it; false if it is damaged. */
  boolean open(ShardStateMachine machine, ShardReplica shard) throws IOException {
    try {
      TermIndex database = machine.inspect(logs.firstIndex(shard.group()));
      logs.fitTo(shard.group(), database);
      MembershipFile.adoptKept(logs.of(shard.group()));
      PayloadRecovery.run(logs.of(shard.group()), database.getIndex());
      TermIndex ahead = machine.ahead();
      if (ahead != null) {
        logs.extend(shard.group(), database.getIndex(), ahead, raft.self().toString());
      }
      return true;
    } catch (StoreException e) {
      if (!e.damage()) {
        throw new IOException(e.getMessage(), e);
      }
      machine.markDamaged(String.valueOf(e.getMessage()));
      if (!logs.isQuarantined(shard.group())) {
        logs.quarantineUnopened(shard.group());
      }
      return false;
    }
  }
}
