package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import com.sun.management.ThreadMXBean;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.raft.Leadership;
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
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * A sweep and a status request hold the barrier's lock, and every waiting rank asks for the status.
 * Their work must be linear in the gradients that wait. It is measured by the bytes that they
 * allocate, which don't depend on the machine's load.
 */
class ManyRanksTest {
  private static final int RANKS = 64;
  private static final int BLOCKS = 32;
  private static final int BLOCK = 256;
  private static final long MOST_BYTES = 256L * RANKS * BLOCKS;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(
          1,
          DType.F32,
          Codec.F32,
          BLOCKS * BLOCK,
          BLOCK,
          UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0))));
  private static final ClientPushes PUSHES =
      new ClientPushes(
          ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(RANKS).build(),
          TENSOR,
          new StepNeeds(true, false));

  private SimulatedShard shard;
  private BspBarrier barrier;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    GradientBuffer buffer = new GradientBuffer(1 << 24, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
    for (int rank = 0; rank < RANKS; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(rank + 1).build());
      shard.command(EntryFormat.claim(1, rank, rank + 1, true, 0));
    }
  }

  @AfterEach
  void stop() {
    shard.failOver(0);
    barrier.drop(new Leadership(false, null, 2, "follower"), SimulatedShard.lost());
    shard.close();
  }

  private CompletableFuture<PushAck> push(int rank) {
    List<Part> parts =
        IntStream.range(0, BLOCKS)
            .mapToObj(i -> new Part(1, i, Codec.F32, 4 * BLOCK, new int[0]))
            .toList();
    RefCountedMemory memory = RefCountedMemory.allocate(0, 4L * BLOCK * BLOCKS);
    memory.content().fill((byte) 0);
    BlockPush push =
        new BlockPush(List.of(new Tag(rank + 1, 1, 1)), Operation.GRADIENT, parts, memory);
    try {
      return barrier.contribute(PUSHES.of(push, 1, new Message(rank, 0, 1, 0)), shard.term);
    } finally {
      push.release();
    }
  }

  private static long allocatedBy(Runnable work) {
    ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    work.run(); // loads its classes
    long before = threads.getCurrentThreadAllocatedBytes();
    work.run();
    return threads.getCurrentThreadAllocatedBytes() - before;
  }

  @Test
  void aStatusLooksAtEachBlockOnce() {
    assertThat(IntStream.range(0, RANKS / 2).mapToObj(this::push))
        .noneMatch(CompletableFuture::isDone);
    assertThat(barrier.waits(1))
        .singleElement()
        .satisfies(
            wait -> {
              assertThat(wait.getWaitingList()).isEqualTo(ranks(0, RANKS / 2));
              assertThat(wait.getMissingList()).isEqualTo(ranks(RANKS / 2, RANKS));
            });
    assertThat(allocatedBy(() -> barrier.waits(1))).isLessThan(MOST_BYTES);
  }

  @Test
  void aSweepLooksAtEachBlockOnceWhileRanksAddTheirNorms() {
    assertThat(IntStream.range(0, RANKS).mapToObj(this::push).toList())
        .allMatch(answer -> answer.resultNow().norms() != null);
    assertThat(allocatedBy(barrier::sweep)).isLessThan(MOST_BYTES);
  }

  private static List<Integer> ranks(int from, int to) {
    return IntStream.range(from, to).boxed().toList();
  }

  @Test
  void aStatusNamesNoThousandsOfRanksForEachMessage() {
    int most = 4096;
    ClientPushes ofMany =
        new ClientPushes(
            ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(most).build(),
            TENSOR,
            new StepNeeds(false, false));
    for (int part = 0; part < BLOCKS; part++) {
      RefCountedMemory memory = RefCountedMemory.allocate(0, 4L * BLOCK);
      memory.content().fill((byte) 0);
      BlockPush push =
          new BlockPush(
              List.of(new Tag(1, part + 1, 1)),
              Operation.GRADIENT,
              List.of(new Part(1, part, Codec.F32, 4 * BLOCK, new int[0])),
              memory);
      var _ = barrier.contribute(ofMany.of(push, 1, new Message(0, part, BLOCKS, 0)), shard.term);
      push.release();
    }
    List<StepWait> waits = barrier.waits(1);
    assertThat(waits).hasSize(BLOCKS).allMatch(wait -> wait.getMissingList().contains(1));
    assertThat(waits.getFirst().getMissingList()).isEqualTo(ranks(1, most));
    assertThat(waits.stream().mapToInt(StepWait::getMissingCount).sum()).isLessThan(4 * most);
    assertThat(allocatedBy(() -> barrier.waits(1))).isLessThan(2 << 20);
  }
}
