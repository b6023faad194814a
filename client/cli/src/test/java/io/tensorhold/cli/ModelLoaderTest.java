package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** How loads reach the shards, and loads that fail. */
@ExtendWith(SharedServer.class)
class ModelLoaderTest {
  private static final long BYTES = 256 << 20;

  private final TensorholdClient client = SharedServer.client();

  /** A checkpoint of one large tensor, whose bytes are made when they are read. */
  private record Generated(Consumer<ByteBuffer> filler) implements Checkpoint {
    @Override
    public String format() {
      return "safetensors";
    }

    @Override
    public List<TensorEntry> tensors() {
      return List.of(new TensorEntry("w", DType.F32, Shape.of(BYTES / Float.BYTES), BYTES));
    }

    @Override
    public Map<String, String> metadata() {
      return Map.of();
    }

    @Override
    public void read(TensorEntry tensor, long byteOffset, ByteBuffer dst) {
      filler.accept(dst);
    }

    @Override
    public void close() {}
  }

  private void load(String name, Consumer<ByteBuffer> filler) throws Exception {
    Checkpoint checkpoint = new Generated(filler);
    ModelHandle model =
        client.recreateLoading(ModelLoader.spec(name, checkpoint, List.of(), null, null).build());
    var _ =
        ModelWriter.fill(
            client, model, () -> new ModelLoader(client, _ -> {}).load(checkpoint, model));
  }

  @Test
  void refusedBlockEndsTheLoadBeforeTheRestIsRead() {
    AtomicLong read = new AtomicLong();
    Consumer<ByteBuffer> nans =
        block -> {
          read.addAndGet(block.remaining());
          MemorySegment.ofBuffer(block).fill((byte) 0xff);
        };
    assertThatThrownBy(() -> load("refused", nans))
        .isInstanceOf(TensorholdException.class)
        .hasMessageContaining("NaN");
    assertThat(read.get()).isLessThan(BYTES / 4);
  }

  @Test
  void loadThatRunsOutOfMemoryLeavesNoModel() {
    Consumer<ByteBuffer> failing =
        _ -> {
          throw new OutOfMemoryError("simulated");
        };
    assertThatThrownBy(() -> load("starved", failing)).hasMessage("simulated");
    assertThat(client.list("starved", true))
        .extracting(ListModelsResponse.Entry::getName)
        .isEmpty();
  }

  /** Each message costs the shards more than a MiB of its bytes. */
  @Test
  void blocksOfAShardTravelTogetherAndArriveInTheirPlaces() throws Exception {
    AtomicInteger blocks = new AtomicInteger();
    Checkpoint checkpoint =
        new Generated(
            block ->
                block
                    .order(ByteOrder.LITTLE_ENDIAN)
                    .putFloat(block.position(), blocks.incrementAndGet()));
    ModelHandle model =
        client.recreateLoading(
            ModelLoader.spec("whole", checkpoint, List.of(), null, null).build());
    Parameter w = model.parameter("w");
    int shards = client.map().getShardCount();

    ModelHandle loaded =
        ModelWriter.fill(
            client, model, () -> new ModelLoader(client, _ -> {}).load(checkpoint, model));

    Map<Integer, Float> first = new ConcurrentHashMap<>();
    Set<List<Long>> entries = ConcurrentHashMap.newKeySet();
    client.pullBlocks(
        loaded,
        List.of(TensorholdClient.range(loaded.parameter("w"), 0, w.blocks())),
        null,
        (header, payload) -> {
          first.put(header.getBlock(), payload.get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0));
          entries.add(List.of((long) w.shard(header.getBlock(), shards), header.getLogIndex()));
        });
    assertThat(first)
        .hasSize(w.blocks())
        .allSatisfy((at, value) -> assertThat(value).isEqualTo(at + 1f));
    assertThat(entries).hasSizeLessThanOrEqualTo(w.blocks() / 4 + shards);
  }

  /** Servers limit the elements of a message, and a few bits each make many. */
  @ParameterizedTest
  @EnumSource(names = {"GGML_Q2_K", "GGML_Q1_0", "U8"})
  void tensorOfFewBitsAnElementIsPushedWholeToALoadingModel(DType dtype) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("bits of " + dtype);
    spec.addParametersBuilder().setName("w").setDtypeValue(dtype.id()).addDims(160 << 18);
    ModelHandle model = client.recreateLoading(spec.build());
    Parameter w = model.parameter("w");
    byte[] values = new byte[Math.toIntExact(w.bytes(w.codec()))];
    Arrays.fill(values, (byte) 1);

    try (Session session = client.openSession("bits")) {
      session.push(w, Operation.ASSIGN, w.codec(), MemorySegment.ofArray(values)).join();
    }

    byte[] stored = new byte[values.length];
    client.pull(client.publish(model).parameter("w"), null, MemorySegment.ofArray(stored));
    assertThat(Arrays.mismatch(stored, values)).isEqualTo(-1);
  }

  /** On a slow link, more at once would miss their deadlines. */
  @Test
  void lastBatchesWaitForTheWindow() throws Exception {
    int shards = client.map().getShardCount();
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("window");
    spec.addParametersBuilder()
        .setName("w")
        .setDtypeValue(DType.F32.id())
        .setBlockElements(4096)
        .addDims(shards * (1L << 18));
    ModelHandle model = client.recreateLoading(spec.build());
    Parameter w = model.parameter("w");

    try (Session session = client.openSession("window");
        ModelWriter writer = new ModelWriter(session, model, shards, 1, 4 << 20, _ -> {})) {
      // The first batch is refused, so no other may leave.
      writer.write(
          w, (at, block) -> block.fill((byte) (w.shard(at, shards) == 0 ? -1 : 1)).byteSize());
      assertThatThrownBy(writer::finish).hasMessageContaining("NaN");
    }

    byte[] stored = new byte[shards << 20];
    client.pull(client.publish(model).parameter("w"), null, MemorySegment.ofArray(stored));
    assertThat(Arrays.mismatch(stored, new byte[stored.length])).isEqualTo(-1);
  }
}
