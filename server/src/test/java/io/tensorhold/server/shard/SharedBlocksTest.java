package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.DelayCompensation;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.ParameterKind;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Blocks that a model shares with its versions and forks. */
class SharedBlocksTest {
  private static final int ELEMENTS = 65_536;
  private static final long VERSION = 1;

  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private ReplayedShard shard;
  private long index;

  @BeforeEach
  void open(@TempDir Path folder) {
    shard = new ReplayedShard(folder, 64 << 20, rocks);
  }

  @AfterEach
  void close() {
    shard.close();
    rocks.close();
  }

  private void apply(byte[] entry) {
    shard.state.apply(1, ++index, List.of(ByteBuffer.wrap(entry)));
  }

  private ParameterRecord register(long id, Codec codec, int delaySteps, ForkParent... parents) {
    UpdateRule rule = UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0, "momentum", 0.5)));
    rule = delaySteps == 0 ? rule : rule.with(new DelayCompensation(0.1, delaySteps));
    ParameterRecord tensor =
        new ParameterRecord(
            id,
            DType.F32,
            codec,
            ELEMENTS,
            ELEMENTS,
            rule,
            ParameterKind.Tensor.DENSE,
            List.of(parents));
    apply(EntryFormat.register(tensor));
    return tensor;
  }

  private void pushOnes(ParameterRecord tensor, Operation operation) {
    float[] ones = new float[ELEMENTS];
    Arrays.fill(ones, 1);
    long computedAt = tensor.pastWeights() > 0 ? 0 : Part.NOT_SAID;
    List<Part> parts =
        List.of(new Part(tensor.id(), 0, Codec.F32, 4 * ELEMENTS, new int[0]).at(computedAt));
    List<Tag> tags = List.of(new Tag(1, index, 0));
    apply(EntryFormat.push(new BlockPush(tags, operation, parts, MemorySegment.ofArray(ones))));
  }

  private void seal(ParameterRecord tensor) {
    apply(EntryFormat.version(VersionChange.seal(VERSION, tensor.id(), tensor.id())));
  }

  @Test
  void forkMayCompensateForAnotherNumberOfSteps() {
    ParameterRecord base = register(7, Codec.F32, 1);
    pushOnes(base, Operation.GRADIENT);
    seal(base);
    for (int steps : List.of(0, 2, 8)) {
      ParameterRecord fork =
          register(10 + steps, Codec.F32, steps, new ForkParent(base.id(), VERSION, false));
      pushOnes(fork, Operation.GRADIENT);
      shard.flush();
      shard.reopen();
      BlockBuffer block = shard.state.read(fork, 0);
      assertThat(BlockLayout.step(block.memory())).isEqualTo(2);
      assertThat(BlockLayout.weights(block.memory()).toArray(ValueLayout.JAVA_FLOAT_UNALIGNED))
          .startsWith(-2.5f)
          .endsWith(-2.5f);
      block.release();
    }
  }

  /** Each replica flushes at other times, and a flush writes checksums without the shard's lock. */
  @Test
  void assigningTheSameIsNoChangeWhileTheChecksumIsWritten() throws InterruptedException {
    ParameterRecord tensor = register(7, Codec.BF16, 0);
    pushOnes(tensor, Operation.ASSIGN);
    seal(tensor);
    BlockBuffer block = shard.state.read(tensor, 0);
    AtomicBoolean done = new AtomicBoolean();
    Thread flusher =
        Thread.ofPlatform()
            .start(
                () -> {
                  for (int checksum = 0; !done.get(); checksum++) {
                    block.memory().set(ValueLayout.JAVA_INT_UNALIGNED, 32, checksum);
                  }
                });
    try {
      for (int i = 0; i < 20; i++) {
        pushOnes(tensor, Operation.ASSIGN);
      }
    } finally {
      done.set(true);
      flusher.join();
      block.release();
    }
    assertThat(shard.state.unchanged(tensor, 0, VERSION, 0)).isTrue();
  }
}
