package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.command.StepParts;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Test;

/** What a shard says of steps: whose they are, and which of their parts it has. */
class StepsTest {
  private static final long MODEL = 7;
  private final ShardMetadata metadata = new ShardMetadata();

  private static StepPart mark(long step, int part, int parts, int rank, int crc) {
    return StepParts.numbered(MODEL, step, part, parts, false, rank, crc);
  }

  private @Nullable Outcome push(long session, StepPart mark) {
    return push(session, mark, List.of());
  }

  /** Pushes blocks of the parameter 7; returns the rejection, or null. */
  private @Nullable Outcome push(long session, StepPart mark, List<Integer> blocks) {
    List<Tag> tags = List.of(new Tag(session, 1, 1));
    BlockPush push = blocks(tags, blocks);
    Outcome rejection = metadata.steps.rejection(mark, push);
    if (rejection == null) {
      metadata.steps.applied(mark, push);
    }
    return rejection;
  }

  private static BlockPush blocks(List<Tag> tags, List<Integer> blocks) {
    List<Part> parts =
        blocks.stream().map(block -> new Part(MODEL, block, Codec.F32, 4, new int[0])).toList();
    MemorySegment payload = MemorySegment.ofArray(new byte[4 * parts.size()]);
    return new BlockPush(tags, Operation.GRADIENT, parts, payload);
  }

  private List<Integer> remaining(StepPart mark, List<Integer> blocks) {
    BlockPush push = blocks(List.of(new Tag(1, 1, 1)), blocks);
    BlockPush rest = (BlockPush) metadata.steps.remaining(mark, push);
    assertThat(rest.payload().byteSize()).isEqualTo(4L * rest.parts().size());
    return rest.parts().stream().map(Part::block).toList();
  }

  /** The cluster was upgraded while the worker waited for its answer. */
  @Test
  void messageThatWasLoggedByItsNumberIsKnownAgain() {
    assertThat(push(5, mark(1, 0, 2, 0, 11), List.of(0))).isNull();
    assertThat(push(5, StepParts.alone(MODEL, 1, 0, 2, 0, 12), List.of(0)))
        .isEqualTo(Outcome.DUPLICATE);
    assertThat(push(5, StepParts.alone(MODEL, 1, 1, 2, 0, 13), List.of(1))).isNull();
  }

