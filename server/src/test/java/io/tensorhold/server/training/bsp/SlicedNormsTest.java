package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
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
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.worker.Roster;
import io.tensorhold.wire.RowRange;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.StepNeeds;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * The norms that rank 0 is told of its one message of rows, while rank 1, which sends a message for
 * each slice, comes or goes. Slice i, from 1, has one row of one element, whose gradient is i times
 * that of the push: 2 for rank 0.
 */
class SlicedNormsTest {
  private static final int SLICES = 8;

  /** 1² + … + 8². */
  private static final int SQUARES = 204;

  private static final ModelSpec SPEC =
      ModelSpec.newBuilder()
          .setName("m")
          .setConsistency(Consistency.BSP)
          .setWorkers(2)
          .setOnStraggler(StragglerPolicy.PROCEED)
          .addParameters(ParameterSpec.newBuilder().setId(1))
          .build();
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          1,
          DType.F32,
          Codec.F32,
          0,
          256,
          UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0))),
          new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));
  private static final CachedModel MODEL =
      new CachedModel(
          Model.newBuilder().setId(1).setSpec(SPEC).build(),
          Map.of(1L, TABLE),
          new StepNeeds(true, false),
          ModelHyper.NONE);

  private SimulatedShard shard;
  private BspBarrier barrier;
  private long sessions;
  private long seq;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    GradientBuffer buffer = new GradientBuffer(1 << 20, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
    join(0);
  }

  @AfterEach
  void stop() {
    shard.failOver(0);
    barrier.drop(new Leadership(false, null, 2, "follower"), SimulatedShard.lost());
    shard.close();
  }

  private void join(int rank) {
    shard.gone.remove(rank);
    shard.live.put(rank, WorkerSession.newBuilder().setSession(++sessions).build());
    shard.command(EntryFormat.claim(1, rank, sessions, true, 0));
    barrier.sweep();
  }

  private CompletableFuture<PushAck> pushAll(@Nullable ScaleFactors factors) {
    return push(0, 0, SLICES, 2, factors);
  }

  private void pushSlices(int from, int to, float gradient) {
    for (int slice = from; slice < to; slice++) {
      var _ = push(1, slice, 1, gradient, null);
    }
  }

  private CompletableFuture<PushAck> push(
      int rank, int first, int count, float gradient, @Nullable ScaleFactors factors) {
    List<RowRange> ranges =
        IntStream.range(first, first + count)
            .mapToObj(slice -> RowShards.of(1, 0, 1).range(0, slice, 1, SLICES))
            .toList();
    long[] keys = ranges.stream().mapToLong(SlicedNormsTest::keyIn).sorted().toArray();
    RefCountedMemory memory = RefCountedMemory.allocate(0, 4L * count);
    for (int i = 0; i < count; i++) {
      int row = Arrays.binarySearch(keys, keyIn(ranges.get(i)));
      memory.content().set(ValueLayout.JAVA_FLOAT_UNALIGNED, 4L * row, gradient * (first + i + 1));
    }
    Tag tag = new Tag(Objects.requireNonNull(shard.live.get(rank)).getSession(), ++seq, 1);
    RowPush rows =
        new RowPush(List.of(tag), Operation.GRADIENT, 1, Codec.F32, keys, memory.content(), memory);
    Message message = new Message(rank, first, SLICES / count, Float.hashCode(gradient));
    ClientPush.RowPieces pieces = new ClientPush.RowPieces(first, ranges);
    ClientPush.Step step =
        new ClientPush.Step(
            1,
            0,
            false,
            0,
            1,
            0,
            message,
            message.crc(),
            pieces,
            factors,
            0,
            false,
            false,
            ModelHyper.NONE);
    try {
      return barrier.contribute(
          new ClientPush(MODEL, 0, rows, Set.of(TABLE), step, 0, 0, new CompletableFuture<>()),
          shard.term);
    } finally {
      rows.release();
    }
  }

  private static long keyIn(RowRange range) {
    return LongStream.range(0, 1000).filter(range::contains).findFirst().orElseThrow();
  }

  private static double squares(CompletableFuture<PushAck> answer) {
    PushAck.Norms norms = Objects.requireNonNull(answer.resultNow().norms());
    return SquaredNorms.ofRows(new TreeMap<>(norms.rows()));
  }

  /** Rank 0 was measured alone, and brings its factors when rank 1 has joined. */
  private CompletableFuture<PushAck> factorsAfterAJoin() {
    shard.gone.add(1);
    assertThat(squares(pushAll(null))).isEqualTo(SQUARES * 4);
    join(1);
    return pushAll(ScaleFactors.scale(0.5f));
  }

  @Test
  void normsHaveAllSlicesOfARankThatHasJoined() {
    CompletableFuture<PushAck> again = factorsAfterAJoin();
    pushSlices(0, SLICES, 4);
    assertThat(squares(again)).isEqualTo(SQUARES * 9);
  }

  @Test
  void normsHaveEachSliceOnceIfThatRankIsLateWithTheRest() {
    CompletableFuture<PushAck> again = factorsAfterAJoin();
    pushSlices(0, 1, 4);
    shard.nanos += Roster.patience(SPEC);
    barrier.sweep();
    assertThat(squares(again)).isEqualTo(9 + (SQUARES - 1) * 4);
  }

  @Test
  void aRankThatKeepsSendingIsNotLate() {
    join(1);
    CompletableFuture<PushAck> first = pushAll(null);
    for (int slice = 0; slice < SLICES; slice++) {
      shard.nanos += Roster.patience(SPEC) / 2;
      barrier.sweep();
      pushSlices(slice, slice + 1, 4);
    }
    assertThat(squares(first)).isEqualTo(SQUARES * 9);
  }

  @Test
  void aRankIsNotLateWhileAllPushesHaveTheirNorms() {
    shard.gone.add(1);
    assertThat(squares(pushAll(null))).isEqualTo(SQUARES * 4);
    join(1);
    shard.nanos += Roster.patience(SPEC);
    barrier.sweep();
    CompletableFuture<PushAck> again = pushAll(ScaleFactors.scale(0.5f));
    barrier.sweep();
    pushSlices(0, SLICES, 4);
    assertThat(squares(again)).isEqualTo(SQUARES * 9);
  }

  @Test
  void normsHaveNoSliceOfARanksFormerWorker() {
    join(1);
    pushSlices(0, SLICES, 2);
    assertThat(squares(pushAll(null))).isEqualTo(SQUARES * 4);
    join(1);
    CompletableFuture<PushAck> again = pushAll(ScaleFactors.scale(0.5f));
    pushSlices(0, 1, 4);
    barrier.sweep();
    pushSlices(1, SLICES, 4);
    assertThat(squares(again)).isEqualTo(SQUARES * 9);
  }

  @Test
  void theSameGradientOfANewWorkerIsNotToldTheNormsOfAWithdrawnOne() {
    join(1);
    pushSlices(0, SLICES, 2);
    assertThat(squares(pushAll(null))).isEqualTo(SQUARES * 4);
    join(0);
    join(1);
    CompletableFuture<PushAck> again = pushAll(null);
    pushSlices(0, SLICES, 4);
    assertThat(squares(again)).isEqualTo(SQUARES * 9);
  }

  @Test
  void normsHaveEachSliceOnceIfALateRankHasSentOneInTheMiddle() {
    join(1);
    pushSlices(3, 4, 4);
    CompletableFuture<PushAck> first = pushAll(null);
    shard.nanos += Roster.patience(SPEC);
    barrier.sweep();
    assertThat(squares(first)).isEqualTo(16 * 9 + (SQUARES - 16) * 4);
  }
}
