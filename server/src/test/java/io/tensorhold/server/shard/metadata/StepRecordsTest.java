package io.tensorhold.server.shard.metadata;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.function.LongFunction;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

/** What a shard keeps of the last steps of many ranks that do not step together. */
class StepRecordsTest {
  private static final long MODEL = 1;

  private final StepTable table = new StepTable();

  /** Applies a message without gradients of the tensors from one id up to another. */
  private void send(int rank, long step, int part, int parts, long from, long to) {
    List<BlockKey> blocks = LongStream.range(from, to).mapToObj(id -> new BlockKey(id, 0)).toList();
    List<StepPart.Message> message = List.of(new StepPart.Message(rank, part, parts, 0));
    table.applied(
        new StepPart(MODEL, step, false, List.of(), message, blocks, null, null, false),
        new BlockPush(
            List.of(new Tag(rank + 1, 1, 1)),
            Push.Operation.GRADIENT,
            List.of(),
            MemorySegment.NULL));
  }

  /** Ranks that cut a step differently have such means. */
  @Test
  void aMeanThatEndsNoMessageIsRefusedBehindALaterStep() {
    Push mean = new BlockPush(List.of(), Push.Operation.GRADIENT, List.of(), MemorySegment.NULL);
    LongFunction<StepPart> of =
        step ->
            new StepPart(
                MODEL,
                step,
                true,
                List.of(),
                List.of(),
                List.of(new BlockKey(1, 0)),
                null,
                null,
                false);
    table.applied(of.apply(2), mean);

    assertThat(table.rejection(of.apply(1), mean)).isEqualTo(Outcome.CLOSED);
    assertThat(table.rejection(of.apply(2), mean)).isNull();
  }

  @Test
  void aRanksNextStepLeavesTheRecordsOfOthersAlone() {
    send(0, 1, 0, 1, 1, 4);
    send(1, 1, 0, 1, 1, 4);
    int bytes = table.toBytes(MODEL).length;
    send(1, 2, 0, 2, 4, 7);
    assertThat(table.toBytes(MODEL)).hasSize(bytes).isEqualTo(table.copy(MODEL).toBytes());
  }

  @Test
  void aCheckpointKeepsOnlyTheContentOfUnfinishedStepsIfAllIsTooLarge() {
    for (int rank = 0; rank < 64; rank++) {
      send(rank, 1, 0, rank == 63 ? 2 : 1, 1, 6001);
    }
    assertThat(table.toBytes(MODEL)).hasSizeGreaterThan(Limits.ENTRY_BYTES);
    byte[] checkpointed = table.checkpointed(MODEL);
    assertThat(checkpointed).hasSizeBetween(6000 * 20, 7000 * 20);
    assertThat(ModelSteps.of(checkpointed).ranks()).isEqualTo(table.get(MODEL).ranks());
  }
}
