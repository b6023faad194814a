package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.raft.log.ExternalPayloads;
import io.tensorhold.server.raft.log.LogHeap;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import io.tensorhold.server.store.RocksDbResources;
import java.util.concurrent.Executor;
import java.util.function.Supplier;

/**
 * Resources that all shards of a server share.
 *
 * @param flusher runs flushes
 * @param flushDurations of those that succeed
 * @param merges merges the files of flushes
 * @param background computes checksums of replicas, which can take hours
 * @param sweeper frees rows of deleted versions
 * @param payloads makes the payload log of a shard
 */
public record ShardResources(
    RocksDbResources rocks,
    MemoryBudget memory,
    LogHeap heap,
    FlushPolicy flushPolicy,
    Executor flusher,
    DurationHistogram flushDurations,
    MergeScheduler merges,
    Executor background,
    Executor sweeper,
    SnapshotFetcher fetcher,
    Supplier<ExternalPayloads> payloads) {}
