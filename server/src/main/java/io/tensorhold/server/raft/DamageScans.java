package io.tensorhold.server.raft;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;

/**
 * Scans for damage of the replicas that other servers copy. Thread-safe.
 *
 * <p>A transfer's checksums are of the files as they are, so a copy has all damage of its source.
 * Most copies come from the leader: unless it is read first, its damage replaces one intact replica
 * after another, until none can repair the others. A scan reports damage as any read does.
 */
final class DamageScans {
  /** A scan that has found nothing is valid for so many times as long as it took. */
  private static final int VALID_DURATIONS = 10;

  /** The last scan of each replica; its result is the {@link System#nanoTime} when it expires. */
  private final Map<ShardReplica, CompletableFuture<Long>> scans = new HashMap<>();

  /** A scan that is running or valid, else a new one; it fails unless the replica is intact. */
  synchronized Future<?> of(ShardReplica replica) {
    CompletableFuture<Long> last = scans.get(replica);
    if (last != null && (!last.isDone() || isValid(last))) {
      return last;
    }
    CompletableFuture<Long> next =
        CompletableFuture.supplyAsync(
            () -> scan(replica), Thread.ofPlatform().name("damage-scan").daemon()::start);
    scans.put(replica, next);
    return next;
  }

  private static boolean isValid(CompletableFuture<Long> ended) {
    return !ended.isCompletedExceptionally() && ended.join() - System.nanoTime() > 0;
  }

  private static long scan(ShardReplica replica) {
    long begun = System.nanoTime();
    replica.verify();
    long now = System.nanoTime();
    return now + VALID_DURATIONS * (now - begun);
  }
}
