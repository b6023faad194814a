package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.SimulatedLockSupport;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftClientReply;
import org.apache.ratis.protocol.RaftClientRequest;
import org.apache.ratis.statemachine.SnapshotInfo;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.statemachine.TransactionContext;
import org.jspecify.annotations.Nullable;

/**
 * The thread that drives a state machine: it applies committed entries and takes snapshots, in the
 * order of Ratis's StateMachineUpdater.
 */
final class Updater implements Runnable {
  private final RaftMember member;
  private final StateMachine machine;
  private final TreeMap<Long, Pending> pending = new TreeMap<>();
  private final List<Waiter> waiters = new ArrayList<>();
  private @Nullable Thread thread;
  private long applied;
  private boolean snapshotAsked;
  private boolean reload;
  private boolean closedMachine;
  private long stopAt = Long.MAX_VALUE;

  /** A request of this server whose entry is in the log. */
  record Pending(
      RaftClientRequest request,
      TransactionContext transaction,
      CompletableFuture<RaftClientReply> reply) {}

  private record Waiter(long index, Runnable then) {}

  Updater(RaftMember member, StateMachine machine) {
    this.member = member;
    this.machine = machine;
  }

  void start() {
    applied = snapshotIndex();
    Thread started = member.host().thread("updater-" + member, this);
    thread = started;
    started.start();
  }

  long snapshotIndex() {
    SnapshotInfo latest = machine.getLatestSnapshot();
    return latest == null ? -1 : latest.getIndex();
  }

  long applied() {
    return applied;
  }

  void wake() {
    Thread sleeping = thread;
    if (sleeping != null) {
      SimulatedLockSupport.unpark(sleeping);
    }
  }

  void expect(long index, Pending request) {
    pending.put(index, request);
  }

  /** Fails the waiting requests of a leader that has stepped down. */
  void refuse(java.util.function.Function<RaftClientRequest, RaftClientReply> refusal) {
    for (Pending one : List.copyOf(pending.values())) {
      member.host().start("refuse", () -> one.reply.complete(refusal.apply(one.request)));
    }
  }

  /** Removes the transactions of truncated entries. */
  void truncated(long from) {
    pending.tailMap(from, true).clear();
  }

  /** Runs a task on this thread when an index is applied. */
  void when(long index, Runnable then) {
    waiters.add(new Waiter(index, then));
    wake();
  }

  /**
   * As Ratis's takeSnapshotAsync: does nothing if there are too few entries since the last
   * snapshot.
   */
  boolean askForSnapshot(long gap) {
    if (applied - Math.max(0, snapshotIndex()) < gap) {
      return false;
    }
    snapshotAsked = true;
    wake();
    return true;
  }

  void reload() {
    reload = true;
    wake();
  }

  boolean hasClosedMachine() {
    return closedMachine;
  }

  void stop() {
    stopAt = member.committed();
    wake();
  }

  @Override
  public void run() {
    try {
      while (true) {
        if (reload) {
          machine.reinitialize();
          applied = snapshotIndex();
          reload = false;
          member.reloaded(applied);
        }
        while (applied < member.committed() && !reload && applied < stopAt) {
          LogEntryProto next = member.entry(applied + 1);
          if (next == null) {
            break;
          }
          apply(next);
          applied = next.getIndex();
          answerWaiters();
        }
        if (snapshotAsked) {
          snapshotAsked = false;
          takeSnapshot();
        }
        answerWaiters();
        if (stopAt != Long.MAX_VALUE && (applied >= stopAt || member.entry(applied + 1) == null)) {
          closedMachine = true;
          machine.close();
          member.stopped();
          return;
        }
        if (!reload
            && !snapshotAsked
            && stopAt == Long.MAX_VALUE
            && (applied >= member.committed() || member.entry(applied + 1) == null)) {
          SimulatedLockSupport.park();
        }
      }
    } catch (IOException | RuntimeException | Error e) {
      failed(e);
    }
  }

  /** Closes the group after an exception of the state machine, as Ratis does. */
  private void failed(Throwable why) {
    closedMachine = true;
    try {
      machine.close();
    } catch (IOException | RuntimeException e) {
      why.addSuppressed(e);
    }
    member.failed(why);
  }

  private void answerWaiters() {
    for (Waiter waiter : List.copyOf(waiters)) {
      if (waiter.index <= applied) {
        waiters.remove(waiter);
        waiter.then.run();
      }
    }
  }

  private void apply(LogEntryProto entry) throws IOException {
    if (!entry.hasStateMachineLogEntry()) {
      if (entry.hasConfigurationEntry()) {
        machine
            .event()
            .notifyConfigurationChanged(
                entry.getTerm(), entry.getIndex(), entry.getConfigurationEntry());
        member.configured(entry);
      }
      machine.event().notifyTermIndexUpdated(entry.getTerm(), entry.getIndex());
      return;
    }
    Pending own = pending.remove(entry.getIndex());
    TransactionContext transaction =
        own != null ? own.transaction : machine.startTransaction(entry, RaftPeerRole.FOLLOWER);
    Message answer = machine.applyTransaction(machine.applyTransactionSerial(transaction)).join();
    if (own != null) {
      own.reply.complete(
          RaftClientReply.newBuilder()
              .setRequest(own.request)
              .setSuccess()
              .setMessage(answer)
              .setLogIndex(entry.getIndex())
              .build());
    }
  }

  private void takeSnapshot() {
    long index;
    try {
      index = machine.takeSnapshot();
    } catch (IOException e) {
      return; // Ratis logs it
    }
    if (index >= 0) {
      member.log().purge(index);
    }
  }
}
