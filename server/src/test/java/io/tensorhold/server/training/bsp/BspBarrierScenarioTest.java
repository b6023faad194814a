package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.Rounding;
import io.tensorhold.numerics.Schedule;
import io.tensorhold.numerics.StateCodec;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import io.tensorhold.wire.StepNeeds;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Single orders of events at the gate, each with two ranks and the real shard core. */
class BspBarrierScenarioTest {
  private static final int ELEMENTS = 8;
  private static final int BYTES = 4 * ELEMENTS;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private final List<Integer> madeOf = new ArrayList<>();
  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier gate;
  private long allocated;
  private boolean numbered;

  /** Set by a test whose models clip the norm of their gradients. */
  private double clipNorm;

  private ModelSpec spec =
      ModelSpec.newBuilder().setName("m").setConsistency(Consistency.BSP).setWorkers(2).build();

  /** What the shard answers instead of the factors of a step; null: it answers. */
  private @Nullable Refusal replaced;

  /** How many more times the shard says which step has begun before its replica is closed. */
  private int answersLeft = Integer.MAX_VALUE;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> madeOf.add(stepPart.members().size()));
    gate = gate(10 * BYTES);
    allocated = OffHeap.allocated();
  }

  @AfterEach
  void stop() {
    shard.close();
  }

  private BspBarrier gate(long bufferBytes) {
    PushSink log = new FailingLog();
    buffer = new GradientBuffer(bufferBytes, () -> shard.nanos);
    return new BspBarrier(buffer, Kernels.scalar(), log, shard, () -> shard.nanos, () -> numbered);
  }

  /** The shard, but for a replica that is being replaced while a step goes on. */
  private final class FailingLog implements PushSink {
    @Override
    public CompletableFuture<PushAck> append(
        long term,
        long model,
        @Nullable StepPart stepPart,
        Push push,
        Set<ParameterRecord> parameters) {
      return shard.append(term, model, stepPart, push, parameters);
    }

    @Override
    public @Nullable Outcome objection(StepPart stepPart, Push push) {
      return shard.objection(stepPart, push);
    }

    @Override
    public ShardState state() {
      return shard.state;
    }

    @Override
    public long begunStep(long model) {
      if (answersLeft-- == 0) {
        throw SimulatedShard.lost();
      }
      return shard.begunStep(model);
    }

    @Override
    public @Nullable ScaleFactors factors(long model, long step) {
      if (replaced != null) {
        throw replaced;
      }
      return shard.factors(model, step);
    }
  }

  private ParameterRecord parameter(long model) {
    Optimizer sgd = Optimizer.of("sgd", Map.of("lr", 1.0));
    UpdateRule rule =
        new UpdateRule(sgd, Schedule.CONSTANT, 0, clipNorm, StateCodec.F32, Rounding.NEAREST);
    return new ParameterRecord(model, DType.F32, Codec.F32, ELEMENTS, 256, rule);
  }

  /** Opens a session for a rank, whose former one ends. */
  private void join(long model, int rank, long session) {
    shard.live.put(rank, WorkerSession.newBuilder().setSession(session).build());
    shard.command(EntryFormat.claim(model, rank, session, true, 0));
  }

  private CompletableFuture<PushAck> push(long model, int rank, long session, long seq) {
    return push(model, rank, session, seq, null, false);
  }

  private CompletableFuture<PushAck> push(
      long model,
      int rank,
      long session,
      long seq,
      @Nullable ScaleFactors factors,
      boolean withoutPayload) {
    Message message = new Message(rank, 0, 1, (int) session);
    return push(model, 1, message, new Tag(session, seq, seq), factors, withoutPayload);
  }

  private CompletableFuture<PushAck> push(
      long model,
      long step,
      Message message,
      Tag tag,
      @Nullable ScaleFactors factors,
      boolean withoutPayload) {
    RefCountedMemory payload = RefCountedMemory.allocate(0, withoutPayload ? 0 : BYTES);
    for (int i = 0; i < ELEMENTS && !withoutPayload; i++) {
      payload.content().set(F32, 4L * i, message.rank() + 1);
    }
    BlockPush push =
        new BlockPush(
            List.of(tag),
            Operation.GRADIENT,
            List.of(new Part(model, 0, Codec.F32, BYTES, new int[0])),
            payload);
    try {
      return gate.contribute(
          new ClientPushes(spec, parameter(model), new StepNeeds(clipNorm > 0, false))
              .of(push, step, message, factors, withoutPayload),
          shard.term);
    } finally {
      push.release();
    }
  }

  private static Reason refused(CompletableFuture<PushAck> done) {
    assertThat(done).isCompletedExceptionally();
    return ((Refusal) done.exceptionNow()).reason();
  }

  private void assertMadeOnceByBoth(long model) {
    assertThat(madeOf).containsExactly(2);
    assertThat(shard.state.overlay().closedStep(model)).isEqualTo(1);
    assertThat(shard.idle()).isTrue();
  }

  @Test
  void gradientIsFreedOnceThoughTheReplicaIsClosedWhenItHasJustCome() {
    join(1, 0, 10);
    answersLeft = 1;
    assertThatThrownBy(() -> push(1, 0, 10, 1)).isInstanceOf(Refusal.class);
    gate.drop(new Leadership(false, null, 2, "follower"), SimulatedShard.lost());
    assertThat(buffer.taken()).isZero();
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  @Test
  void pushOfAFencedSessionCostsOneEntryOfTheLogAtMost() {
    join(1, 0, 10);
    join(1, 1, 11);
    CompletableFuture<PushAck> killed = push(1, 1, 11, 1);
    join(1, 1, 12);
    CompletableFuture<PushAck> other = push(1, 0, 10, 1);
    shard.commit(true);
    assertThat(refused(killed)).isEqualTo(Reason.SESSION_EXPIRED);
    assertThat(shard.idle()).as("nothing is sent before the rank comes again").isTrue();

    CompletableFuture<PushAck> again = push(1, 1, 12, 1);
    shard.commit(true);
    assertThat(other).isCompletedWithValueMatching(done -> !done.duplicate());
    assertThat(again).isCompletedWithValueMatching(done -> !done.duplicate());
    assertMadeOnceByBoth(1);
  }

  @Test
  void rankThatRetriesAndJoinsAgainWhileItsStepIsRefusedIsPartOfTheNextTry() {
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 1, 11, 1);
    CompletableFuture<PushAck> other = push(1, 0, 10, 1);
    CompletableFuture<PushAck> retried = push(1, 1, 11, 2);
    join(1, 1, 12); // ahead of the step, which is on its way to the log
    CompletableFuture<PushAck> again = push(1, 1, 12, 1);
    shard.commit(true);
    assertThat(refused(retried)).isEqualTo(Reason.SESSION_EXPIRED);
    shard.commit(true);
    assertThat(other).isCompleted();
    assertThat(again).isCompleted();
    assertMadeOnceByBoth(1);
  }

  @Test
  void gradientsOfEndedSessionsAreFreedForOtherJobs() {
    gate = gate(2 * BYTES);
    for (long job = 1; job <= 5; job++) {
      join(job, 0, job);
      CompletableFuture<PushAck> lonely = push(job, 0, job, 1);
      assertThat(lonely).isNotDone();
      shard.live.clear();
      gate.sweep();
      assertThat(refused(lonely)).isEqualTo(Reason.SESSION_EXPIRED);
      assertThat(gate.waits(job)).isEmpty();
      assertThat(OffHeap.allocated()).isEqualTo(allocated);
    }
    join(6, 0, 10);
    join(6, 1, 11);
    var _ = push(6, 0, 10, 1);
    var _ = push(6, 1, 11, 1);
    shard.commit(true);
    assertMadeOnceByBoth(6);
  }

  @Test
  void gradientThatWasDroppedWaitsUntilItComesAgain() {
    gate = gate(BYTES);
    join(1, 0, 10);
    join(2, 1, 20);
    var _ = push(1, 0, 10, 1);
    CompletableFuture<PushAck> dropped = push(2, 1, 20, 1);
    assertThat(dropped).isNotDone();
    assertThat(gate.waits(2)).allMatch(wait -> wait.getWaitingList().contains(1)).hasSize(1);
    shard.live.remove(0);
    gate.sweep();
    assertThat(refused(dropped)).isEqualTo(Reason.UNAVAILABLE);
    assertThat(gate.waits(2)).allMatch(wait -> wait.getWaitingList().contains(1)).hasSize(1);
    var _ = push(2, 1, 20, 1);
    assertThat(gate.waits(2)).allMatch(wait -> wait.getMissingList().contains(0)).hasSize(1);
    shard.live.clear();
    gate.sweep();
    assertThat(gate.waits(2)).isEmpty();
  }

  @Test
  void formerLeaderForgetsTheGradientsThatItHasAskedFor() {
    gate = gate(BYTES);
    join(1, 0, 10);
    join(2, 1, 20);
    var _ = push(1, 0, 10, 1);
    CompletableFuture<PushAck> dropped = push(2, 1, 20, 1);
    gate.drop(new Leadership(false, null, 2, "follower"), SimulatedShard.lost());
    assertThat(refused(dropped)).isEqualTo(Reason.UNAVAILABLE);
    assertThat(buffer.dropped(2, 0)).isEmpty();
  }

  @Test
  void upgradeThatEndsBetweenTheFactorsOfTwoRanksLeavesNoneOut() {
    clipNorm = 1;
    numbered = true;
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 0, 10, 1);
    var _ = push(1, 1, 11, 1);
    var _ = push(1, 0, 10, 2, ScaleFactors.scale(0.5f), true);
    shard.commit(true);

    numbered = false;

    assertThat(push(1, 1, 11, 2, ScaleFactors.scale(0.5f), true))
        .isCompletedWithValueMatching(PushAck::duplicate);
  }

  @Test
  void stepWithTwoPhasesProceedsWithoutEachRankThatIsLate() {
    clipNorm = 1;
    spec = spec.toBuilder().setWorkers(3).setOnStraggler(StragglerPolicy.PROCEED).build();
    for (int rank = 0; rank < 3; rank++) {
      join(1, rank, 10 + rank);
    }
    CompletableFuture<PushAck> first = push(1, 0, 10, 1);
    var _ = push(1, 1, 11, 1);
    shard.nanos += Roster.patience(spec);
    gate.sweep();
    assertThat(first).isCompletedWithValueMatching(done -> done.norms() != null);

    join(1, 1, 21); // it was started again, and sends nothing
    gate.sweep();
    CompletableFuture<PushAck> second = push(1, 0, 10, 2, ScaleFactors.scale(0.5f), true);
    assertThat(second).isNotDone();
    shard.nanos += Roster.patience(spec);
    gate.sweep();
    assertThat(second).isCompletedWithValueMatching(done -> done.norms() != null);
    var _ = push(1, 0, 10, 3, ScaleFactors.scale(0.5f), true);
    shard.commit(true);
    assertThat(madeOf).containsExactly(1);
  }

  @Test
  void stepDoesNotOvertakeOneThatItsSessionSendsAgain() {
    gate = gate(BYTES);
    join(1, 0, 10);
    join(2, 1, 20);
    var _ = push(1, 0, 10, 1);
    CompletableFuture<PushAck> dropped = push(2, 1, 20, 1);
    shard.live.remove(0);
    gate.sweep();
    assertThat(refused(dropped)).isEqualTo(Reason.UNAVAILABLE);
    CompletableFuture<PushAck> next =
        push(2, 2, new Message(1, 0, 1, 20), new Tag(20, 2, 1), null, false);
    assertThat(next).isNotDone();
    assertThat(buffer.taken()).isZero();
    var _ = push(2, 1, 20, 1);
    assertThat(buffer.taken()).isEqualTo(BYTES);
    shard.live.clear();
    gate.sweep();
  }

  @Test
  void gradientsBehindThoseThatAreOnTheirWayAreNotAskedForWithoutSpace() {
    gate = gate(2 * BYTES);
    join(1, 0, 10);
    join(1, 1, 11);
    List<CompletableFuture<PushAck>> ahead = new ArrayList<>();
    for (int step = 1; step <= 6; step++) {
      ahead.add(push(1, step, new Message(0, 0, 1, 10), new Tag(10, step, 1), null, false));
    }
    var _ = push(1, 1, 11, 1);
    shard.commit(true);
    assertThat(ahead.subList(1, 3)).allMatch(asked -> refused(asked) == Reason.UNAVAILABLE);

    // These take the space meanwhile. The second would give it up, but only for one gradient.
    join(2, 0, 20);
    for (int step = 1; step <= 2; step++) {
      var _ = push(2, step, new Message(0, 0, 1, 20), new Tag(20, step, 1), null, false);
    }
    buffer.sendAgain();
    assertThat(ahead.subList(3, 6)).noneMatch(CompletableFuture::isDone);

    shard.nanos += TimeUnit.MINUTES.toNanos(1); // those that were asked for never come
    buffer.sendAgain();
    assertThat(refused(ahead.get(3))).isEqualTo(Reason.UNAVAILABLE);
    assertThat(ahead.subList(4, 6)).noneMatch(CompletableFuture::isDone);
    shard.live.clear();
    gate.sweep();
  }

  @Test
  void stepThatWasMeasuredWithAnEndedSessionWaitsForItsRankAgain() {
    clipNorm = 1;
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 0, 10, 1);
    assertThat(push(1, 1, 11, 1)).isCompletedWithValueMatching(done -> done.norms() != null);
    shard.live.remove(1);
    gate.sweep();
    ScaleFactors factors = ScaleFactors.scale(0.5f);
    CompletableFuture<PushAck> brought = push(1, 0, 10, 2, factors, true);
    assertThat(brought).isNotDone();
    assertThat(shard.idle()).isTrue();

    // Its new gradient is another one: factors made of the former norms don't count.
    join(1, 1, 12);
    CompletableFuture<PushAck> again = push(1, 1, 12, 1);
    assertThat(again).isCompletedWithValueMatching(done -> done.norms() != null);
    assertThat(brought).isCompletedWithValueMatching(done -> done.norms() != null);
    assertThat(shard.idle()).isTrue();
    CompletableFuture<PushAck> made = push(1, 0, 10, 3, factors, true);
    shard.commit(true);
    assertThat(made).isCompletedWithValueMatching(done -> factors.equals(done.factors()));
    assertMadeOnceByBoth(1);
  }

  @Test
  void modelsWhoseGradientsDoNotFitTogetherTakeTurns() {
    assertThat(contend(Set.of(1L, 2L), 30_000))
        .allMatch(push -> push.isDone() && !push.isCompletedExceptionally());
  }

  @Test
  void modelThatWaitsForARankDoesNotKeepItsTurn() {
    assertThat(contend(Set.of(2L), 3_000).subList(1, 3))
        .allMatch(push -> push.isDone() && !push.isCompletedExceptionally());
  }

  /**
   * Has two models push a step for some time, with memory for one; returns the latest pushes.
   *
   * @param complete the models whose rank 1 pushes, too
   */
  private List<CompletableFuture<PushAck>> contend(Set<Long> complete, int millis) {
    gate = gate(2 * BYTES);
    List<Supplier<CompletableFuture<PushAck>>> ranks = new ArrayList<>();
    AtomicLong seq = new AtomicLong();
    for (int rank = 0; rank < 2; rank++) {
      for (long model = 1; model <= 2; model++) {
        long of = model;
        int by = rank;
        join(of, by, 10 + by);
        if (rank == 0 || complete.contains(model)) {
          ranks.add(() -> push(of, by, 10 + by, seq.incrementAndGet()));
        }
      }
    }
    List<CompletableFuture<PushAck>> pushes = new ArrayList<>();
    ranks.forEach(rank -> pushes.add(rank.get()));
    for (int passed = 0; passed < millis; passed += 100) {
      for (int i = 0; i < pushes.size(); i++) {
        if (pushes.get(i).isCompletedExceptionally()) {
          assertThat(refused(pushes.get(i))).isEqualTo(Reason.UNAVAILABLE);
          pushes.set(i, ranks.get(i).get());
        }
      }
      while (!shard.idle()) {
        shard.commit(true);
      }
      shard.nanos += TimeUnit.MILLISECONDS.toNanos(100);
      buffer.sendAgain();
    }
    return pushes;
  }

  @Test
  void retryNeedsNoRoomOfItsOwn() {
    gate = gate(2 * BYTES);
    join(1, 0, 10);
    join(1, 1, 11);
    CompletableFuture<PushAck> first = push(1, 0, 10, 1);
    var _ = push(1, 1, 11, 1);
    CompletableFuture<PushAck> retried = push(1, 0, 10, 1);
    assertThat(refused(first)).isEqualTo(Reason.UNAVAILABLE);
    assertThat(retried).isNotDone();
    shard.commit(true);
    assertThat(retried).isCompletedWithValueMatching(done -> !done.duplicate());
    assertMadeOnceByBoth(1);
  }

  @Test
  void factorsThatComeAfterOtherPushesOfTheSessionMakeTheStep() {
    clipNorm = 1;
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 0, 10, 1);
    var _ = push(1, 1, 11, 1);
    // The sums were the answer to push 1; what the session pushes next says so to the shard.
    for (long session : new long[] {10, 11}) {
      ParameterRecord buffer = parameter(2);
      shard.command(EntryFormat.register(buffer));
      Part part = new Part(2, 0, Codec.F32, BYTES, new int[0]);
      RefCountedMemory payload = RefCountedMemory.allocate(0, BYTES);
      payload.content().fill((byte) 0);
      BlockPush other =
          new BlockPush(List.of(new Tag(session, 2, 2)), Operation.ADD, List.of(part), payload);
      assertThat(shard.command(EntryFormat.push(other))).isEqualTo(Outcome.APPLIED);
      payload.release();
    }
    ScaleFactors factors = ScaleFactors.scale(0.5f);
    CompletableFuture<PushAck> one = push(1, 0, 10, 3, factors, true);
    CompletableFuture<PushAck> two = push(1, 1, 11, 3, factors, true);
    while (!shard.idle()) {
      shard.commit(true);
    }
    // One of them may have to send its payload again; neither is told of a step that is not made.
    if (one.isCompletedExceptionally()) {
      assertThat(refused(one)).isEqualTo(Reason.STEP_UNKNOWN);
      one = push(1, 0, 10, 4, factors, false);
    }
    if (two.isCompletedExceptionally()) {
      assertThat(refused(two)).isEqualTo(Reason.STEP_UNKNOWN);
      two = push(1, 1, 11, 4, factors, false);
    }
    while (!shard.idle()) {
      shard.commit(true);
    }
    assertThat(one).isCompleted();
    assertThat(two).isCompleted();
    assertMadeOnceByBoth(1);
  }

  @Test
  void rankThatHasLeftIsNotWaitedForUntilItComesBack() {
    clipNorm = 1;
    join(1, 0, 10);
    join(1, 1, 11);
    CompletableFuture<PushAck> alone = push(1, 0, 10, 1);
    assertThat(alone).isNotDone();
    shard.gone.add(1);
    gate.sweep();
    assertThat(alone).isCompletedWithValueMatching(done -> done.norms() != null);

    shard.gone.clear();
    join(1, 1, 12); // before the step is made: it is made with the newcomer
    CompletableFuture<PushAck> newcomer = push(1, 1, 12, 1);
    assertThat(newcomer).isCompletedWithValueMatching(done -> done.norms() != null);
    assertThat(push(1, 0, 10, 2, ScaleFactors.scale(0.5f), true))
        .as("factors of its gradient alone")
        .isCompletedWithValueMatching(done -> done.norms() != null);
    var _ = push(1, 0, 10, 3, ScaleFactors.scale(0.1f), true);
    shard.commit(true);
    assertMadeOnceByBoth(1);
  }

  @Test
  void stepThatItsRanksHaveGivenUpDoesNotHoldUpTheNext() {
    join(1, 0, 10);
    join(1, 1, 11);
    for (long step = 1; step <= 2; step++) {
      int messages = step == 1 ? 2 : 1; // one of the first step never comes
      var one =
          push(1, step, new Message(0, 0, messages, 10), new Tag(10, step, step), null, false);
      var two =
          push(1, step, new Message(1, 0, messages, 11), new Tag(11, step, step), null, false);
      gate.sweep();
      assertThat(shard.idle()).as("step %d", step).isFalse();
      shard.commit(true);
      assertThat(one).isCompleted();
      assertThat(two).isCompleted();
    }
    assertThat(shard.state.overlay().closedStep(1)).isEqualTo(2);
  }

  /** Rank 0 makes a part of step 1 alone and stands still; returns rank 1's push of step 2. */
  private CompletableFuture<PushAck> pushBehindUnfinishedStep(StragglerPolicy policy) {
    spec = spec.toBuilder().setOnStraggler(policy).build();
    join(1, 0, 10);
    shard.gone.add(1);
    var _ = push(1, 1, new Message(0, 0, 2, 10), new Tag(10, 1, 1), null, false);
    shard.commit(true);
    shard.gone.clear();
    join(1, 1, 11);
    CompletableFuture<PushAck> next =
        push(1, 2, new Message(1, 0, 1, 11), new Tag(11, 1, 1), null, false);
    shard.nanos += Roster.patience(spec) - 1;
    gate.sweep();
    assertThat(next).isNotDone();
    assertThat(shard.idle()).isTrue();
    shard.nanos++;
    gate.sweep();
    return next;
  }

  @Test
  void stepThatItsOnlyRankSendsAnewWaitsItsWholeTimeAgain() {
    spec = spec.toBuilder().setOnStraggler(StragglerPolicy.FAIL).build();
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 0, 10, 1);
    shard.nanos += Roster.patience(spec) - 1; // another shard has failed it by now
    join(1, 0, 12);
    CompletableFuture<PushAck> again = push(1, 0, 12, 1);
    shard.nanos++;
    gate.sweep();
    assertThat(again).isNotDone();
    shard.nanos += Roster.patience(spec);
    gate.sweep();
    assertThat(again).isCompletedExceptionally();
  }

  @Test
  void stepProceedsWithoutARankThatStandsStillInTheOneBefore() {
    CompletableFuture<PushAck> next = pushBehindUnfinishedStep(StragglerPolicy.PROCEED);
    assertThat(shard.idle()).isFalse();
    shard.commit(true);
    assertThat(next).isCompleted();
    assertThat(shard.state.overlay().closedStep(1)).isEqualTo(2);
  }

  @Test
  void stepFailsForARankThatStandsStillInTheOneBefore() {
    assertThat(refused(pushBehindUnfinishedStep(StragglerPolicy.FAIL)))
        .isEqualTo(Reason.STEP_FAILED);
  }

  @Test
  void shardThatIsBeingReplacedRefusesTheStepAndFreesItOnce() {
    clipNorm = 1;
    join(1, 0, 10);
    join(1, 1, 11);
    CompletableFuture<PushAck> first = push(1, 0, 10, 1);
    replaced = new Refusal(Reason.UNAVAILABLE, "the replica is being replaced");
    CompletableFuture<PushAck> last = push(1, 1, 11, 1);
    assertThat(refused(first)).isEqualTo(Reason.UNAVAILABLE);
    assertThat(refused(last)).isEqualTo(Reason.UNAVAILABLE);
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  @Test
  void repeatedPushIsAnsweredIfTheShardIsReplacedWhileItIsLogged() {
    join(1, 0, 10);
    join(1, 1, 11);
    var _ = push(1, 1, new Message(0, 0, 2, 10), new Tag(10, 1, 1), null, false);
    var _ = push(1, 1, new Message(1, 0, 2, 11), new Tag(11, 1, 1), null, false);
    shard.commit(true);
    join(1, 0, 12);
    CompletableFuture<PushAck> again = push(1, 0, 12, 1);
    assertThat(again).isNotDone();
    replaced = new Refusal(Reason.UNAVAILABLE, "the replica is being replaced");
    shard.commit(true);
    assertThat(refused(again)).isEqualTo(Reason.UNAVAILABLE);
  }

  @Test
  void retryIsADuplicateIfItsEntryWasAppliedThoughTheLogReportedAFailure() {
    join(1, 0, 10);
    join(1, 1, 11);
    CompletableFuture<PushAck> first = push(1, 0, 10, 1);
    var _ = push(1, 1, 11, 1);
    shard.commit(false);
    assertThat(first).isCompletedExceptionally();
    assertThat(push(1, 0, 10, 1)).isCompletedWithValueMatching(PushAck::duplicate);
    assertThat(madeOf).containsExactly(2);
  }
}
