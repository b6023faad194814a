package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.IntSummaryStatistics;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** BSP steps that two ranks give up, or have yet to make. */
class GivenUpStepsTest {
  private static final int ELEMENTS = 256;
  private static final int BYTES = 4 * ELEMENTS;
  private static final int BLOCKS = 4;
  private static final ClientPushes PUSHES =
      new ClientPushes(
          ModelSpec.newBuilder().setName("m").setConsistency(Consistency.BSP).setWorkers(2).build(),
          new ParameterRecord(
              1,
              DType.F32,
              Codec.F32,
              BLOCKS * ELEMENTS,
              ELEMENTS,
              UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)))),
          new StepNeeds(false, false));

  /** The step of each entry that was applied. */
  private final List<Long> applied = new ArrayList<>();

  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier barrier;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (part, push) -> applied.add(part.step()));
    for (int rank = 0; rank < 2; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(10 + rank).build());
      shard.command(EntryFormat.claim(1, rank, 10 + rank, true, 0));
    }
    holdAtMost(2 * BLOCKS);
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  private void holdAtMost(int gradients) {
    buffer = new GradientBuffer((long) gradients * BYTES, () -> 0);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
  }

  /** Sends a block as one of the parts of a step, while no step before the open one is awaited. */
  private CompletableFuture<PushAck> push(int rank, long step, long open, int block, int parts) {
    Tag tag = new Tag(10 + rank, step * BLOCKS + block, open * BLOCKS);
    return push(PUSHES, tag, step, open, new Message(rank, block, parts, 0));
  }

  /** Sends step 1 as one block; the rank has given up its earlier attempts. */
  private CompletableFuture<PushAck> attempt(int rank, int attempt, double rate) {
    Tag tag = new Tag(10 + rank, attempt, attempt);
    return push(PUSHES.withRate(rate), tag, 1, 1, new Message(rank, 0, 1, Double.hashCode(rate)));
  }

  private CompletableFuture<PushAck> push(
      ClientPushes pushes, Tag tag, long step, long open, Message message) {
    RefCountedMemory payload = RefCountedMemory.allocate(0, BYTES);
    payload.content().fill((byte) 0);
    BlockPush push =
        new BlockPush(
            List.of(tag),
            Operation.GRADIENT,
            List.of(new Part(1, message.part(), Codec.F32, BYTES, new int[0])),
            payload);
    try {
      return barrier.contribute(pushes.of(push, step, open, message), 1);
    } finally {
      push.release();
    }
  }

  /** Both ranks send a step of one block. */
  private void step(long step, long open) {
    for (int rank = 0; rank < 2; rank++) {
      var _ = push(rank, step, open, 0, 1);
    }
    settle();
  }

  private void settle() {
    barrier.sweep();
    buffer.sendAgain();
    while (!shard.idle()) {
      shard.commit(true);
    }
  }

  private void settleLater() {
    shard.nanos += 5_000_000_000L;
    settle();
  }

  @Test
  void ranksThatKeepDifferentRatesAreRefused() {
    var _ = List.of(attempt(0, 1, 0.2), attempt(1, 1, 0.1));
    settleLater();
    var again = List.of(attempt(0, 1, 0.2), attempt(1, 1, 0.1));
    settleLater();
    again.forEach(one -> assertThat(one.exceptionNow()).hasMessageContaining("0.2 on rank 0"));
    assertThat(applied).isEmpty();
  }

  @Test
  void rateThatWasGivenUpFailsNoLaterAttempt() {
    var _ = attempt(0, 1, 0.2);
    CompletableFuture<PushAck> early = attempt(1, 2, 0.1);
    settleLater();
    assertThat(early.exceptionNow()).hasMessageContaining("send this gradient again");
    early = attempt(1, 2, 0.1);
    settleLater();
    var _ = attempt(0, 2, 0.1);
    settle();
    assertThat(early).isCompleted();
  }

  @Test
  void restOfARefusedStepIsNotAppliedWhenItsRanksGoOn() {
    var _ = List.of(attempt(0, 1, 0.2), attempt(1, 1, 0.1));
    settleLater();
    var _ = attempt(0, 1, 0.2); // then another shard refuses the step
    step(2, 2);
    settleLater();
    assertThat(applied).containsExactly(2L);
  }

  @Test
  void restOfAStepThatOnlyAnotherShardHasRefusedIsNotApplied() {
    var _ = attempt(0, 1, 0.2);
    step(2, 2);
    settleLater();
    assertThat(applied).containsExactly(2L);
  }

  @Test
  void rankThatStillWaitsMakesTheStepThatAnotherHasLeftOut() {
    var _ = List.of(attempt(0, 1, 0.2), push(1, 2, 2, 0, 1));
    settleLater();
    CompletableFuture<PushAck> again = attempt(0, 1, 0.2);
    settle();
    assertThat(again).isCompleted();
    assertThat(applied).containsExactly(1L);
  }

  @Test
  void droppedGradientsThatTheirWorkerHasGivenUpHoldUpNobody() {
    holdAtMost(2);
    List<CompletableFuture<PushAck>> ofZero = new ArrayList<>();
    for (int block = 0; block < BLOCKS; block++) {
      var _ = push(1, 1, 1, block, BLOCKS);
      ofZero.add(push(0, 1, 1, block, BLOCKS));
    }
    // Another shard has said STEP_CLOSED to rank 1, which sends no more of step 1.
    List<CompletableFuture<PushAck>> ofOne = new ArrayList<>();
    for (int block = 0; block < BLOCKS; block++) {
      ofOne.add(push(1, 2, 2, block, BLOCKS));
    }
    for (int sweeps = 0; sweeps < 4 * BLOCKS; sweeps++) {
      settle();
      sendAgain(1, 2, ofOne);
      sendAgain(0, 1, ofZero);
    }
    assertThat(shard.closedStep(1)).isEqualTo(1);
  }

  /** Sends those blocks of a step again that the server has asked for. */
  private void sendAgain(int rank, long step, List<CompletableFuture<PushAck>> answers) {
    for (int block = 0; block < BLOCKS; block++) {
      if (answers.get(block).isCompletedExceptionally()) {
        answers.set(block, push(rank, step, step, block, BLOCKS));
      }
    }
  }

  @Test
  void stepThatWasSentAheadWaitsForOneThatWasRefusedForAllRanks() {
    step(1, 1);
    step(3, 1);
    assertThat(applied).containsExactly(1L);
    step(2, 2);
    assertThat(applied).containsExactly(1L, 2L, 3L);
  }

  @Test
  void stackDoesNotGrowWithTheStepsThatAnOverlayMakesInARow() {
    holdAtMost(50);
    IntSummaryStatistics depths = new IntSummaryStatistics();
    shard.afterAppend =
        () -> {
          depths.accept(Thread.currentThread().getStackTrace().length);
          shard.commit(true);
        };
    for (int step = 1; step <= 50; step++) {
      var _ = push(0, step, 1, 0, 1);
    }
    shard.gone.add(1);
    barrier.sweep();
    assertThat(applied).hasSize(50).isSorted();
    assertThat(depths.getMax() - depths.getMin()).isLessThan(50);
  }

  @Test
  void stepThatWasSentAheadIsMadeWhenAllRanksGoOnWithoutTheOneBefore() {
    step(2, 1);
    var _ = push(0, 2, 2, 0, 1);
    settle();
    assertThat(applied).isEmpty();
    var _ = push(1, 2, 2, 0, 1);
    settle();
    assertThat(applied).containsExactly(2L);
  }
}
