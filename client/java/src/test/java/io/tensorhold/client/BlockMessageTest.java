package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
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

  /**
   * Blocks of each message with which a tensor of 64 blocks of 512 KiB is assigned to one shard.
   */
  private static List<Integer> cut(ModelState state, boolean trained) {
    Model.Builder described = Model.newBuilder().setId(1).setState(state);
    ParameterSpec.Builder spec = described.getSpecBuilder().addParametersBuilder().setId(1);
    spec.setName("w").setDtype(DType.BF16).addDims(64 << 18).setBlockElements(1 << 18);
    if (trained) {
      spec.getOptimizerBuilder().setKind("adam");
    }
    ModelHandle model = new ModelHandle(described.build());
    MemorySegment values = MemorySegment.ofArray(new byte[32 << 20]);
    List<BlockPart> blocks = BlockPart.ofTensor(model.parameter("w"), Codec.BF16, values);
    return BlockMessage.of(
            model,
            Operation.ASSIGN,
            PushMessage.Step.NONE,
            null,
            blocks,
            1,
            List.of(),
            new CallerMemory())
        .stream()
        .map(BlockMessage::contents)
        .toList();
  }

  @Test
  void loadsFillMessagesAsFarAsServersAllow() {
    assertThat(cut(ModelState.LOADING, false)).as("4 MiB").containsOnly(8);
    assertThat(cut(ModelState.LOADING, true)).as("4 MiB as f32").containsOnly(4);
    assertThat(cut(ModelState.READY, false)).as("1 MiB").containsOnly(2);
  }
}
