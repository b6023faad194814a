package io.tensorhold.client;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.DataMethods;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/** Blocks that a push sends to one shard. */
final class BlockMessage extends PushMessage {
  private final List<BlockPart> blocks;
  private PushHeader header;

  /** Its latest message of a second phase. */
  private volatile @Nullable BlockMessage withFactors;

  private BlockMessage(
      ModelHandle model,
      int shard,
      Step step,
      List<BlockPart> blocks,
      List<MemorySegment> payload,
      PushHeader header,
      CallerMemory memory) {
    super(model, shard, step, payload, memory);
    this.blocks = blocks;
    this.header = header;
  }

  /**
   * The messages that carry blocks, shard by shard.
   *
   * @param factors of the step, if it has any
   * @param others shards that get a message without blocks if they get none with; all of the model
   *     do for a step that {@link Step#skips}, whose rows may follow later
   * @param memory that the blocks' bytes lie in
   */
  static List<BlockMessage> of(
      ModelHandle model,
      Operation operation,
      Step step,
      @Nullable StepFactors factors,
      List<BlockPart> blocks,
      int shards,
      Collection<Integer> others,
      CallerMemory memory) {
    TreeMap<Integer, List<BlockPart>> byShard = new TreeMap<>();
    for (BlockPart block : blocks) {
      int shard = block.parameter().shard(block.block(), shards);
      byShard.computeIfAbsent(shard, s -> new ArrayList<>()).add(block);
    }
    for (int shard : step.skips() ? model.shards(shards) : others) {
      byShard.putIfAbsent(shard, List.of());
    }
    PushHeader header = common(operation, factors);
    List<BlockMessage> messages = new ArrayList<>();
    byShard.forEach(
        (shard, all) -> {
          int from = 0;
          do {
            int to = end(all, from, operation != Operation.GRADIENT && model.loading());
            List<BlockPart> some = all.subList(from, to);
            List<MemorySegment> payload = new ArrayList<>();
            some.forEach(block -> payload.addAll(block.pieces()));
            PushHeader own = withBlocks(header, model, some, step.step());
            messages.add(new BlockMessage(model, shard, step, some, payload, own, memory));
            from = to;
          } while (from < all.size());
        });
    return messages;
  }

  /** A message of a step without blocks. */
  static BlockMessage empty(
      ModelHandle model, int shard, Step step, @Nullable StepFactors factors, CallerMemory memory) {
    PushHeader header = common(Operation.GRADIENT, factors);
    return new BlockMessage(model, shard, step, List.of(), List.of(), header, memory);
  }

  private static PushHeader common(Operation operation, @Nullable StepFactors factors) {
    PushHeader.Builder common = PushHeader.newBuilder().setOperation(operation);
    return (factors == null ? common : common.setFactors(factors)).build();
  }

  /**
   * Names the blocks, and the steps that gradients were computed at: a pull while the message waits
   * for its turn must not make them seem fresher.
   */
  private static PushHeader withBlocks(
      PushHeader common, ModelHandle model, List<BlockPart> blocks, long step) {
    PushHeader.Builder header = common.toBuilder();
    for (BlockPart block : blocks) {
      BlockHeader.Builder named =
          BlockHeader.newBuilder().setParameterId(block.parameter().id()).setBlock(block.block());
      if (common.getOperation() == Operation.GRADIENT) {
        model.setComputedAt(named, step);
      }
      header.addBlocks(named);
    }
    return header.build();
  }