  @Test
  void restartedWorkerCutsItsStepAnewAndEachBlockCountsOnce() {
    assertThat(push(5, StepParts.alone(MODEL, 1, 0, 2, 0, 11), List.of(0, 1))).isNull();
    assertThat(claim(0, 9, 0)).isEqualTo(Outcome.APPLIED);
    StepPart first = StepParts.alone(MODEL, 1, 0, 3, 0, 12);
    assertThat(remaining(first, List.of(3, 1))).containsExactly(3);
    assertThat(push(9, first, List.of(3, 1))).isNull();
    assertThat(push(9, StepParts.alone(MODEL, 1, 2, 3, 0, 13), List.of(0))).isNull();
    assertThat(metadata.steps.get(MODEL).ranks().get(0).step()).isZero();

    ShardMetadata again = new ShardMetadata();
    again.read(metadata.toBytes());
    assertThat(again.toBytes()).isEqualTo(metadata.toBytes());
    StepPart last = StepParts.alone(MODEL, 1, 1, 3, 0, 14);
    assertThat(remaining(last, List.of(2))).containsExactly(2);
    assertThat(push(9, last, List.of(2))).isNull();
    assertThat(metadata.steps.get(MODEL).ranks().get(0).step()).isEqualTo(1);
    assertThat(push(9, last, List.of(2))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, StepParts.alone(MODEL, 1, 1, 3, 0, 15), List.of(2, 0)))
        .isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, StepParts.alone(MODEL, 1, 1, 3, 0, 15), List.of(2, 4)))
        .as("a block that the step lacks")
        .isEqualTo(Outcome.CONFLICT);
  }

  @Test
  void workerThatGivesUpAStepCompletesItWithOtherGradients() {
    assertThat(push(5, StepParts.alone(MODEL, 1, 0, 2, 0, 11), List.of(0, 1))).isNull();
    StepPart again = StepParts.alone(MODEL, 1, 0, 2, 0, 12);
    assertThat(remaining(again, List.of(0, 2))).containsExactly(2);
    assertThat(push(5, again, List.of(0, 2))).isNull();
    assertThat(metadata.steps.get(MODEL).ranks().get(0).step()).isZero();
    assertThat(push(5, StepParts.alone(MODEL, 1, 1, 2, 0, 13), List.of(1, 3))).isNull();
    assertThat(metadata.steps.get(MODEL).ranks().get(0).step()).isEqualTo(1);
  }

  @Test
  void stepThatItsWorkerHasGivenUpDoesNotHoldUpTheNext() {
    assertThat(push(5, StepParts.alone(MODEL, 1, 0, 2, 0, 11), List.of(0))).isNull();
    StepPart next = StepParts.alone(MODEL, 2, 0, 2, 0, 12);
    BlockPush early = blocks(List.of(new Tag(5, 3, 2)), List.of(0));
    assertThat(metadata.steps.rejection(next, early))
        .as("a push before it is under way")
        .isEqualTo(Outcome.UNFINISHED);
    assertThat(push(5, next, List.of(0))).isNull();
    assertThat(push(5, StepParts.alone(MODEL, 1, 1, 2, 0, 13), List.of(1)))
        .isEqualTo(Outcome.CLOSED);
    assertThat(push(5, StepParts.alone(MODEL, 2, 1, 2, 0, 14), List.of(1))).isNull();
    assertThat(metadata.steps.get(MODEL).ranks().get(0)).isEqualTo(new RankProgress(5, 2, 2));
  }

  @Test
  void shardWithNothingOfAStepCallsNoRankLateThatHasNothingForIt() {
    assertThat(metadata.apply(new Command.Claim(MODEL, 1, 9, true, 0))).isEqualTo(Outcome.APPLIED);
    assertThat(push(5, StepParts.together(MODEL, 1, 0))).isNull();
    assertThat(push(9, StepParts.together(MODEL, 1, 1))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, StepParts.together(MODEL, 1, 1), List.of(0))).isEqualTo(Outcome.CLOSED);
  }

  private Outcome claim(int rank, long session, long base) {
    return metadata.apply(new Command.Claim(MODEL, rank, session, false, base));
  }

  @Test
  void restartedWorkerCompletesTheStepOfItsPredecessor() {
    assertThat(push(5, mark(1, 0, 3, 0, 11))).isNull();
    assertThat(push(5, mark(1, 2, 3, 0, 13))).isNull();
    assertThat(claim(0, 9, 0)).isEqualTo(Outcome.APPLIED);
    assertThat(metadata.steps.get(MODEL).ranks().get(0)).isEqualTo(new RankProgress(9, 0, 0));
    assertThat(push(5, mark(1, 1, 3, 0, 12))).isEqualTo(Outcome.FENCED);
    assertThat(push(9, mark(2, 0, 3, 0, 1))).isEqualTo(Outcome.UNFINISHED);
    assertThat(push(9, mark(1, 1, 2, 0, 1))).isEqualTo(Outcome.UNFINISHED);
    assertThat(push(9, mark(1, 0, 3, 0, 99))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, mark(1, 1, 3, 0, 99))).isNull();
    assertThat(push(9, mark(1, 2, 3, 0, 99))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, mark(1, 1, 3, 0, 98))).isEqualTo(Outcome.CONFLICT);
    assertThat(metadata.steps.get(MODEL).ranks().get(0)).isEqualTo(new RankProgress(9, 1, 1));
    assertThat(push(9, mark(2, 0, 1, 0, 1))).isNull();
    assertThat(push(9, mark(1, 1, 3, 0, 99))).isEqualTo(Outcome.CLOSED);
  }

  @Test
  void newerSessionTakesOverARankWithItsFirstPush() {
    assertThat(push(5, mark(1, 0, 1, 0, 11))).isNull();
    assertThat(push(9, mark(1, 0, 1, 0, 12))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(9, mark(2, 0, 1, 0, 12))).isNull();
    assertThat(push(5, mark(3, 0, 1, 0, 11))).isEqualTo(Outcome.FENCED);
    assertThat(claim(0, 5, 0)).isEqualTo(Outcome.FENCED);
  }

  /** The step was whole before this rank's message: so earlier releases have it in their state. */
  @Test
  void laterRankOfAPushThatCompletesAStepBeginsAfterIt() {
    List<Message> ranks = List.of(new Message(0, 0, 1, 11), new Message(1, 0, 1, 12));
    StepPart both = new StepPart(MODEL, 1, true, List.of(), ranks, List.of(), null, null, true);
    metadata.steps.applied(both, blocks(List.of(new Tag(5, 1, 1), new Tag(6, 1, 1)), List.of()));

    StepPart otherwise = StepParts.numbered(MODEL, 1, 0, 2, true, 1, 13);
    assertThat(push(6, otherwise)).isEqualTo(Outcome.DUPLICATE);
  }

  @Test
  void rankThatRejoinsLaterSkipsItsIncompleteStep() {
    assertThat(push(5, mark(1, 0, 2, 0, 11))).isNull();
    assertThat(claim(0, 9, 40)).isEqualTo(Outcome.APPLIED);
    assertThat(metadata.steps.get(MODEL).ranks().get(0)).isEqualTo(new RankProgress(9, 1, 40));
    assertThat(push(9, mark(41, 0, 2, 0, 11))).isNull();
  }

  @Test
  void stepThatIsSentAgainWithMorePartsIsAConflict() {
    assertThat(push(5, mark(1, 0, 1, 0, 11))).isNull();
    assertThat(push(5, mark(1, 1, 3, 0, 12))).isEqualTo(Outcome.CONFLICT);
    assertThat(push(5, mark(1, 0, 3, 0, 11))).isEqualTo(Outcome.CONFLICT);
    assertThat(push(5, mark(1, 0, 1, 0, 11))).isEqualTo(Outcome.DUPLICATE);
    assertThat(push(5, mark(2, 0, 3, 0, 11))).isNull();
  }

  @Test
  void stepsOfADroppedModelAreRemovedForGood() {
    assertThat(push(5, mark(1, 0, 1, 0, 11))).isNull();
    metadata.dropped.add(MODEL, MODEL);
    metadata.steps.drop(MODEL, MODEL);
    assertThat(metadata.steps.get(MODEL).ranks()).isEmpty();
    assertThat(claim(0, 9, 0)).isEqualTo(Outcome.INVALID);
  }

  @Test
  void stateIsReadAsItWasWrittenAndFormatOneHasNoSteps() throws IOException {
    assertThat(push(5, mark(1, 0, 2, 3, -11))).isNull();
    assertThat(claim(4, 6, 12)).isEqualTo(Outcome.APPLIED);
    ShardMetadata again = new ShardMetadata();
    again.read(metadata.toBytes());
    assertThat(again.toBytes()).isEqualTo(metadata.toBytes());
    assertThat(again.steps.get(MODEL).ranks()).isEqualTo(metadata.steps.get(MODEL).ranks());

    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try (DataOutputStream out = new DataOutputStream(bytes)) {
      out.writeByte(1);
      out.writeLong(3);
      out.writeLong(44);
      out.writeLong(5);
      out.writeInt(0);
      out.writeLong(0);
      out.writeInt(0);
    }
    ShardMetadata old = new ShardMetadata();
    old.read(bytes.toByteArray());
    assertThat(old.index).isEqualTo(44);
    assertThat(old.steps.get(MODEL).ranks()).isEmpty();
  }
}
