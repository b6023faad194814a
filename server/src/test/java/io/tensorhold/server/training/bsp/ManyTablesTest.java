package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import com.sun.management.ThreadMXBean;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.RowRange;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.StepGrid;
import io.tensorhold.wire.StepNeeds;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Each rank sends a message for each table, also without rows, and the last rank is late. */
class ManyTablesTest {
  private static final int RANKS = 64;
  private static final int TABLES = 64;
  private static final int SLICES = StepGrid.of(RANKS).allSlices();
  private static final CachedModel MODEL =
      new CachedModel(
          Model.newBuilder()
              .setId(1)
              .setSpec(
                  ModelSpec.newBuilder()
                      .setConsistency(Consistency.BSP)
                      .setWorkers(RANKS)
                      .addParameters(ParameterSpec.newBuilder().setId(1)))
              .build(),
          Map.of(),
          new StepNeeds(false, false),
          ModelHyper.NONE);

  /** With the part of the default heap that one of eight shards has. */
  private final GradientBuffer buffer = new GradientBuffer(1 << 20, 320L << 20 >> 3, () -> 0);

  private SimulatedShard shard;
  private BspBarrier barrier;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    barrier = new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> 0, () -> false);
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

  private static ClientPush empty(int rank, int table) {
    ParameterRecord record =
        new ParameterRecord(
            table,
            DType.F32,
            Codec.F32,
            0,
            256,
            UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0))),
            new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));
    List<RowRange> ranges =
        IntStream.range(0, SLICES)
            .mapToObj(slice -> RowShards.of(table, 0, 1).range(0, slice, 1, SLICES))
            .toList();
    RefCountedMemory memory = RefCountedMemory.allocate(0, 0);
    List<Tag> tags = List.of(new Tag(rank + 1, table, 1));
    RowPush rows =
        new RowPush(
            tags, Operation.GRADIENT, table, Codec.F32, new long[0], memory.content(), memory);
    Message message = new Message(rank, table - 1, TABLES, 0);
    ClientPush.RowPieces all = new ClientPush.RowPieces(0, ranges);
    ClientPush.Step step =
        new ClientPush.Step(
            1, 0, false, 0, 1, table, message, 0, all, null, 0, false, false, ModelHyper.NONE);
    return new ClientPush(MODEL, 0, rows, Set.of(record), step, 0, 0, new CompletableFuture<>());
  }

  /** Returns the bytes that the barrier allocates for each message. */
  private long send(int rank) {
    List<ClientPush> pushes =
        IntStream.rangeClosed(1, TABLES).mapToObj(table -> empty(rank, table)).toList();
    ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    long before = threads.getCurrentThreadAllocatedBytes();
    for (ClientPush push : pushes) {
      var _ = barrier.contribute(push, shard.term);
      push.push().release();
    }
    long bytes = threads.getCurrentThreadAllocatedBytes() - before;
    assertThat(pushes).noneMatch(push -> push.done().isDone());
    return bytes / TABLES;
  }

  @Test
  void allMessagesWaitInADefaultHeap() {
    long[] allocated = IntStream.range(0, RANKS - 1).mapToLong(this::send).toArray();

    assertThat(buffer.deferred(0)).isEmpty();
    assertThat(allocated[RANKS - 2]).as("beside all others").isLessThan(2 * allocated[1]);
  }
}
