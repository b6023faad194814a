package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.offset;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Contribution;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RoundRule;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Rounds as a shard applies them from its log. */
class RoundsTest {
  private static final int ELEMENTS = 200;
  private static final UpdateRule OUTER =
      UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 0.7, "momentum", 0.9, "nesterov", 1.0)));
  private static final ParameterRecord PLAIN =
      new ParameterRecord(1, DType.F32, Codec.F32, ELEMENTS, 256, OUTER);

  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private final Random random = new Random(1);
  private final List<byte[]> log = new ArrayList<>();
  private ShardStore store;
  private ShardState state;

  @BeforeEach
  void start() {
    store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
    state = new ShardState(0, store, () -> 64 << 20, Kernels.best());
  }

  @AfterEach
  void stop() {
    state.close();
    store.close();
    rocks.close();
  }

  private Outcome log(byte[] entry) {
    log.add(entry);
    return Outcome.of(state.apply(1, log.size(), List.of(ByteBuffer.wrap(entry)))[0]);
  }

  private BlockPush gradient(long anchor) {
    float[] values = new float[ELEMENTS];
    for (int i = 0; i < ELEMENTS; i++) {
      values[i] = (float) random.nextGaussian();
    }
    Part part = new Part(1, 0, Codec.F32, 4 * ELEMENTS, new int[0]).at(anchor);
    return new BlockPush(
        List.of(), Operation.GRADIENT, List.of(part), MemorySegment.ofArray(values));
  }

  private Outcome contribute(long anchor, int rank, double weight) {
    return log(EntryFormat.push(gradient(anchor).with(new Contribution(rank, weight))));
  }

  private Outcome close(long round) {
    List<Part> parts = List.of(Part.absent(1, 0).at(round));
    return log(
        EntryFormat.push(
            new BlockPush(List.of(), Operation.CLOSE_ROUND, parts, MemorySegment.NULL)));
  }

  private MemorySegment block() {
    BlockBuffer block = state.read(state.parameter(1), 0);
    try {
      return MemorySegment.ofArray(block.memory().toArray(ValueLayout.JAVA_BYTE));
    } finally {
      block.release();
    }
  }

  @Test
  void closingARoundTwiceOrAnEmptyOneMakesNoStep() {
    log(EntryFormat.register(PLAIN.withRounds(new RoundRule(false, false))));
    close(0);
    assertThat(BlockLayout.step(block())).isZero();
    contribute(0, 0, 1);
    close(0);
    contribute(1, 1, 1);
    MemorySegment before = block();

    close(0);

    assertThat(BlockLayout.step(before)).isOne();
    assertThat(BlockLayout.same(before, block())).isTrue();
  }

  @Test
  void replayFromAFlushInTheMiddleOfARoundGivesTheSameBitsWithOtherKernels() {
    log(EntryFormat.register(PLAIN.withRounds(new RoundRule(false, true))));
    for (int round = 0; round < 4; round++) {
      contribute(round, 0, 1e30);
      if (round == 1) {
        ShardFlush flush = state.beginFlush();
        flush.run();
        state.endFlush(flush, true);
      }
      contribute(0, Limits.WORKERS - 1, 3e30);
      close(round);
    }
    contribute(4, 7, 0.5);
    long checksum = state.checksum();
    assertThat(BlockLayout.step(block())).isEqualTo(4);
    state.close();

    state = new ShardState(0, store, () -> 64 << 20, Kernels.scalar());
    for (int i = 0; i < log.size(); i++) {
      var _ = state.apply(1, i + 1, List.of(ByteBuffer.wrap(log.get(i))));
    }

    assertThat(state.checksum()).isEqualTo(checksum);
  }

  @Test
  void directionsThatCancelMakeNoStepOfTheirRoundingError() {
    ParameterRecord scalar = new ParameterRecord(1, DType.F32, Codec.F32, 1, 256, OUTER);
    log(EntryFormat.register(scalar.withRounds(new RoundRule(false, true))));
    float[] byRank = {41, -1}; // 41 * (1f / 41) is below 1
    for (int rank = 0; rank < byRank.length; rank++) {
      List<Part> parts = List.of(new Part(1, 0, Codec.F32, 4, new int[0]));
      MemorySegment value = MemorySegment.ofArray(new float[] {byRank[rank]});
      BlockPush push = new BlockPush(List.of(), Operation.GRADIENT, parts, value);
      log(EntryFormat.push(push.with(new Contribution(rank, 1))));
    }

    close(0);

    assertThat(BlockLayout.step(block())).isOne();
    assertThat(BlockLayout.weights(block()).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0)).isZero();
  }

  @ParameterizedTest
  @ValueSource(floats = {1, 1e30f, 2e38f, -3e38f})
  void directionOfOneGradientIsThatGradient(float value) {
    UpdateRule sgd = UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)));
    ParameterRecord record = new ParameterRecord(1, DType.F32, Codec.F32, 256, 256, sgd);
    log(EntryFormat.register(record.withRounds(new RoundRule(false, true))));
    float[] values = new float[256];
    Arrays.fill(values, value);
    List<Part> parts = List.of(new Part(1, 0, Codec.F32, 4 * values.length, new int[0]));
    BlockPush push =
        new BlockPush(List.of(), Operation.GRADIENT, parts, MemorySegment.ofArray(values));
    log(EntryFormat.push(push.with(new Contribution(0, 1))));

    close(0);

    assertThat(BlockLayout.weights(block()).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0) / value)
        .isCloseTo(-1, offset(1e-6f));
  }

  @Test
  void parameterWithoutRoundsTakesNoContribution() {
    log(EntryFormat.register(PLAIN));
    assertThat(contribute(0, 0, 1)).isEqualTo(Outcome.INVALID);
    assertThat(close(0)).isEqualTo(Outcome.INVALID);
  }

  @Test
  void parameterWithRoundsTakesOnlyContributionsOfARankAndAWeight() {
    log(EntryFormat.register(PLAIN.withRounds(new RoundRule(false, false))));
    assertThat(log(EntryFormat.push(gradient(0)))).isEqualTo(Outcome.INVALID);
    assertThat(contribute(0, 4096, 1)).isEqualTo(Outcome.INVALID);
    assertThat(contribute(0, 0, 0)).isEqualTo(Outcome.INVALID);
    assertThat(contribute(0, 0, Double.NaN)).isEqualTo(Outcome.INVALID);
    assertThat(contribute(0, 0, 1)).isEqualTo(Outcome.APPLIED);
  }
}
