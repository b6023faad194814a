package io.tensorhold.server.admin;

import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.raft.ShardStatus;
import io.tensorhold.server.store.StoreException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.TimeUnit;

/**
 * Runs {@link ShardWork} on the shards that this server leads, in the background: a flatten may
 * copy for hours, and a shard whose flushes fail may not apply an entry at all.
 *
 * <p>Each shard has its own job for deletions. One job flattens all forks, in order, so that each
 * check of the disk space counts what was copied before. Called by the controller's thread.
 */
final class CleanupJobs implements AutoCloseable {
  /** How long a round waits for the jobs that it has started: most end sooner. */
  private static final long WAIT_MILLIS = 500;

  /** Time before a task reads again what it could not read. */
  private static final Duration PAUSE = Duration.ofSeconds(10);

  private static final int FLATTENS = -1;

  private record Attempt(int shard, String task) {}

  private record Pause(String failure, long since) {}

  private final ClusterNode node;
  private final FullDisk disk;

  /** The last job of each shard, and of {@link #FLATTENS}. */
  private final Map<Integer, CompletableFuture<Void>> jobs = new HashMap<>();

  /** Failures of the last job that has ended, by the same keys. */
  private final Map<Integer, List<String>> failures = new ConcurrentSkipListMap<>();

  private final Map<Attempt, Pause> paused = new ConcurrentHashMap<>();

  private volatile boolean closed;

  CleanupJobs(ClusterNode node, FullDisk disk) {
    this.node = node;
    this.disk = disk;
  }

  /** Starts the jobs that are not running; returns the failures of the last ones. */
  List<String> run(List<ShardWork> tasks) {
    paused.values().removeIf(pause -> System.nanoTime() - pause.since > PAUSE.toNanos());
    if (tasks.isEmpty()) {
      failures.clear();
      return List.of();
    }
    List<ShardWork> flattens = tasks.stream().filter(FlattenTask.class::isInstance).toList();
    List<ShardWork> deletions =
        tasks.stream().filter(task -> !(task instanceof FlattenTask)).toList();
    List<Integer> led =
        node.held().stream().filter(ShardStatus::leads).map(ShardStatus::shard).toList();
    failures.keySet().removeIf(key -> key != FLATTENS && !led.contains(key));
    List<CompletableFuture<Void>> started = new ArrayList<>();
    led.forEach(shard -> start(shard, List.of(shard), deletions, started));
    start(FLATTENS, led, flattens, started);
    CompletableFuture.allOf(started.toArray(CompletableFuture<?>[]::new))
        .completeOnTimeout(null, WAIT_MILLIS, TimeUnit.MILLISECONDS)
        .join();
    return failures.values().stream().flatMap(List::stream).distinct().toList();
  }

  private void start(
      int key, List<Integer> shards, List<ShardWork> tasks, List<CompletableFuture<Void>> started) {
    CompletableFuture<Void> last = jobs.get(key);
    if (last == null || last.isDone()) {
      CompletableFuture<Void> next =
          CompletableFuture.runAsync(
              () -> failures.put(key, work(shards, tasks)),
              Thread.ofVirtual().name("cleanup")::start);
      jobs.put(key, next);
      started.add(next);
    }
  }

  /** Does tasks on shards, on this thread; returns the failures. */
  List<String> work(List<Integer> shards, List<? extends ShardWork> tasks) {
    List<String> failed = new ArrayList<>();
    for (int shard : shards) {
      Controller.attempt(() -> work(node.shard(shard), tasks, failed), failed);
    }
    return failed;
  }

  /** A failure may last, and keeps no later task from its turn: that may free what it needs. */
  private void work(ShardLog shard, List<? extends ShardWork> tasks, List<String> failed) {
    for (ShardWork task : tasks) {
      Attempt attempt = new Attempt(shard.shard(), task.name());
      Pause pause = paused.get(attempt);
      if (pause != null) {
        failed.add(pause.failure);
      } else if (!closed && shard.leadership().leads() && !task.done(shard)) {
        try {
          task.work(shard, bytes -> disk.admit(shard.shard(), bytes, () -> rest(task, tasks)));
        } catch (StoreException e) {
          String failure =
              "shard %d can't %s: %s".formatted(shard.shard(), task.describe(), e.getMessage());
          paused.put(attempt, new Pause(failure, System.nanoTime()));
          failed.add(failure);
        } catch (FullDisk.TooLarge e) {
          failed.add(String.valueOf(e.getMessage()));
        }
      }
    }
  }

  /** Bytes that the replicas here copy until the version is free that a task waits for. */
  private long rest(ShardWork task, List<? extends ShardWork> tasks) {
    long bytes = 0;
    List<ShardStatus> held = node.held();
    for (ShardWork other : tasks) {
      if (task instanceof FlattenTask own
          && other instanceof FlattenTask flatten
          && flatten.due().version() == own.due().version()) {
        bytes += held.stream().mapToLong(one -> flatten.rest(node.shard(one.shard()))).sum();
      }
    }
    return bytes;
  }

  /** Starts no further tasks. Those that are running fail when their shards close. */
  @Override
  public void close() {
    closed = true;
  }
}
