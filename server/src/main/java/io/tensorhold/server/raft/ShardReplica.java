package io.tensorhold.server.raft;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.SharedResult;
import io.tensorhold.server.raft.log.EntryMessage;
import io.tensorhold.server.raft.statemachine.ReplicaChecksum;
import io.tensorhold.server.raft.statemachine.ReplicaChecksums;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.store.StoreScan;
import java.time.Duration;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.util.LifeCycle;

/**
 * A shard's log, and this server's replica of it. The state machine is replaced when the replica is
 * repaired, or leaves this server.
 */
final class ShardReplica implements ShardLog {
  private static final Leadership FAILED = new Leadership(false, null, 0, "failed");

  private final RaftNode raft;
  private final int shard;
  private final RaftGroupId group;
  private final Supplier<ShardStateMachine> machines;
  private final BoundedStaleness<ShardState> staleness;
  private final AtomicLong refetched = new AtomicLong();

  /** Held while the state machine is replaced. */
  final ReentrantLock replacing = new ReentrantLock();

  private volatile ShardStateMachine stateMachine;
  private final SharedResult<ReplicaChecksum> checksum = new SharedResult<>();
  private volatile long comparedIndex = -1;
  private volatile String difference = "";

  /**
   * A replica that is not opened yet.
   *
   * @param machines makes state machines of the shard, not opened yet
   */
  ShardReplica(RaftNode raft, int shard, RaftGroupId group, Supplier<ShardStateMachine> machines) {
    this.raft = raft;
    this.shard = shard;
    this.group = group;
    this.machines = machines;
    this.stateMachine = machines.get();
    this.staleness = new BoundedStaleness<>(this::state, this::fence, System::nanoTime);
  }

  RaftGroupId group() {
    return group;
  }

  ShardStateMachine stateMachine() {
    return stateMachine;
  }

  /** The state machine for a start of the group: another one if the last start has failed. */
  ShardStateMachine startable() {
    ShardStateMachine last = stateMachine;
    if (last.getLifeCycleState() != LifeCycle.State.NEW) {
      stateMachine = newStateMachine();
      last.close();
    }
    return stateMachine;
  }

  /** A state machine that can replace the one in use. */
  ShardStateMachine newStateMachine() {
    return machines.get();
  }

  void replace(ShardStateMachine replacement) {
    stateMachine = replacement;
  }

  /**
   * The checksum of the replica at the index of a COMPARE entry; empty while it has none.
   *
   * @param agreed checksum of the majority there, if known: a replica that differs is damaged
   */
  OptionalLong compare(long index, OptionalLong agreed) {
    ShardStateMachine machine = stateMachine;
    OptionalLong own = machine.checksums().at(index);
    if (own.isPresent() && agreed.isPresent() && !own.equals(agreed) && machine.damage() == null) {
      refetched.incrementAndGet();
      machine.markDamaged(
          "at index %d its checksum is %016x, and that of most replicas %016x"
              .formatted(index, own.getAsLong(), agreed.getAsLong()));
    }
    return own;
  }

  /** Records the result of a comparison that this server made; see {@link ConsistencyStatus}. */
  void compared(long index, String difference) {
    comparedIndex = index;
    this.difference = difference;
  }

  @Override
  public ReplicaChecksum checksum() {
    state(); // refuses if the replica is damaged or not there
    return checksum.get( // it reads all that is stored, however many ask
        () -> {
          ShardStateMachine machine = stateMachine;
          try (StoreScan scan = machine.scan()) {
            long ahead = machine.measure(store -> store.ahead().index());
            ReplicaChecksum read = ReplicaChecksums.of(scan);
            return ahead > read.index() ? new ReplicaChecksum(read.index(), 0) : read;
          }
        });
  }

  /**
   * Reads all that a copy of the database would have.
   *
   * @throws io.tensorhold.server.store.StoreException unless it is intact
   */
  void verify() {
    var _ = checksum();
    stateMachine.verifyFiles();
  }

  @Override
  public List<String> damagedFiles() {
    return stateMachine.damagedFiles();
  }

  @Override
  public long unwrittenBytes() {
    return stateMachine.unwrittenBytes();
  }

  @Override
  public long overlayBytes() {
    ShardState own = stateMachine.state();
    return own == null ? 0 : own.overlay().bytes();
  }

  @Override
  public long pauseNanos() {
    return stateMachine().pauseNanos();
  }

  @Override
  public void flushSoon() {
    stateMachine.flushSoon();
  }

  @Override
  public ConsistencyStatus comparison() {
    return new ConsistencyStatus(comparedIndex, difference, refetched.get());
  }

  @Override
  public int shard() {
    return shard;
  }

  @Override
  public CompletableFuture<AppendResult> append(LogEntry entry) {
    if (entry.size() > Limits.ENTRY_BYTES) { // it could not be read back at the next start
      entry.release();
      return CompletableFuture.failedFuture(
          Refusal.limit(
              "entry-bytes",
              entry.size(),
              Limits.ENTRY_BYTES,
              "bytes of an entry of a shard: value=%d limit=%d"));
    }
    CompletableFuture<Void> logFailure = stateMachine.logFailure();
    if (logFailure.isDone()) {
      entry.release();
      return CompletableFuture.failedFuture(logFailed());
    }
    // After a failure the entry may still be on its way to the log: the garbage collector frees it.
    CompletableFuture<AppendResult> applied =
        raft.append(group, new EntryMessage(entry), this::leadership)
            .whenComplete(
                (result, failure) -> {
                  if (failure == null) {
                    entry.release();
                  }
                });
    return CompletableFuture.anyOf(applied, logFailure)
        .thenApply(
            first -> {
              if (first instanceof AppendResult result) {
                return result;
              }
              throw logFailed();
            });
  }

  private Refusal logFailed() {
    return new Refusal(
        Reason.UNAVAILABLE,
        "the log of shard %d could not be written, and is opened again once the disk has space: %d MiB will do, if it takes new files"
            .formatted(shard, Limits.REOPEN_LOG_BYTES >> 20));
  }

  @Override
  public void requireWritable() {
    if (stateMachine.hasFailedLog()) {
      throw logFailed();
    }
  }

  @Override
  public void requireSpaceForEntries() {
    if (stateMachine.isLogFull()) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "shard %d can't be flushed, and its log has as many entries as the heap allows: see the server's log for the fault of its disk"
              .formatted(shard));
    }
  }

  @Override
  public boolean flushKeepsFailing() {
    return stateMachine.flushKeepsFailing();
  }

  @Override
  public CompletableFuture<Void> fence() {
    return raft.fence(group, this::leadership);
  }

  @Override
  public CompletableFuture<ShardState> within(Duration bound) {
    return staleness.within(bound);
  }

  @Override
  public Leadership leadership() {
    return stateMachine.damage() == null ? raft.leadership(group) : FAILED;
  }

  @Override
  public long millisLed() {
    return raft.millisLed(group);
  }

  @Override
  public List<String> members() {
    return raft.groups().membersIfHeld(group);
  }

  @Override
  public ShardState state() {
    String damage = stateMachine.damage();
    if (damage != null) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this server's replica of shard %d is damaged and is not served: %s"
              .formatted(shard, damage));
    }
    ShardState now = stateMachine.state();
    if (now == null) {
      throw new Refusal(
          Reason.UNAVAILABLE, "this server's replica of shard %d is not ready".formatted(shard));
    }
    return now;
  }
}
