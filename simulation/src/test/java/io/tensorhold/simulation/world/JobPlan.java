package io.tensorhold.simulation.world;

import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.simulation.reference.Contribution;
import io.tensorhold.simulation.reference.Rules;
import io.tensorhold.simulation.reference.Rules.Policy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.SplittableRandom;
import java.util.regex.Pattern;

/**
 * What a training job is like, drawn by the seed.
 *
 * @param phases one after another: all ranks end before the next one begins
 * @param workers that the ranks are
 * @param buckets seed of those that all ranks have in common
 * @param killed whether workers are killed in the middle of their work
 * @param clipped whether steps clip the norm of all gradients, to a limit that never binds
 * @param pauseMillis that a rank takes at most for the gradients of a step
 * @param windowBytes that a worker sends before it has an answer
 * @param ample whether servers have memory for the gradients of all ranks at once
 */
record JobPlan(
    Rules rules,
    Shape shape,
    List<Phase> phases,
    Workers workers,
    long buckets,
    boolean killed,
    boolean clipped,
    int pauseMillis,
    int windowBytes,
    boolean ample) {
  private static final long MILLI = 1_000_000;
  private static final int LEASE_MILLIS = 15_000;
  private static final int MOST_STEPS = 40;
  private static final int MOST_RANKS = 16;
  private static final int LARGE_BLOCK = 1 << 16;

  private static final List<Policy> BSP_POLICIES =
      List.of(Policy.WAIT, Policy.WAIT, Policy.PROCEED, Policy.FAIL);

  /** Those that have the gradients' small whole numbers exactly. */
  private static final List<Codec> CODECS =
      List.of(Codec.CODEC_F32, Codec.CODEC_F32, Codec.CODEC_BF16, Codec.CODEC_F16);

  /** Property with a pattern of the kinds of jobs that are run alone. */
  private static final String KINDS = "simulation.jobs";

  /** How the ranks cut their steps into messages. */
  enum Workers {
    /** As the Java SDK: one shard after another. */
    JAVA,
    /** As the Python client, in buckets of tensors, which are the same for all ranks. */
    PYTHON,
    /** Some as the Java SDK, some as Python with one bucket: the same messages. */
    BOTH,
    /** Each worker in its own way, and in another one when it starts again. */
    ANY,
    /**
     * Some as the Java SDK, some as the release before, which numbers its messages and does not say
     * what of a table they have: it makes a step again with as many.
     */
    RELEASED
  }

  /** How a phase begins. */
  enum Beginning {
    /** With a new model. */
    CREATED,
    /** With the model of the phase before. */
    CONTINUED,
    /** With a fork of it. */
    FORKED,
    /** With a copy of it that was saved in an archive. */
    RESTORED
  }

  /**
   * Steps until all workers end.
   *
   * @param lastSteps of each rank: one that has fewer leaves when it has made them
   * @param killed the rank whose worker does not leave but is killed in the middle of a further
   *     step; −1: none
   */
  @SuppressWarnings("ArrayRecordComponent") // never changed
  record Phase(Beginning beginning, long[] lastSteps, int killed) {
    @Override
    public String toString() {
      return "%s %s%s"
          .formatted(beginning, Arrays.toString(lastSteps), killed < 0 ? "" : " killed " + killed);
    }
  }

  /** Whether only jobs of some kinds are to be run. */
  static boolean onlyKinds() {
    return !System.getProperty(KINDS, "").isEmpty();
  }

  /** Whether jobs of another class are asked for, by their name. */
  static boolean only(String kind) {
    return System.getProperty(KINDS, "").equals(kind);
  }

  /** Draws a plan of the kinds that are asked for. */
  static JobPlan draw(boolean ample, SplittableRandom random) {
    Pattern kinds = Pattern.compile(System.getProperty(KINDS, ""));
    for (int drawn = 0; drawn < 1_000_000; drawn++) {
      JobPlan plan = any(ample, random);
      if (kinds.matcher(plan.kind()).find()) {
        return plan;
      }
    }
    throw new IllegalArgumentException(
        "%s: value=%s allowed=quorum, or a pattern of kinds such as %s"
            .formatted(KINDS, kinds, any(ample, random).kind()));
  }

  private static JobPlan any(boolean ample, SplittableRandom random) {
    Rules rules = rules(random);
    boolean few = rules.ranks() < 4;
    Workers workers = Workers.values()[random.nextInt(Workers.values().length)];
    boolean large = // more than the window of some clients
        few && random.nextInt(workers == Workers.BOTH ? 2 : 8) == 0;
    int elements = large ? LARGE_BLOCK : 256 << random.nextInt(2);
    int[] blocks = large ? new int[] {12, 2} : random.ints(1 + random.nextInt(4), 1, 9).toArray();
    boolean table = random.nextInt(3) == 0 && !rules.checkpointed() && !large;
    Shape shape = new Shape(blocks, table ? 4 + random.nextInt(20) : 0, elements);
    int most = Math.min(large ? 3 : MOST_STEPS, elements / Contribution.elements(1, rules.ranks()));
    boolean clipped = random.nextInt(4) == 0;
    boolean bsp = rules.consistency() == Rules.Consistency.BSP;
    return new JobPlan(
        rules,
        shape,
        phases(rules, most, random),
        clipped && bsp ? Workers.JAVA : workers, // the others make no step in two phases
        random.nextLong(),
        random.nextInt(3) > 0,
        clipped,
        1 + random.nextInt(1500),
        (1 << 20) << random.nextInt(workers == Workers.BOTH ? 2 : 7),
        ample);
  }

  private static Rules rules(SplittableRandom random) {
    int ranks = random.nextInt(4) == 0 ? 1 + random.nextInt(MOST_RANKS) : 1 + random.nextInt(4);
    Rules.Consistency consistency =
        switch (random.nextInt(4)) {
          case 0 -> Rules.Consistency.SSP;
          case 1 -> Rules.Consistency.ASP;
          default -> Rules.Consistency.BSP;
        };
    Policy policy =
        switch (consistency) {
          case BSP -> BSP_POLICIES.get(random.nextInt(BSP_POLICIES.size()));
          case SSP -> random.nextInt(3) > 0 ? Policy.WAIT : Policy.PROCEED;
          case ASP -> Policy.WAIT;
        };
    boolean checkpointed =
        consistency != Rules.Consistency.SSP && policy == Policy.WAIT && random.nextInt(4) == 0;
    return new Rules(
        consistency,
        policy,
        ranks,
        1 + random.nextInt(3),
        (1000 + random.nextInt(3000)) * MILLI,
        LEASE_MILLIS * MILLI,
        checkpointed);
  }

  private static List<Phase> phases(Rules rules, int most, SplittableRandom random) {
    int count = rules.checkpointed() || random.nextBoolean() ? 1 : 2 + random.nextInt(2);
    boolean equal = rules.checkpointed() || random.nextInt(3) == 0;
    List<Phase> phases = new ArrayList<>();
    Beginning next = Beginning.CREATED;
    long[] before = new long[rules.ranks()];
    for (int i = 1; i <= count; i++) {
      long end = Math.max(1, (long) most * i / count - 1);
      long[] last = before.clone();
      boolean bsp = rules.consistency() == Rules.Consistency.BSP;
      long made = Arrays.stream(before).max().orElse(0);
      boolean halfMade = !phases.isEmpty() && phases.getLast().killed() >= 0;
      int further = halfMade ? 2 : 1; // a version waits for the end of a step that has begun
      for (int rank = 0; rank < last.length; rank++) {
        long from = Math.min(end, (bsp ? made : before[rank]) + further);
        last[rank] = Math.max(before[rank], equal ? end : from + random.nextLong(end - from + 1));
      }
      phases.add(new Phase(next, last, -1));
      next = Beginning.values()[1 + random.nextInt(3)];
      boolean goesOn = (long) most * (i + 1) / count - 1 > end + 1;
      if (i < count && goesOn && next == Beginning.CONTINUED && random.nextBoolean()) {
        int killed = 0;
        for (int rank = 0; rank < last.length; rank++) {
          killed = last[rank] > last[killed] ? rank : killed;
        }
        phases.set(i - 1, new Phase(phases.getLast().beginning, last, killed));
      }
      before = last;
    }
    return phases;
  }

  /** Bytes that the gradients of all ranks for one step take. */
  long stepBytes() {
    return (long) Float.BYTES * shape.places() * shape.elements() * ranks();
  }

  /** The same of one message. */
  long messageBytes() {
    boolean cut = workers == Workers.PYTHON || workers == Workers.ANY;
    long blocks = (long) Float.BYTES * StepCut.MOST_BLOCKS * shape.elements();
    long rows = (long) (Float.BYTES * shape.elements() + Long.BYTES) * shape.rows();
    long ofSdk = Math.max(rows, Math.max(Math.min(1 << 20, stepBytes() / ranks()), blocks));
    long message = cut ? Math.max(rows, blocks) : ofSdk;
    long first = workers == Workers.ANY ? ofSdk : message; // rank 0 may use the SDK
    return Math.min(stepBytes(), first + (ranks() - 1) * message);
  }

  /** A worker's codec for gradients. Ranks that have to cut a step alike need the same one. */
  Codec codec(SplittableRandom random) {
    boolean alike = bsp() && shape.elements() == LARGE_BLOCK && workers != Workers.ANY;
    return alike ? Codec.CODEC_F32 : CODECS.get(random.nextInt(CODECS.size()));
  }

  int ranks() {
    return rules.ranks();
  }

  boolean bsp() {
    return rules.consistency() == Rules.Consistency.BSP;
  }

  /** The specification of its model. */
  ModelSpec spec(String name) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder()
            .setName(name)
            .setConsistency(Consistency.valueOf(rules.consistency().name()))
            .setDurability(rules.checkpointed() ? Durability.CHECKPOINTED : Durability.LOGGED)
            .setWorkers(ranks());
    if (rules.consistency() == Rules.Consistency.SSP) {
      spec.setStaleness(rules.staleness());
    }
    if (rules.consistency() != Rules.Consistency.ASP) {
      spec.setOnStraggler(StragglerPolicy.valueOf(rules.policy().name()))
          .setStragglerTimeoutMs((int) (rules.stragglerNanos() / MILLI));
    }
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1).setClipNorm(clipped ? 1e9 : 0);
    shape.describe(spec);
    return spec.build();
  }

  /**
   * Its kind, for {@code -Dsimulation.jobs}: such as
   * bsp-wait-logged-both-small-killed-created-restored.
   */
  String kind() {
    StringBuilder kind =
        new StringBuilder(
            "%s-%s-%s-%s-%s-%s"
                .formatted(
                    rules.consistency(),
                    rules.policy(),
                    rules.checkpointed() ? Durability.CHECKPOINTED : Durability.LOGGED,
                    workers,
                    shape.elements() == LARGE_BLOCK ? "large" : "small",
                    killed ? "killed" : "calm"));
    phases.forEach(phase -> kind.append('-').append(phase.beginning));
    return kind.toString().toLowerCase(Locale.ROOT);
  }

  @Override
  public String toString() {
    return "%s, steps %s, blocks %s of %d, %d rows, window %d%s"
        .formatted(
            kind(),
            phases,
            Arrays.toString(shape.blocks()),
            shape.elements(),
            shape.rows(),
            windowBytes,
            clipped ? ", clipped" : "");
  }
}
