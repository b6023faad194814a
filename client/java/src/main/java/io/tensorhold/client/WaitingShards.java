package io.tensorhold.client;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/**
 * The shards that have lately answered while a worker waited for other ranks. They may miss one
 * poll, as they do during an election. Not thread-safe.
 */
final class WaitingShards {
  private final long deadlineNanos;
  private final long keptNanos;
  private final Map<Integer, Long> pushAnsweredAt = new HashMap<>();
  private final Map<Integer, Long> answeredAt = new HashMap<>();

  /** For polls that are a deadline apart at most. */
  WaitingShards(long deadlineNanos) {
    this.deadlineNanos = deadlineNanos;
    this.keptNanos = deadlineNanos + deadlineNanos / 2;
  }

  /** Notes the shards of a poll that has named missing ranks. */
  void add(Set<Integer> shards, long now) {
    shards.forEach(shard -> answeredAt.put(shard, now));
  }

  void answeredPush(int shard, long now) {
    pushAnsweredAt.put(shard, now);
  }

  /** Whether it has answered a push within a deadline: it may be too busy for any poll. */
  boolean isWorking(int shard, long now) {
    Long answered = pushAnsweredAt.get(shard);
    return answered != null && now - answered < deadlineNanos;
  }

  /** The shards that have answered a poll, and those that may miss it. */
  Set<Integer> alive(Set<Integer> answered, long askedAt) {
    answeredAt.values().removeIf(time -> askedAt - time >= keptNanos);
    Set<Integer> alive = new HashSet<>(answered);
    alive.addAll(answeredAt.keySet());
    return alive;
  }
}
