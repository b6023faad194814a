package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Test;

class GradientBufferTest implements GradientBuffer.Holder {
  private static final int BYTES = 1024;
  private static final ClientPushes PUSHES =
      new ClientPushes(
          ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(1).build(),
          new ParameterRecord(
              1,
              DType.F32,
              Codec.F32,
              3 * BYTES / 4,
              BYTES / 4,
              UpdateRule.of(Optimizer.of("sgd", Map.of()))),
          new StepNeeds(true, false));

  private final GradientBuffer buffer = new GradientBuffer(BYTES, () -> 0);
  private final List<ClientPush> sent = new ArrayList<>();

  @Override
  public @Nullable ClientPush giveBack(RefCountedMemory payload, boolean answered) {
    return sent.stream().filter(one -> payload.equals(one.push().memory())).findAny().orElse(null);
  }

  @Override
  public @Nullable BlockKey awaited(RefCountedMemory payload) {
    return null;
  }

  @Override
  public boolean isAnswered(RefCountedMemory payload) {
    return false;
  }

  private ClientPush send(int block) {
    RefCountedMemory memory = RefCountedMemory.allocate(0, BYTES);
    memory.content().fill((byte) 0);
    List<Part> parts = List.of(new Part(1, block, Codec.F32, BYTES, new int[0]));
    Tag tag = new Tag(1, 1 + block, 1);
    BlockPush push = new BlockPush(List.of(tag), Operation.GRADIENT, parts, memory);
    sent.add(PUSHES.of(push, 1, new Message(0, block, 3, block), null, false));
    var _ = buffer.take(sent.getLast(), this);
    return sent.getLast();
  }

  @Test
  void nothingWaitsBehindAPushThatWasDroppedJustBeforeItsAnswer() {
    ClientPush measured = send(1);
    ClientPush first = send(0);
    ClientPush last = send(2);
    measured.done().complete(new PushAck(0, 1, false));

    buffer.release(first);

    assertThat(last.done()).isCompletedExceptionally();
    assertThat(buffer.deferred(0).values()).hasSize(1);
  }
}
