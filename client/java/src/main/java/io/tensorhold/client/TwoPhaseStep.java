package io.tensorhold.client;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.proto.v1.StepSums;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.wire.StepNeeds;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * A BSP step that takes norms over all blocks: the first phase brings the sums of every shard, the
 * second sends back the scale factors that are made of them. The protocol is that of StepSums in
 * data.proto.
 *
 * <p>Every rank does this for itself and computes the same factors; those that the lowest shard
 * with a gradient logs first count. If a shard answers that it has made its part already, before a
 * crash, its factors are used for the others.
 *
 * <p>A shard keeps a part that it has answered with sums in its leader's memory. If the leader
 * changes, the part is sent again, also while this rank waits for other shards: the ranks that it
 * waits for may themselves wait for that part. So is a part that the leader has dropped for lack of
 * memory and needs again, which its status says.
 *
 * <p>One virtual thread runs the second phase, in {@link #finish}; {@link #renew} runs beside it.
 */
final class TwoPhaseStep {
  /** How long sums of different workers must stay as they are, until they are taken for final. */
  private static final Duration JOINING = Duration.ofSeconds(5);

  private static final Duration JOINING_POLL = Duration.ofMillis(100);

  /** Polls that follow one which has found parts that leaders need again. */
  private static final int EAGER_POLLS = 10;

  private final ModelHandle model;
  private final StepNeeds needs;
  private final List<PushMessage> messages;
  private final PushSender sender;
  private final ClusterConnection cluster;
  private final PushResponse[] answers;
  private final long began = System.nanoTime();

  /** When a push was last answered, or the servers were asked what they need again. */
  private volatile long quietSince = began;

  /** What sums were made of, in the order in which that first came. */
  private final CopyOnWriteArrayList<Long> firstSeen = new CopyOnWriteArrayList<>(List.of(0L));

  private final AtomicBoolean renewing = new AtomicBoolean();
  private volatile boolean ended;
  private final StepMessages submitted;

  /** The last push of each part; guarded by this. */
  private final List<CompletableFuture<PushResponse>> last;

  private TwoPhaseStep(
      ModelHandle model, List<PushMessage> messages, PushSender sender, ClusterConnection cluster) {
    this.model = model;
    this.needs = StepNeeds.of(model.model().getSpec());
    this.messages = messages;
    this.sender = sender;
    this.cluster = cluster;
    this.answers = new PushResponse[messages.size()];
    this.submitted = new StepMessages(sender, messages);
    this.last = new ArrayList<>(messages.stream().map(message -> message.acknowledged).toList());
  }

  /** Whether the steps of a model's workers take two phases. */
  static boolean needed(ModelHandle model) {
    ModelSpec spec = model.model().getSpec();
    return spec.getConsistency() == Consistency.BSP && StepNeeds.of(spec).any();
  }

  /** The last step that can't be made any more, since a shard has a later one's factors. */
  static long lastPast(ModelHandle model, Collection<ClaimRankResponse> claims) {
    return needed(model) && !model.checkpointed()
        ? claims.stream().mapToLong(claim -> claim.getBegunStep() - 1).max().orElse(0)
        : 0;
  }

  /** Sends a step; ends when every shard has made its part. */
  static CompletableFuture<PushResult> send(
      ModelHandle model, List<PushMessage> messages, PushSender sender, ClusterConnection cluster) {
    TwoPhaseStep step = new TwoPhaseStep(model, messages, sender, cluster);
    long reserved = sender.reserve(); // acked_below stays below the messages of this step
    messages.forEach(one -> one.overflown = cluster.overflows().before(model, one.step));
    messages.forEach(step::watch);
    CompletableFuture<PushResult> made =
        CompletableFuture.completedFuture(messages)
            .thenCompose(sender::submit) // the number is released if this throws, too
            .thenApplyAsync(step::finish, cluster.executor())
            .whenComplete((done, failure) -> step.ended = true)
            .whenComplete((done, failure) -> sender.release(reserved));
    return sender.attend(step::sweep, made);
  }

  /** Looks on another thread whether leaders lack a part; a quick step is left alone. */
  private void sweep() {
    submitted.sweep(cluster);
    if (System.nanoTime() - began > ReopenedStream.SILENCE.toNanos()
        && renewing.compareAndSet(false, true)) {
      cluster.later(this::renew);
    }
  }

  private void renew() {
    try {
      Set<ShardPart> wanted = standsStill() ? wantedAgain() : Set.of();
      renew(wanted);
      // Leaders name only the parts that fit their memory now: more follow these.
      int polls = wanted.isEmpty() ? 0 : EAGER_POLLS;
      while (polls > 0 && !ended) {
        LockSupport.parkNanos(JOINING_POLL.toNanos());
        wanted = wantedAgain();
        renew(wanted);
        polls = wanted.isEmpty() ? polls - 1 : EAGER_POLLS;
      }
    } finally {
      renewing.set(false);
    }
  }

  private void renew(Set<ShardPart> wanted) {
    for (int i = 0; i < answers.length; i++) {
      PushResponse answer = measured(i);
      if (answer != null && isLost(messages.get(i), answer, wanted)) {
        measureAgain(i, answer);
      }
    }
  }

  /** Not if the step has gone on while the servers were asked: it may have ended. */
  private synchronized void measureAgain(int i, PushResponse lost) {
    if (!ended && lost.equals(measured(i))) {
      var _ = again(i, null, true);
    }
  }

  private record ShardPart(int shard, int part) {}

  private boolean standsStill() {
    return System.nanoTime() - quietSince >= ReopenedStream.SILENCE.toNanos();
  }

  /** The parts that leaders need again. */
  private Set<ShardPart> wantedAgain() {
    if (IntStream.range(0, answers.length).allMatch(i -> measured(i) == null)) {
      return Set.of();
    }
    quietSince = System.nanoTime();
    PushMessage.Step step = messages.getFirst().step;
    Set<ShardPart> wanted = new HashSet<>();
    for (ShardSteps shard : status()) {
      for (StepWait wait : shard.getWaitsList()) {
        if (wait.getStep() == step.step()
            && wait.getWaitingCount() == 0
            && wait.getMissingList().contains(step.rank())) {
          wanted.add(new ShardPart(shard.getShard(), wait.getPart()));
        }
      }
    }
    return Set.copyOf(wanted);
  }

  private List<ShardSteps> status() {
    try {
      return TrainingView.ask(cluster, cluster.map(), model.id()).shards();
    } catch (TensorholdException noAnswer) {
      return List.of(); // they are asked again
    }
  }

  /** The answer to the last push of a part, if it has come and has sums; else null. */
  private synchronized @Nullable PushResponse measured(int i) {
    CompletableFuture<PushResponse> push = last.get(i);
    return push.state() == Future.State.SUCCESS && push.resultNow().hasSums()
        ? push.resultNow()
        : null;
  }

  /** Whether a part was answered with sums by a leader that needs it again, or has a successor. */
  private boolean isLost(PushMessage message, PushResponse answer, Set<ShardPart> wanted) {
    return wanted.contains(new ShardPart(message.shard, message.part()))
        || cluster.cachedMap().hasLaterTerm(message.shard, answer.getTerm());
  }

  /** Adds a message to the step, and notes when it is answered. */
  private void watch(PushMessage message) {
    submitted.add(message);
    var _ = message.acknowledged.thenAccept(this::noteAnswer);
  }

  private void noteAnswer(PushResponse answer) {
    quietSince = System.nanoTime();
    firstSeen.addIfAbsent(answer.getSums().getMadeOf());
  }

  private CompletableFuture<PushResponse> submitAgain(PushMessage message) {
    watch(message);
    return sender.submitAgain(message);
  }

  /** Pushes a part again, when the last push of it has ended. */
  private synchronized CompletableFuture<PushResponse> again(
      int i, @Nullable StepFactors factors, boolean withPayload) {
    CompletableFuture<PushResponse> push =
        last.get(i)
            .handle((answer, failure) -> messages.get(i).with(factors, withPayload))
            .thenComposeAsync(this::submitAgain, cluster.executor());
    last.set(i, push);
    return push;
  }

  /** Sends factors to the shards that have answered with sums, until all have made their parts. */
  private PushResult finish(List<PushResponse> firstPhase) {
    firstPhase.toArray(answers);
    long changedAt = 0;
    List<Long> sources = List.of();
    for (List<Integer> waiting = waiting(); !waiting.isEmpty(); waiting = waiting()) {
      StepFactors made = waiting.size() < answers.length ? made() : null;
      if (made != null) {
        exchange(waiting, made);
        continue;
      }
      List<Long> before = sources;
      sources = waiting.stream().map(this::madeOf).toList();
      changedAt = sources.equals(before) ? changedAt : System.nanoTime();
      List<Integer> outdated = mixed() ? outdated(waiting) : List.of();
      if (!outdated.isEmpty() && System.nanoTime() - changedAt < JOINING.toNanos()) {
        LockSupport.parkNanos(JOINING_POLL.toNanos());
        exchange(outdated, null);
        continue;
      }
      noteOverflow(waiting);
      List<SquaredNorms> sums = sums(waiting);
      float scale = needs.scale() ? scale(model, sums, ofRows(waiting)) : 1;
      StepFactors.Builder factors = StepFactors.newBuilder().setGradientScale(scale);
      List<Integer> otherScale =
          waiting.stream().filter(i -> answers[i].getSums().getGradientScale() != scale).toList();
      if (needs.trust() && !otherScale.isEmpty()) {
        exchange(otherScale, factors.build());
        continue;
      }
      addTrust(factors, sums);
      int first = deciding(waiting);
      exchange(List.of(first), factors.setMadeOf(madeOf(first)).build());
      if (!answers[first].hasFactors()) {
        // Another gradient has come since, of a rank that was started again. Or others have made
        // this step and a later one: either way, the remaining answers are outdated.
        sources = List.of();
        exchange(waiting.stream().filter(i -> i != first).toList(), null);
      }
    }
    cluster.overflows().made(model, messages.getFirst().step);
    return PushResult.of(List.of(answers));
  }

  /**
   * The part whose shard logs the factors that count. An empty one can't tell whether they are of
   * the present gradients.
   */
  private int deciding(List<Integer> waiting) {
    Comparator<Integer> emptyLast = Comparator.comparing(i -> madeOf(i) == 0);
    return Collections.min(waiting, emptyLast.thenComparingInt(i -> messages.get(i).shard));
  }

  /** The parts that wait for factors. */
  private List<Integer> waiting() {
    return IntStream.range(0, answers.length).filter(i -> answers[i].hasSums()).boxed().toList();
  }

  /** Sends parts again, with factors if any, and waits until all have ended, well or not. */
  private void exchange(List<Integer> which, @Nullable StepFactors factors) {
    List<CompletableFuture<Void>> pushes = new ArrayList<>();
    for (int i : which) {
      var push = factors == null ? again(i, null, true) : send(i, factors);
      pushes.add(push.thenAccept(answer -> answers[i] = answer));
    }
    CompletableFuture.allOf(pushes.toArray(CompletableFuture[]::new)).join();
  }

  /** Sends a message without its payload, and with it if the shard's new leader lacks it. */
  private CompletableFuture<PushResponse> send(int i, StepFactors factors) {
    return again(i, factors, false)
        .exceptionallyComposeAsync(
            failure ->
                TensorholdException.of(failure).reason().equals("STEP_UNKNOWN")
                    ? again(i, factors, true)
                    : CompletableFuture.failedFuture(failure),
            cluster.executor());
  }

  /**
   * The factors of the parts that were made. Null if those parts are long past: a shard of a
   * CHECKPOINTED model that has lost its latest steps makes them again, with the norms of the parts
   * that were lost.
   */
  private @Nullable StepFactors made() {
    for (PushResponse answer : answers) {
      if (answer.hasFactors()) {
        return answer.getFactors();
      }
    }
    if (model.checkpointed()) {
      return null;
    }
    throw new TensorholdException(
        "STEP_CLOSED",
        "the step is long past on some shards and not made on others: pull, and go on with the next");
  }

  /**
   * The parts of mixed sums that are measured anew. The latest sums are of the others' present
   * batches. If those overflow, the others give the step up, and a part that is sent again would
   * meet their next ones.
   */
  private List<Integer> outdated(List<Integer> waiting) {
    if (isFinite(waiting)) {
      return waiting;
    }
    waiting.forEach(i -> firstSeen.addIfAbsent(madeOf(i))); // the last may not be noted yet
    long latest = firstSeen.getLast();
    return isFinite(waiting.stream().filter(i -> madeOf(i) == latest).toList())
        ? waiting.stream().filter(i -> madeOf(i) != latest && madeOf(i) != 0).toList()
        : List.of();
  }

  /** Notes the latest sums that are not finite, for the next attempt. */
  private void noteOverflow(List<Integer> waiting) {
    waiting.stream()
        .filter(i -> !isFinite(List.of(i)))
        .max(Comparator.comparingInt(i -> firstSeen.indexOf(madeOf(i))))
        .ifPresent(i -> cluster.overflows().note(model, messages.get(i).step, madeOf(i)));
  }

  private long madeOf(int i) {
    return answers[i].getSums().getMadeOf();
  }

  private boolean isFinite(List<Integer> parts) {
    return Double.isFinite(ofRows(parts))
        && sums(parts).stream()
            .allMatch(one -> Double.isFinite(one.gradient() + one.weights() + one.direction()));
  }

  /** Whether the sums are of different workers' gradients. */
  private boolean mixed() {
    return Arrays.stream(answers)
            .filter(PushResponse::hasSums)
            .mapToLong(answer -> answer.getSums().getMadeOf())
            .filter(madeOf -> madeOf != 0)
            .distinct()
            .count()
        > 1;
  }

  private List<SquaredNorms> sums(List<Integer> waiting) {
    List<SquaredNorms> all = new ArrayList<>();
    for (int i : waiting) {
      StepSums sums = answers[i].getSums();
      List<BlockPart> blocks = messages.get(i).blocks();
      for (int j = 0; j < blocks.size(); j++) {
        BlockPart block = blocks.get(j);
        double weights = needs.trust() ? sums.getWeights(j) : 0;
        double directions = needs.trust() ? sums.getDirections(j) : 0;
        all.add(
            new SquaredNorms(
                block.parameter().id(), block.block(), sums.getGradient(j), weights, directions));
      }
    }
    return all;
  }

  /** Σ g² of the rows of all shards. */
  private double ofRows(List<Integer> waiting) {
    SortedMap<Integer, Long> all = new TreeMap<>();
    for (int i : waiting) {
      answers[i].getSums().getRowsMap().forEach((k, sum) -> all.merge(k, sum, Long::sum));
    }
    return SquaredNorms.ofRows(all);
  }

  /** The factor that clips a gradient to the model's norm, given Σ g² of its rows. */
  private static float scale(ModelHandle model, List<SquaredNorms> blocks, double rows) {
    double squares = SquaredNorms.total(blocks, SquaredNorms::gradient) + rows;
    double limit = model.model().getSpec().getOptimizer().getClipNorm();
    requireFinite("gradient", squares);
    return SquaredNorms.clipCoefficient(squares, limit);
  }

  private void addTrust(StepFactors.Builder factors, List<SquaredNorms> sums) {
    if (!needs.trust()) {
      return;
    }
    Map<Long, List<SquaredNorms>> byParameter =
        sums.stream().collect(Collectors.groupingBy(SquaredNorms::parameter));
    // Attachments have a ratio, too: the server finds it by the parameter's place.
    for (ParameterSpec parameter : model.model().getSpec().getParametersList()) {
      List<SquaredNorms> own = byParameter.getOrDefault(parameter.getId(), List.of());
      double weights = SquaredNorms.total(own, SquaredNorms::weights);
      double directions = SquaredNorms.total(own, SquaredNorms::direction);
      requireFinite(parameter.getName(), weights + directions);
      factors.addTrust(SquaredNorms.trustRatio(weights, directions));
    }
  }

  private static void requireFinite(String what, double value) {
    if (!Double.isFinite(value)) {
      throw new TensorholdException(
          "NONFINITE",
          "a norm of the step (%s) is NaN or infinite, so the step was not made: join again before you close this worker, and send another gradient"
              .formatted(what));
    }
  }

  /**
   * The factors of a gradient that waits for no other worker's; null if the model takes none. The
   * gradient is clipped as the server would, after it has decoded it.
   */
  static @Nullable StepFactors ofOneWorker(
      ModelHandle model, List<BlockPart> parts, List<RowMessage> rows) {
    ModelSpec spec = model.model().getSpec();
    if (spec.getOptimizer().getClipNorm() == 0 || spec.getConsistency() == Consistency.BSP) {
      return null;
    }
    List<SquaredNorms> sums =
        parts.stream().filter(part -> part.absentBytes() == 0).map(TwoPhaseStep::ownSums).toList();
    SortedMap<Integer, Long> ofRows = new TreeMap<>();
    rows.forEach(message -> message.addNorms(ofRows));
    float scale = scale(model, sums, SquaredNorms.ofRows(ofRows));
    return StepFactors.newBuilder().setGradientScale(scale).build();
  }

  private static SquaredNorms ownSums(BlockPart part) {
    Parameter parameter = part.parameter();
    MemorySegment sent = MemorySegment.ofArray(new byte[Math.toIntExact(part.bytes())]);
    Frame.copy(part.pieces(), sent);
    int count = part.elements();
    MemorySegment values = MemorySegment.ofArray(new byte[4 * count]);
    part.codec().decode(Kernels.best(), sent, 0, values, 0, count);
    SquaredNorms.clip(Kernels.best(), parameter.clipValue(), values, 0, count);
    double squares = SquaredNorms.sumOfSquares(Kernels.best(), values, 0, count);
    return new SquaredNorms(parameter.id(), part.block(), squares, 0, 0);
  }
}
