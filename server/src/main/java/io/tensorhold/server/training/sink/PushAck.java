package io.tensorhold.server.training.sink;

import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ScaleFactors;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The answer to a push that was not refused.
 *
 * @param logIndex of the entry that holds it; 0 if it is in no log
 * @param term of the leader that applied it
 * @param duplicate whether it was applied before
 * @param norms the answer of a two-phase step's first phase: the push is not applied, and waits for
 *     the scale factors that these make
 * @param factors scale factors of its step, if it has some and they are known
 * @param rounds of a QUORUM model's gradient; null: it is none
 * @param skipped whether a rank has asked that its step changes nothing
 * @param missed whether its step was made without some of its blocks, before its worker joined
 */
public record PushAck(
    long logIndex,
    long term,
    boolean duplicate,
    @Nullable Norms norms,
    @Nullable ScaleFactors factors,
    @Nullable Rounds rounds,
    boolean skipped,
    boolean missed) {

  /**
   * How a gradient has met the rounds of its blocks.
   *
   * @param waited for one of them
   * @param behind it was late for one that it has not waited for
   */
  public record Rounds(boolean waited, boolean behind) {}

  /**
   * What the mean gradient of a part adds to the squared norms of its step.
   *
   * @param gradientScale under which LAMB's directions were measured
   * @param blocks in the order of the push
   * @param rows of a push of rows: their sum, as {@link SquaredNorms#addRow} makes it
   * @param madeOf differs if the mean is of other workers' gradients; 0: there are none
   */
  public record Norms(
      float gradientScale, List<SquaredNorms> blocks, Map<Integer, Long> rows, long madeOf) {}

  /** A push that is in no round. */
  public PushAck(
      long logIndex,
      long term,
      boolean duplicate,
      @Nullable Norms norms,
      @Nullable ScaleFactors factors) {
    this(logIndex, term, duplicate, norms, factors, null, false, false);
  }

  /** A push without scale factors. */
  public PushAck(long logIndex, long term, boolean duplicate) {
    this(logIndex, term, duplicate, null, null);
  }

  /**
   * The answer to a push that a shard has looked at.
   *
   * @throws Refusal if the shard refused it
   */
  public static PushAck of(Outcome outcome, long logIndex, long term) {
    if (outcome != Outcome.APPLIED && outcome != Outcome.DUPLICATE) {
      throw PushRefusals.of(outcome);
    }
    return new PushAck(logIndex, term, outcome == Outcome.DUPLICATE);
  }

  /** The same of a gradient that is in rounds. */
  public PushAck in(Rounds met) {
    return new PushAck(logIndex, term, duplicate, norms, factors, met, skipped, missed);
  }

  /** The same with the scale factors of its step, and whether that was skipped. */
  public PushAck with(@Nullable ScaleFactors known, boolean wasSkipped) {
    return new PushAck(logIndex, term, duplicate, null, known, rounds, wasSkipped, missed);
  }

  /** The same of a push whose step was made without some of its blocks. */
  public PushAck asMissed() {
    return new PushAck(logIndex, term, duplicate, norms, factors, rounds, skipped, true);
  }

  /** Whether it has norms, and one of them is NaN or infinite. */
  public boolean hasNonFiniteNorm() {
    return norms != null
        && (norms.rows.containsKey(Double.MAX_EXPONENT + 1)
            || norms.blocks.stream()
                .anyMatch(
                    block ->
                        !Double.isFinite(block.gradient() + block.weights() + block.direction())));
  }
}
