package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** How a push is cut into messages. */
class BlockMessageTest {
  /** Servers refuse a message whose blocks take more than 96 MiB with their optimizer state. */
  @Test
  void columnOfALargeTensorIsCutByTheBlocksThatItTouches() {
    Model.Builder described = Model.newBuilder().setId(1);
    described
        .getSpecBuilder()
        .addParametersBuilder()
        .setId(1)
        .setName("w")
        .setDtype(DType.F32)
        .addDims(100)
        .addDims(1 << 18)
        .setBlockElements(1 << 18);
    ModelHandle model = new ModelHandle(described.build());
    Parameter w = model.parameter("w");
    List<MemorySegment> one = List.of(MemorySegment.ofArray(new float[] {1}));
    List<BlockPart> column =
        IntStream.range(0, w.blocks())
            .mapToObj(block -> new BlockPart(w, block, Codec.F32, List.of(0, 1), one, 0))
            .toList();
    List<BlockMessage> messages =
        BlockMessage.of(
            model,
            Operation.ADD,
            PushMessage.Step.NONE,
            null,
            column,
            1,
            List.of(),
            new CallerMemory());
    assertThat(messages).extracting(BlockMessage::contents).hasSize(25).containsOnly(4);
  }
}
