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
import io.tensorhold.wire.StepNeeds;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * While one of 64 ranks is late, the others send their whole step, and most of it is dropped. The
 * work for a push must not grow with their number.
 */
@org.junit.jupiter.api.Tag("long")
class LateRankTest {
  private static final int RANKS = 64;
  private static final int BLOCKS = 48;
  private static final int BYTES = 1024;
  private static final ClientPushes PUSHES =
      new ClientPushes(
          ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(RANKS).build(),
          new ParameterRecord(
              1,
              DType.F32,
              Codec.F32,
              BLOCKS * BYTES / 4,
              BYTES / 4,
              UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)))),
          new StepNeeds(false, false));

  /** As with the default buffer and blocks, it holds 256 of them. */
  private final GradientBuffer buffer = new GradientBuffer(256 * BYTES, () -> 0);

  private final Queue<Message> unsent = new ArrayDeque<>();

  @Test
  void stepIsMadeWithLittleWorkForEachPush(@TempDir Path folder) {
    try (SimulatedShard shard = new SimulatedShard(folder, (stepPart, push) -> {})) {
      BspBarrier barrier =
          new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> 0, () -> false);
      for (int rank = 0; rank < RANKS; rank++) {
        shard.live.put(rank, WorkerSession.newBuilder().setSession(rank + 1).build());
        shard.command(EntryFormat.claim(1, rank, rank + 1, true, 0));
        for (int block = 0; block < BLOCKS; block++) {
          unsent.add(new Message(rank, block, BLOCKS, block));
        }
      }
      ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
      long allocatedBefore = threads.getCurrentThreadAllocatedBytes();
      int sent = 0;
      for (; !unsent.isEmpty(); sent++) {
        send(barrier, unsent.remove());
        while (!shard.idle()) {
          shard.commit(true);
        }
        if (sent % 256 == 0) {
          barrier.sweep();
          buffer.sendAgain();
        }
      }
      assertThat(shard.closedStep(1)).isEqualTo(1);
      assertThat(sent).isLessThanOrEqualTo(2 * RANKS * BLOCKS);
      assertThat(buffer.taken()).isZero();
      assertThat((threads.getCurrentThreadAllocatedBytes() - allocatedBefore) / sent)
          .as("work for each push, in bytes that were allocated")
          .isLessThan(100_000);
    }
  }

  private void send(BspBarrier barrier, Message message) {
    RefCountedMemory memory = RefCountedMemory.allocate(0, BYTES);
    memory.content().fill((byte) 0);
    BlockPush push =
        new BlockPush(
            List.of(new Tag(message.rank() + 1, message.part() + 1, 1)),
            Operation.GRADIENT,
            List.of(new Part(1, message.part(), Codec.F32, BYTES, new int[0])),
            memory);
    var _ =
        barrier
            .contribute(PUSHES.of(push, 1, message), 1)
            .whenComplete(
                (_, askedFor) -> {
                  if (askedFor != null) {
                    unsent.add(message);
                  }
                });
    push.release();
  }
}
