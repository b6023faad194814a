package io.tensorhold.client;

import io.tensorhold.proto.v1.PushResponse;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * Terms of the leaders whose memory holds a session's pushes to CHECKPOINTED models since the last
 * checkpoint. Thread-safe.
 *
 * <p>Every push names the term it relies on. A leader of another term refuses it with OVERLAY_LOST,
 * since the pushes after the last checkpoint are lost. When the caller has got that error, later
 * pushes rely on the new leader. A worker has to join again first, or it would skip the steps that
 * were lost.
 */
final class OverlayTerms {
  private final Map<Place, Long> terms = new ConcurrentHashMap<>();
  private final UnsavedPushes unsaved;

  /** The model in which the session holds a rank; 0: none. */
  private volatile long joined;

  private record Place(long model, int shard) {}

  OverlayTerms(UnsavedPushes unsaved) {
    this.unsaved = unsaved;
  }

  /** Records the term in which a worker's session begins on a shard. */
  void join(long model, int shard, long term) {
    joined = model;
    terms.put(new Place(model, shard), term);
    unsaved.lost(model, shard, term);
  }

  /** The term that pushes to a shard rely on; 0: none yet. */
  long of(long model, int shard) {
    return terms.getOrDefault(new Place(model, shard), 0L);
  }

  /** Records the term of an acknowledgement or of a refusal. */
  void answered(PushMessage push, @Nullable PushResponse ack, @Nullable Throwable failure) {
    long model = push.model.id();
    int shard = push.shard;
    if (ack != null) {
      heard(model, shard, ack.getTerm());
      unsaved.acknowledged(model, shard, ack.getTerm());
    } else if (failure instanceof TensorholdException refusal
        && refusal.reason().equals("OVERLAY_LOST")) {
      long term = leaderOf(refusal);
      if (model != joined || push.step.step() == 0) { // lost steps count until a worker joins
        if (unsaved.anyBefore(model, shard, term)) {
          unsaved.refused(model);
        }
        unsaved.told(model, shard, term);
        unsaved.lost(model, shard, term);
      }
      if (model != joined) {
        heard(model, shard, term);
      }
    }
  }

  /** The term that a refusal with OVERLAY_LOST comes from. */
  static long leaderOf(TensorholdException refusal) {
    return Long.parseLong(refusal.details().getOrDefault("term", "0"));
  }

  private void heard(long model, int shard, long term) {
    terms.merge(new Place(model, shard), term, Math::max);
  }
}
