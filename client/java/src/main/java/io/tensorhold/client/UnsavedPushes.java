package io.tensorhold.client;

import io.tensorhold.proto.v1.ClusterMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * Acknowledged pushes of a client to CHECKPOINTED models that no checkpoint has saved yet: only the
 * shards' leaders have them, in memory. Thread-safe.
 *
 * <p>A checkpoint names the term whose leader must have them. So it fails if that leader was lost
 * after the last push, instead of silently leaving the pushes out.
 */
final class UnsavedPushes {
  private final Map<Place, Pushes> unsaved = new ConcurrentHashMap<>();
  private final Map<Long, Integer> refusals = new ConcurrentHashMap<>();

  /** The latest terms of which refused pushes have told the program. */
  private final Map<Place, Long> told = new ConcurrentHashMap<>();

  private record Place(long model, int shard) {}

  /** The first term that acknowledged one of them, and their number. */
  record Pushes(long term, long count) {
    private Pushes and(Pushes later) {
      return new Pushes(Math.min(term, later.term), count + later.count);
    }
  }

  /** The unsaved pushes of a model on a shard; null if there are none. */
  @Nullable Pushes of(long model, int shard) {
    return unsaved.get(new Place(model, shard));
  }

  /** Whether a model has any. */
  boolean any(long model) {
    return unsaved.keySet().stream().anyMatch(place -> place.model == model);
  }

  /** Whether a shard has acknowledged any before a term. */
  boolean anyBefore(long model, int shard, long term) {
    Pushes pushes = of(model, shard);
    return pushes != null && pushes.term < term;
  }

  /** The shards that have had another leader since they acknowledged pushes to a model. */
  List<Integer> withLaterLeader(long model, ClusterMap now) {
    return unsaved.entrySet().stream()
        .filter(one -> one.getKey().model == model)
        .filter(one -> one.getValue().term < now.getShards(one.getKey().shard).getTerm())
        .map(one -> one.getKey().shard)
        .sorted()
        .toList();
  }

  /** Adds a push that was acknowledged in a term. */
  void acknowledged(long model, int shard, long term) {
    unsaved.merge(new Place(model, shard), new Pushes(term, 1), Pushes::and);
  }

  /** Removes what a checkpoint has saved, unless more was acknowledged meanwhile. */
  void saved(long model, int shard, Pushes pushes) {
    unsaved.remove(new Place(model, shard), pushes);
  }

  /** Notes that a checkpoint or a push has reported a loss. */
  void refused(long model) {
    refusals.merge(model, 1, Integer::sum);
  }

  /** Notes that a push was refused since a shard has a leader of this term. */
  void told(long model, int shard, long term) {
    told.merge(new Place(model, shard), term, Math::max);
  }

  /** Whether a push has reported the end of a leader of these terms, by shard. */
  boolean toldSince(long model, Map<Integer, Long> terms) {
    return terms.entrySet().stream()
        .anyMatch(one -> told.getOrDefault(new Place(model, one.getKey()), 0L) > one.getValue());
  }

  /** How many losses of a model were reported: workers from before one have steps to repeat. */
  int refusals(long model) {
    return refusals.getOrDefault(model, 0);
  }

  /** Removes pushes to leaders of earlier terms, whose loss was reported. */
  void lost(long model, int shard, long term) {
    unsaved.computeIfPresent(
        new Place(model, shard), (place, pushes) -> pushes.term < term ? null : pushes);
  }
}
