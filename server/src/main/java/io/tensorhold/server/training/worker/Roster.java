package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import java.util.Collection;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** The live workers of each model, from this server's replica of the catalog. */
public interface Roster {
  /** Live workers of a model by rank. */
  Map<Integer, WorkerSession> of(long modelId);

  /**
   * Ranks whose workers are gone while the model has others: steps are made without them.
   *
   * @param lost whether those count too that had not finished: killed, or out of touch
   * @param patience nanoseconds that ranks have to come back when all were lost
   */
  Set<Integer> gone(long modelId, boolean lost, long patience);

  /** Nanoseconds until a rank that is missing is late, under every consistency. */
  static long patience(ModelSpec spec) {
    int millis = spec.getStragglerTimeoutMs();
    return TimeUnit.MILLISECONDS.toNanos(millis == 0 ? Limits.STRAGGLER_DEFAULT_MS : millis);
  }

  /**
   * The ranks that a step of a model is made without, by its straggler policy. None while the shard
   * knows of a worker that this replica does not: that may be the return of any of them.
   *
   * @param newestSession of those that hold a rank of the model on the shard
   */
  default Set<Integer> gone(long modelId, ModelSpec spec, LongSupplier newestSession) {
    boolean lost = spec.getOnStraggler() == StragglerPolicy.PROCEED;
    if (gone(modelId, lost, patience(spec)).isEmpty()) {
      return Set.of();
    }
    long newest = newestSession.getAsLong();
    // Read again: the replica may have caught up since.
    return newest == 0 || knows(newest) ? gone(modelId, lost, patience(spec)) : Set.of();
  }

  /** Whether this replica has come as far as the join of a session. */
  boolean knows(long session);

  /** Whether a worker's session was opened and has ended, so that nobody waits for its answers. */
  boolean ended(long session);

  /** Ranks for messages, each with the label and the session of its worker. */
  default String describe(long modelId, Collection<Integer> ranks) {
    Map<Integer, WorkerSession> live = of(modelId);
    return ranks.stream()
        .limit(16)
        .map(rank -> "rank " + rank + " (" + who(live.get(rank)) + ")")
        .collect(Collectors.joining(", ", "", ranks.size() > 16 ? ", …" : ""));
  }

  private static String who(@Nullable WorkerSession worker) {
    if (worker == null) {
      return "no live session";
    }
    return "%s, session %s"
        .formatted(worker.getLabel(), Long.toUnsignedString(worker.getSession()));
  }
}
