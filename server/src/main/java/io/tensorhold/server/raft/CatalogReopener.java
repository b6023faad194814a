package io.tensorhold.server.raft;

import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.statemachine.CatalogStateMachine;
import java.io.IOException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.util.LifeCycle;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Opens the catalog's replica again whose log could not be written, or that Ratis has closed after
 * another failure, as {@link ReplicaRepair} does for shards: it leaves its group until the disk has
 * space. Without others it stays, for reads.
 */
final class CatalogReopener implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(CatalogReopener.class);
  private static final long PERIOD_MILLIS = 500;
  private static final long HAND_OVER_MILLIS = 2000;

  private final RaftNode raft;
  private final RaftGroupId group;
  private final GroupLogs logs;
  private final Supplier<CatalogStateMachine> machines;
  private final BooleanSupplier diskFull;
  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("catalog-reopener").daemon().factory());

  private volatile CatalogStateMachine machine;
  private boolean stopped;
  private String message = "";

  private final RestartBackoff backoff = new RestartBackoff();

  /**
   * A replica that is not opened yet.
   *
   * @param machines makes state machines of the catalog, all with the same state
   */
  CatalogReopener(
      RaftNode raft,
      RaftGroupId group,
      GroupLogs logs,
      Supplier<CatalogStateMachine> machines,
      BooleanSupplier diskFull) {
    this.raft = raft;
    this.group = group;
    this.logs = logs;
    this.machines = machines;
    this.diskFull = diskFull;
    this.machine = machines.get();
  }

  CatalogStateMachine stateMachine() {
    return machine;
  }

  /** The state machine for a start of the group: another one if the last start has failed. */
  CatalogStateMachine startable() {
    if (machine.getLifeCycleState() != LifeCycle.State.NEW) {
      machine = machines.get();
    }
    return machine;
  }

  /**
   * Makes the log fit the snapshot, before the group starts. The log may end earlier if a fetched
   * snapshot was not in use yet, or after a loss of power.
   *
   * @throws IOException if entries between the two are gone
   */
  void inspect() throws IOException {
    TermIndex saved = machine.inspect();
    long logStart = logs.firstIndex(group);
    if (logStart > saved.getIndex() + 1) {
      throw new IOException(
          "the catalog in %s ends at index %d, and its log begins at %d: restore the data directory from a backup, or remove this server from the cluster and let it join again with an empty one"
              .formatted(machine.files().snapshot(), saved.getIndex(), logStart));
    }
    logs.fitTo(group, saved);
  }

  void start() {
    var _ = loop.scheduleWithFixedDelay(this::check, 0, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  private void check() {
    if (raft.hasEnded() || !(stopped || machine.needsRestart() || raft.groups().isClosed(group))) {
      return;
    }
    try {
      boolean full = diskFull.getAsBoolean();
      LockSupport.parkNanos(full ? 0 : backoff.next(System.nanoTime()));
      if (loop.isShutdown()) {
        return;
      }
      boolean alone = raft.holds(group) && raft.groups().membersIfHeld(group).size() <= 1;
      if (alone && !full) {
        machine.save(); // if that fails, it stays open
      }
      if (raft.holds(group) && !(alone && full)) {
        stop();
      }
      if (stopped && !full) {
        reopen();
      }
    } catch (IOException | RuntimeException e) {
      String text = "the catalog can't be restarted yet: " + e.getMessage();
      if (!text.equals(message)) {
        message = text;
        log.warn(text, e);
      }
    }
  }

  private void stop() throws IOException {
    try {
      var _ = raft.groups().transferLeadership(group, HAND_OVER_MILLIS);
    } catch (IOException e) {
      log.info("the catalog stops without a successor: {}", e.getMessage());
    }
    stopped = true;
    raft.groups().stop(group);
  }

  private void reopen() throws IOException {
    machine.save(); // or the state would go back to the last snapshot until the log is replayed
    logs.recover(group);
    machine = machines.get();
    inspect();
    raft.groups().restart(group);
    stopped = false;
    log.warn("the group of the catalog had ended, and is restarted");
  }

  @Override
  public void close() {
    loop.shutdownNow();
  }
}
