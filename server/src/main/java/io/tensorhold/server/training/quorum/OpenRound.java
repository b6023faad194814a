package io.tensorhold.server.training.quorum;

import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.training.worker.Roster;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * What a shard's leader knows of a round that has a gradient: enough to say when it closes. The
 * round itself is in its block. The lock of {@link QuorumBarrier} guards it.
 */
final class OpenRound {
  /** Parts that bring hyper-parameters, by rising precedence. */
  private enum HyperSource {
    NO_GRADIENT,
    LATE,
    ON_TIME
  }

  final CachedModel model;
  final ParameterRecord parameter;
  final int block;

  /** The optimizer steps that its block has made before it; a restored state may change them. */
  long number;

  /** Answers that wait for it, oldest first. */
  final List<QuorumBarrier.Answer> answers = new ArrayList<>();

  /** The latest term in which a contribution has come. */
  long term;

  /** The ranks that are in it. */
  BitSet ranks = new BitSet();

  /** Those of them that were on time. */
  BitSet onTime = new BitSet();

  /**
   * Ranks that the block had in it from former workers, which count when they come again. A round
   * without gradients never closes, so its ranks outlast their job.
   */
  final BitSet former = new BitSet();

  /** Whether the command that closes it is on its way to the log. */
  boolean closing;

  /** Whether all that it waits for wait themselves, so that it is to close at once. */
  boolean deadlocked;

  /** Whether a deadlock has made it release its answers and stay open. */
  boolean keptOpen;

  private Map<String, Double> hyper;
  private HyperSource hyperSource = HyperSource.NO_GRADIENT;
  private boolean quorum;
  private long quorumSince;

  OpenRound(CachedModel model, ParameterRecord parameter, int block, long number) {
    this.model = model;
    this.parameter = parameter;
    this.block = block;
    this.number = number;
    this.hyper = model.hyper(parameter.id(), model.hyper(), number + 1);
  }

  /** Takes the ranks that the block has now, after a contribution of one. */
  void entered(int rank, BitSet stored, BitSet storedOnTime) {
    former.clear(rank);
    ranks = stored;
    onTime = storedOnTime;
    ranks.andNot(former);
    onTime.andNot(former);
  }

  /** Whether a part is a gradient of the block's present values. */
  boolean isOnTime(Part part) {
    return !part.absent() && part.staleness(number) == 0;
  }

  /** Notes the hyper-parameters of a part: the last of the highest precedence counts. */
  void takeHyper(Part part) {
    HyperSource source =
        part.absent()
            ? HyperSource.NO_GRADIENT
            : isOnTime(part) ? HyperSource.ON_TIME : HyperSource.LATE;
    if (source.compareTo(hyperSource) >= 0) {
      hyper = part.hyper();
      hyperSource = source;
    }
  }

  /**
   * Whether enough ranks were on time, or all live ones are in it; once true, it stays so. If late
   * ranks counted, they would close rounds of stale gradients alone, and make the others late.
   */
  boolean hasQuorum(BitSet live, long now) {
    if (!quorum
        && (onTime.cardinality() >= spec().getQuorum().getSize() || missing(live).isEmpty())) {
      quorum = true;
      quorumSince = now;
    }
    return quorum;
  }

  /**
   * The live ranks that it waits for. In the grace these include ranks that were late and have gone
   * on: they may come on time now, and so get back in step with the others.
   *
   * <p>A rank that was on time without a gradient may have gone on, too. Waiting for its next step
   * would leave the workers taking turns; that is done only where its gradient would be dropped.
   */
  BitSet awaited(BitSet live, long now) {
    if (!hasQuorum(live, now)) {
      return missing(live);
    }
    BitSet working = (BitSet) live.clone();
    answers.forEach(answer -> working.clear(answer.push.rank()));
    if (!spec().getQuorum().getDropLate()) {
      working.andNot(onTime);
    }
    return working;
  }

  private BitSet missing(BitSet live) {
    BitSet missing = (BitSet) live.clone();
    missing.andNot(ranks);
    return missing;
  }

  /** Whether it is time to close it. */
  boolean isDue(BitSet live, long now) {
    if (deadlocked) {
      return true;
    }
    if (!hasQuorum(live, now)) {
      return !answers.isEmpty() && now - answers.getFirst().since >= Roster.patience(spec());
    }
    return awaited(live, now).isEmpty()
        || now - quorumSince >= TimeUnit.MILLISECONDS.toNanos(spec().getQuorum().getGraceMs());
  }

  /** The part of a push that closes it. */
  Part closingPart() {
    return Part.absent(parameter.id(), block).at(number).with(hyper);
  }

  long modelId() {
    return model.model().getId();
  }

  ModelSpec spec() {
    return model.model().getSpec();
  }
}