  /**
   * Where a message ends that begins at {@code from}: as full as allowed, at least one block. An
   * absent gradient counts as if it were there, since all ranks cut a step alike.
   *
   * @param load whether it is as large as servers allow: a load is over before Java has compiled
   *     the way of a message, which costs more than a MiB of payload until then
   */
  private static int end(List<BlockPart> blocks, int from, boolean load) {
    long mostBytes = load ? WireLimits.PUSH_BYTES : WireLimits.BATCH_BYTES;
    long mostF32Bytes = load ? WireLimits.PUSH_DECODED_BYTES : WireLimits.PUSH_BATCH_DECODED_BYTES;
    long bytes = 0;
    long f32Bytes = 0;
    int to = from;
    while (to < blocks.size() && to - from < WireLimits.PUSH_BATCH_BLOCKS) {
      bytes += blocks.get(to).bytes() + blocks.get(to).absentBytes();
      bytes += (long) Integer.BYTES * blocks.get(to).runs().size(); // as the log has them
      // Servers count four bytes for an element of any dtype, also for one of a bit or two.
      f32Bytes +=
          Math.max(blocks.get(to).touchedBytes(), load ? 4L * blocks.get(to).elements() : 0);
      if (blocks.get(to).parameter().trained()) { // its optimizer state counts for the server
        mostF32Bytes = WireLimits.PUSH_BATCH_DECODED_BYTES;
      }
      if (to > from && (bytes > mostBytes || f32Bytes > mostF32Bytes)) {
        break;
      }
      to++;
    }
    return to;
  }

  @Override
  BlockMessage with(@Nullable StepFactors factors, boolean withPayload) {
    PushHeader.Builder again = header.toBuilder().setWithoutPayload(!withPayload);
    if (factors != null) {
      again.setFactors(factors);
    }
    BlockMessage copy =
        new BlockMessage(
            model, shard, step, blocks, withPayload ? payload : List.of(), again.build(), memory);
    if (factors != null) {
      withFactors = copy;
    }
    return copy;
  }

  @Override
  boolean mayBeApplied() {
    BlockMessage second = withFactors;
    return super.mayBeApplied() || (second != null && second.mayBeApplied());
  }

  @Override
  List<BlockPart> blocks() {
    return blocks;
  }

  @Override
  long f32Bytes() {
    return blocks.stream()
        .filter(block -> block.absentBytes() == 0)
        .mapToLong(BlockPart::f32Bytes)
        .sum();
  }

  @Override
  MethodDescriptor<?, ?> method() {
    return step.updated() == null ? DataMethods.PUSH : DataMethods.PUSH_PULL;
  }

  @Override
  int contents() {
    return blocks.size();
  }

  @Override
  long names() {
    long hash = 0;
    for (BlockPart block : blocks) {
      hash = StepCuts.hash(hash, block.parameter().id());
      hash = StepCuts.hash(hash, block.absentBytes() == 0 ? block.block() : ~block.block());
    }
    return hash;
  }

  @Override
  void describe(long session, int part, int parts) {
    if (header.getSession() != 0) {
      return; // it is pushed again with factors, and with the checksums that it had
    }
    PushHeader.Builder all =
        header.toBuilder()
            .setSession(session)
            .setModelId(model.id())
            .setShard(shard)
            .setStep(step.step())
            .setRank(step.rank())
            .addAllHyper(step.hyper())
            .setWorkSteps(step.work().steps())
            .setWorkSamples(step.work().samples())
            .setPosition(position())
            .setPart(part)
            .setParts(parts)
            .setCatalogIndex(Math.max(model.model().getCatalogIndex(), step.catalogIndex()))
            .setLoading(model.loading())
            .setPullCodecValue(Codec.F32.id());
    for (int i = 0; i < blocks.size(); i++) {
      all.setBlocks(i, blocks.get(i).header().mergeFrom(header.getBlocks(i)));
    }
    header = all.build();
  }

  @Override
  Message header(long seq, long ackedBelow, long expectedTerm, @Nullable Room room) {
    PushHeader.Builder sent =
        header.toBuilder()
            .setSeq(seq)
            .setAckedBelow(ackedBelow)
            .setExpectTerm(expectedTerm)
            .setAttempt(step.repetition().attempt())
            .setReplacesAttempts(step.repetition().replaces())
            .setOverflown(overflown)
            .setOpenStep(step.open());
    if (room != null) {
      sent.setRoom(room).setAnswerInRoom(step.updated() != null);
    }
    return sent.build();
  }
}
