package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.Rounding;
import io.tensorhold.numerics.Schedule;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.numerics.StateCodec;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.worker.Roster;
import io.tensorhold.wire.StepNeeds;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Two-phase steps whose scale factors no rank brings to a shard, and the steps behind them. */
class UnscaledStepsTest {
  private static final int ELEMENTS = 256;
  private static final int BYTES = 4 * ELEMENTS;
  private static final ModelSpec SPEC =
      ModelSpec.newBuilder()
          .setName("m")
          .setConsistency(Consistency.BSP)
          .setWorkers(2)
          .setOnStraggler(StragglerPolicy.PROCEED)
          .build();
  private static final UpdateRule CLIPPED =
      new UpdateRule(
          Optimizer.of("sgd", Map.of("lr", 1.0)),
          Schedule.CONSTANT,
          0,
          1,
          StateCodec.F32,
          Rounding.NEAREST);
  private static final ClientPushes PUSHES =
      new ClientPushes(
          SPEC,
          new ParameterRecord(1, DType.F32, Codec.F32, 2 * ELEMENTS, ELEMENTS, CLIPPED),
          new StepNeeds(true, false));

  /** The step of each entry that was applied. */
  private final List<Long> applied = new ArrayList<>();

  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier barrier;
  private long seq;

  /** What the next pushes name. */
  private long overflown;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (part, push) -> applied.add(part.step()));
    for (int rank = 0; rank < 2; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(10 + rank).build());
      shard.command(EntryFormat.claim(1, rank, 10 + rank, true, 0));
    }
    buffer = new GradientBuffer(1 << 20, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  /** Sends a step of one message, which gives up all earlier steps of the rank. */
  private CompletableFuture<PushAck> push(int rank, long step, @Nullable ScaleFactors factors) {
    return push(new Message(rank, 0, 1, 0), step, factors, 0, 0);
  }

  /** Sends a message whose blocks are zeros, but for the first element. */
  private CompletableFuture<PushAck> push(
      Message message, long step, @Nullable ScaleFactors factors, float first, int... blocks) {
    RefCountedMemory payload = RefCountedMemory.allocate(0, (long) BYTES * blocks.length);
    payload.content().fill((byte) 0).set(ValueLayout.JAVA_FLOAT_UNALIGNED, 0, first);
    BlockPush push =
        new BlockPush(
            List.of(new Tag(shard.live.get(message.rank()).getSession(), ++seq, seq)),
            Operation.GRADIENT,
            IntStream.of(blocks)
                .mapToObj(block -> new Part(1, block, Codec.F32, BYTES, new int[0]))
                .toList(),
            payload);
    try {
      return barrier.contribute(
          overflown == 0
              ? PUSHES.of(push, step, message, factors, false)
              : PUSHES.afterOverflow(push, step, overflown, message),
          1);
    } finally {
      push.release();
    }
  }

  /** Lets the straggler timeout pass. */
  private void timeOut() {
    shard.nanos += Roster.patience(SPEC);
    sweep();
  }

  private void sweep() {
    barrier.sweep();
    barrier.sweep();
  }

  private void kill(int rank) {
    shard.live.remove(rank);
    shard.gone.add(rank);
    sweep();
  }

  /** Checks that rank 1's push of step 2 has its norms, and that its factors make that step. */
  private void assertSecondStepIsMade(CompletableFuture<PushAck> second) {
    assertThat(second).isCompletedWithValueMatching(answer -> answer.norms() != null);
    var _ = push(1, 2, ScaleFactors.scale(1));
    shard.commit(true);
    assertThat(applied).containsExactly(2L);
    assertThat(buffer.taken()).isZero();
  }

  @Test
  void nextStepIsMadeWhenTheLastRankThatCouldBringFactorsDies() {
    var _ = push(0, 1, null);
    var _ = push(1, 1, null);
    CompletableFuture<PushAck> second = push(1, 2, null); // after STEP_CLOSED of another shard
    kill(0);
    assertSecondStepIsMade(second);
  }

  @Test
  void nextStepIsMadeWhenALateGradientIsMeasuredAfterItsRankHasGoneOn() {
    var _ = push(0, 1, null);
    timeOut();
    var _ = push(1, 1, null);
    CompletableFuture<PushAck> second = push(1, 2, null);
    kill(0);
    timeOut();
    assertSecondStepIsMade(second);
  }

  @Test
  void nextStepIsMadeWhenOneRankHasGivenUpAStepAndTheOtherSkipsIt() {
    var _ = push(1, 1, null);
    CompletableFuture<PushAck> second = push(1, 2, null);
    var _ = push(0, 2, null);
    sweep();
    assertSecondStepIsMade(second);
  }

  @Test
  void measuredStepStaysForARankThatCanStillBringFactors() {
    var _ = push(0, 1, null);
    var _ = push(1, 1, null);
    var _ = push(1, 2, null);
    sweep();
    CompletableFuture<PushAck> scaled = push(0, 1, ScaleFactors.scale(1));
    shard.commit(true);
    assertThat(scaled).isCompleted();
    assertThat(applied).containsExactly(1L);
  }

  @Test
  void ranksThatCutAStepDifferentlyAllGetItsNonFiniteNorm() {
    CompletableFuture<PushAck> whole = push(new Message(1, 0, 1, 0), 1, null, Float.NaN, 0, 1);
    var _ = push(new Message(0, 0, 2, 0), 1, null, 0, 0);
    var _ = push(new Message(0, 1, 2, 0), 1, null, 0, 1);
    assertThat(whole).isCompletedWithValueMatching(PushAck::hasNonFiniteNorm);
    assertThat(push(new Message(0, 0, 2, 1), 1, null, 1, 0)).as("the next attempt").isNotDone();
  }

  /** Gives a rank a new session, as its worker does to withdraw a step. */
  private void joinAgain(int rank, long session) {
    shard.live.put(rank, WorkerSession.newBuilder().setSession(session).build());
    shard.command(EntryFormat.claim(1, rank, session, true, 0));
    sweep();
  }

  /** The other rank has given the step up, and its next batch is here. */
  @ParameterizedTest
  @ValueSource(floats = {Float.NaN, 1})
  void pushWhoseAnswerWasLostGetsTheSameNorms(float first) {
    var _ = push(new Message(0, 0, 1, 0), 1, null, first, 0);
    PushAck lost = push(new Message(1, 0, 1, 0), 1, null, 0, 0).resultNow();
    long its = seq;
    joinAgain(0, 12);
    var _ = push(new Message(0, 0, 1, 1), 1, null, 3, 0);
    seq = its - 1;
    assertThat(push(new Message(1, 0, 1, 0), 1, null, 0, 0)).isCompletedWithValue(lost);
  }

  /** Another shard has overflown. Rank 0 could otherwise give up a second attempt alone. */
  @Test
  void attemptAfterAnOverflowWaitsForTheOthersNextGradients() {
    var _ = push(new Message(0, 0, 1, 0), 1, null, 1, 0);
    PushAck first = push(new Message(1, 0, 1, 0), 1, null, 1, 0).resultNow();
    joinAgain(0, 12);
    overflown = first.norms().madeOf();
    CompletableFuture<PushAck> next = push(new Message(0, 0, 1, 1), 1, null, 3, 0);
    overflown = 0;
    assertThat(push(new Message(1, 0, 1, 0), 1, null, 1, 0)).isCompletedWithValue(first);
    assertThat(next).isNotDone();

    joinAgain(1, 13);
    var _ = push(new Message(1, 0, 1, 1), 1, null, 5, 0);
    assertThat(next.resultNow().norms().blocks().getFirst().gradient()).isEqualTo(16);
  }

  @Test
  void normsOfLambAreCheckedLikeThatOfTheGradient() {
    for (SquaredNorms block :
        List.of(
            new SquaredNorms(1, 0, 1, Double.NaN, 1), new SquaredNorms(1, 0, 1, 1, Double.NaN))) {
      PushAck.Norms norms = new PushAck.Norms(1, List.of(block), Map.of(), 0);
      assertThat(new PushAck(0, 1, false, norms, null).hasNonFiniteNorm()).isTrue();
    }
  }
}
