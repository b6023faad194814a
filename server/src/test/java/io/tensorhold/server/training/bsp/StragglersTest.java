package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class StragglersTest {
  private static final int BYTES = 1024;
  private static final long SECOND = 1_000_000_000;

  private final ClientPushes pushes =
      new ClientPushes(
          ModelSpec.newBuilder()
              .setConsistency(Consistency.BSP)
              .setWorkers(3)
              .setOnStraggler(StragglerPolicy.PROCEED)
              .setStragglerTimeoutMs(10_000)
              .build(),
          new ParameterRecord(
              1, DType.F32, Codec.F32, 512, 256, UpdateRule.of(Optimizer.of("sgd", Map.of()))),
          new StepNeeds(false, false));

  private final List<Integer> madeOf = new ArrayList<>();
  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier barrier;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (part, _) -> madeOf.add(part.members().size()));
    start(1 << 20);
    for (int rank = 0; rank < 3; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(rank + 1).build());
      shard.command(EntryFormat.claim(1, rank, rank + 1, true, 0));
    }
  }

  private void start(int bufferBytes) {
    buffer = new GradientBuffer(bufferBytes, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  @Test
  void rankThatIsAMomentBehindIsNotLeftOutWithAStraggler() {
    send(0, 0);
    send(1, 0);
    shard.nanos += 9 * SECOND;
    send(0, 1);
    shard.nanos += SECOND;
    barrier.sweep();
    send(1, 1);
    pass(0);
    assertThat(shard.closedStep(1)).isEqualTo(1);
    assertThat(madeOf).containsOnly(2);
  }

  @ParameterizedTest
  @ValueSource(ints = {0, 1})
  void stepThatAllRanksAreLateForIsMadeWithTheOneThatCatchesUp(int rank) {
    send(0, 0);
    send(1, 1);
    pass(35);
    send(rank, 1 - rank);
    pass(10);
    assertThat(shard.closedStep(1)).isEqualTo(1);
  }

  @Test
  void lastRankOfAStepStaysInIt() {
    leaveOutAllButRankZero();
    send(0, 1);
    pass(0);
    assertThat(shard.closedStep(1)).isEqualTo(1);
  }

  @Test
  void lastRankOfAStepDoesNotHoldUpThoseThatHaveGoneOn() {
    leaveOutAllButRankZero();
    send(2, 2, 0);
    send(2, 2, 1);
    pass(40);
    assertThat(shard.closedStep(1)).isEqualTo(2);
  }

  @Test
  void rankThatIsLeftOutHoldsNoMemory() {
    send(0, 0);
    send(1, 0);
    shard.nanos += 10 * SECOND;
    barrier.sweep(); // block 0 is on its way to the log
    CompletableFuture<PushAck> late = push(1, 2, 1);
    assertThat(buffer.taken()).isEqualTo(2 * BYTES);

    pass(0);
    assertThat(late).isCompletedExceptionally();
    assertThat(push(1, 2, 1).exceptionNow())
        .isInstanceOfSatisfying(
            Refusal.class, why -> assertThat(why.reason()).isEqualTo(Reason.STEP_CLOSED));
  }

  @Test
  void droppedPushesOfARankThatWasTooLateHoldNobodyUp() {
    start(3 * BYTES);
    send(0, 0);
    send(1, 0);
    send(0, 1);
    CompletableFuture<PushAck> given = push(1, 2, 1);
    CompletableFuture<PushAck> dropped = push(1, 1, 1);
    shard.nanos += 10 * SECOND;
    barrier.sweep();
    pass(0);
    assertThat(List.of(given, dropped)).allMatch(CompletableFuture::isCompletedExceptionally);
    assertThat(buffer.deferred(0).values()).extracting(ClientPush::rank).contains(2);

    send(2, 0);
    assertThat(buffer.deferred(0).values()).extracting(ClientPush::rank).containsOnly(1);
  }

  private void leaveOutAllButRankZero() {
    send(0, 0);
    pass(9);
    send(1, 1);
    pass(30);
  }

  /** Sweeps and commits now, and after each of some seconds. */
  private void pass(int seconds) {
    for (int second = 0; second <= seconds; second++) {
      shard.nanos += second == 0 ? 0 : SECOND;
      barrier.sweep();
      while (!shard.idle()) {
        shard.commit(true);
      }
    }
  }

  private void send(int rank, int block) {
    send(1, rank, block);
  }

  private void send(long step, int rank, int block) {
    var _ = push(step, rank, block);
  }

  private CompletableFuture<PushAck> push(long step, int rank, int block) {
    RefCountedMemory zeros = RefCountedMemory.allocate(0, BYTES);
    zeros.content().fill((byte) 0);
    List<Part> parts = List.of(new Part(1, block, Codec.F32, BYTES, new int[0]));
    var push =
        new BlockPush(List.of(new Tag(rank + 1, block + 1, 1)), Operation.GRADIENT, parts, zeros);
    var answer = barrier.contribute(pushes.of(push, step, new Message(rank, block, 2, block)), 1);
    push.release();
    return answer;
  }
}
