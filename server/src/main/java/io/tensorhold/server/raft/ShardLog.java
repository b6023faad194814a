package io.tensorhold.server.raft;

import io.tensorhold.server.raft.statemachine.ReplicaChecksum;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.LogEntry;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** The replicated log of one shard, and this server's replica of its state. */
public interface ShardLog {
  int shard();

  /**
   * Appends an entry; completes when it is on a majority's disks and applied here, or fails with a
   * {@link io.tensorhold.server.base.Refusal}. After a failure the entry may still be applied
   * later: only a retry tells.
   *
   * @param entry at most {@link io.tensorhold.server.base.Limits#ENTRY_BYTES}; released by the log
   */
  CompletableFuture<AppendResult> append(LogEntry entry);

  /**
   * Refuses if the log could not be written. Until it is opened again, nobody knows whether it has
   * the last entries: a push of them must not be refused for good.
   *
   * @throws io.tensorhold.server.base.Refusal UNAVAILABLE
   */
  default void requireWritable() {}

  /**
   * Refuses a push if the log has as many entries as the heap allows, and can't be purged.
   *
   * @throws io.tensorhold.server.base.Refusal UNAVAILABLE
   */
  default void requireSpaceForEntries() {}

  /** Whether this replica's flushes have failed for some seconds. */
  default boolean flushKeepsFailing() {
    return false;
  }

  /**
   * Completes once this replica has applied all that was acknowledged before, as a leader confirms
   * that is sure to lead.
   */
  CompletableFuture<Void> fence();

  /**
   * Completes once this replica, leader's or follower's, is sure to hold all that was acknowledged
   * so long before the call; fails with REPLICA_STALE if that can't be confirmed.
   *
   * @return the replica; one that has replaced it since may be older
   */
  CompletableFuture<ShardState> within(Duration staleness);

  /** Ids of the servers that vote on the log, as this replica knows them; empty without one. */
  List<String> members();

  /**
   * The checksum of this replica's state as it is now, read from disk while pushes and pulls go on.
   *
   * @throws io.tensorhold.server.base.Refusal if there is no replica
   * @throws io.tensorhold.server.store.StoreException if it can't be read or is damaged
   */
  ReplicaChecksum checksum();

  /** Disk space that this replica needs for what it has in memory only. Takes no lock. */
  default long unwrittenBytes() {
    return 0;
  }

  /** Size of what CHECKPOINTED models have here since their checkpoints. Takes no lock. */
  default long overlayBytes() {
    return 0;
  }

  /** How long to wait after an entry before the next, because the log has too many. */
  default long pauseNanos() {
    return 0;
  }

  /** Flushes this replica within some seconds, in the background. */
  default void flushSoon() {}

  /** Files of this replica's database that are damaged, and that no other replica repairs. */
  default List<String> damagedFiles() {
    return List.of();
  }

  /** The result of comparisons of the replicas, as this server has it. */
  ConsistencyStatus comparison();

  /** The leader, as far as this server knows. */
  Leadership leadership();

  /** For how many milliseconds this server has led without a break, at least. */
  default long millisLed() {
    return 0;
  }

  /**
   * This server's replica.
   *
   * @throws io.tensorhold.server.base.Refusal if it has none, or it is being replaced
   */
  ShardState state();
}
