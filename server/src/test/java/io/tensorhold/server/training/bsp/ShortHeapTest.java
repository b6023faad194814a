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
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Gradients whose payloads fit the buffer, and whose runs do not fit the heap. */
class ShortHeapTest {
  private static final int RANKS = 3;
  private static final int BLOCKS = 40;
  private static final int BLOCK = 1 << 15;
  private static final int RUNS = 1024;
  private static final int HEAP = 128 << 10;
  private static final ClientPushes PUSHES =
      new ClientPushes(
          ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(RANKS).build(),
          new ParameterRecord(
              1,
              DType.F32,
              Codec.F32,
              BLOCKS * BLOCK,
              BLOCK,
              UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)))),
          new StepNeeds(false, false));

  private final GradientBuffer buffer = new GradientBuffer(1 << 30, HEAP, () -> 0);
  private SimulatedShard shard;
  private BspBarrier barrier;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    use(buffer);
    for (int rank = 0; rank < RANKS; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(rank + 1).build());
      shard.command(EntryFormat.claim(1, rank, rank + 1, true, 0));
    }
  }

  private void use(GradientBuffer memory) {
    barrier = new BspBarrier(memory, Kernels.scalar(), shard, shard, () -> 0, () -> false);
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  private CompletableFuture<PushAck> push(int rank, int part, int block, int runs) {
    int[] everyOther = new int[2 * runs];
    Arrays.fill(everyOther, 1);
    List<Part> parts = List.of(new Part(1, block, Codec.F32, 4 * runs, everyOther));
    return push(1, new Message(rank, part, BLOCKS, part), parts, 4L * runs);
  }

  private CompletableFuture<PushAck> push(int step, Message message, List<Part> parts, long bytes) {
    RefCountedMemory memory = RefCountedMemory.allocate(0, bytes);
    memory.content().fill((byte) 0);
    Tag tag = new Tag(message.rank() + 1, step + message.part(), 1);
    BlockPush push = new BlockPush(List.of(tag), Operation.GRADIENT, parts, memory);
    try {
      return barrier.contribute(PUSHES.of(push, step, message), 1);
    } finally {
      push.release();
    }
  }

  @Test
  void pushesOfALoneRankAreHeldThenDroppedThenRefused() {
    var answers = IntStream.range(0, BLOCKS).mapToObj(i -> push(0, i, i, RUNS)).toList();
    assertThat(2 * buffer.taken()).as("runs, twice the payloads").isBetween(1L, HEAP / 2L);
    assertThat(buffer.deferred(0).values())
        .isNotEmpty()
        .allMatch(one -> ((BlockPush) one.push()).parts().isEmpty());
    assertThat(answers.getFirst()).isNotDone();
    assertThat(((Refusal) answers.getLast().exceptionNow()).reason()).isEqualTo(Reason.UNAVAILABLE);
  }

  @Test
  void droppedPushesUseTheHeapThatHeldOnesLeave() {
    use(new GradientBuffer(4L * RANKS, HEAP, () -> 0));
    for (int attempt = 0; attempt < 3; attempt++) { // a record that is replaced frees its heap
      assertThat(IntStream.range(0, BLOCKS).mapToObj(i -> push(0, i, i, 1)).toList())
          .noneMatch(CompletableFuture::isDone);
    }
  }

  @Test
  void whatRanksShareOfABlockCountsOnce() {
    use(new GradientBuffer(1 << 30, 84 << 10, () -> 0));
    List<Part> parts = IntStream.range(0, BLOCKS).mapToObj(i -> Part.absent(1, i)).toList();
    for (int step = 1; step <= 3; step++) {
      for (int rank = 0; rank < RANKS; rank++) {
        assertThat(push(step, new Message(rank, 0, 1, 0), parts, 0)).isNotDone();
      }
      shard.commit(true);
      assertThat(shard.closedStep(1)).isEqualTo(step);
    }
  }

  @Test
  void pushThatCanNeverFitIsRefusedForGood() {
    assertThat(((Refusal) push(0, 0, 0, BLOCK / 2).exceptionNow()).reason())
        .isEqualTo(Reason.LIMIT);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void stepIsMade(boolean oppositeOrders) {
    Queue<Integer> unsent = new ArrayDeque<>(IntStream.range(0, RANKS * BLOCKS).boxed().toList());
    for (int turn = 0; turn < 10_000 && !unsent.isEmpty(); turn++) {
      int message = unsent.remove();
      int rank = message / BLOCKS;
      int part = message % BLOCKS;
      var _ =
          push(rank, part, oppositeOrders && rank == 0 ? BLOCKS - 1 - part : part, RUNS)
              .whenComplete(
                  (_, failure) -> {
                    if (failure instanceof Refusal why && why.reason() == Reason.UNAVAILABLE) {
                      unsent.add(message);
                    }
                  });
      while (!shard.idle()) {
        shard.commit(true);
      }
      buffer.sendAgain();
    }
    assertThat(shard.closedStep(1)).isEqualTo(1);
    assertThat(buffer.taken()).isZero();
  }
}
