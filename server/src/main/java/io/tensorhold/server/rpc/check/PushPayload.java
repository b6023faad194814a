package io.tensorhold.server.rpc.check;

import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.BlockPushValidator;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Receives the payloads of pushes of blocks into memory that the log and the shard can hold.
 *
 * <p>Space for the header of a log entry precedes it. Whole blocks that are not logged, assigned as
 * they are stored, are received into block buffers that the shard adopts. Bytes are copied,
 * checksummed and scanned for NaN a chunk at a time, so that they come from memory once.
 */
final class PushPayload {
  /**
   * A chunk fits the processor's second-level cache several times; elements of every codec's group
   * divide it.
   */
  private static final int CHUNK_ELEMENTS = 16 << 10;

  private static final int CHUNK_BYTES = 64 << 10;

  /** Bytes of a block's weights from which on a new block costs less than a copy. */
  private static final int ADOPTED_BYTES = 32 << 10;

  private PushPayload() {}

  /**
   * Receives and checks the payload of each part; the caller releases the result.
   *
   * @param factors of the parts
   */
  static BlockPush receive(
      CachedModel cached,
      PushHeader push,
      Operation operation,
      List<Part> parts,
      BlockPush.@Nullable Factors factors,
      Frame<?> frame) {
    long bytes = push.getWithoutPayload() ? 0 : frame.payloadBytes();
    List<BlockBuffer> blocks = adoptable(cached, operation, parts);
    RefCountedMemory memory =
        blocks.isEmpty()
            ? RefCountedMemory.allocate(EntryFormat.maxHeadBytes(1, parts, null), bytes)
            : null;
    MemorySegment payload = memory == null ? MemorySegment.NULL : memory.content();
    BlockPush command =
        new BlockPush(
            List.of(RequestChecks.tag(push)),
            operation,
            parts,
            payload,
            factors,
            blocks,
            memory,
            null);
    try {
      long offset = 0;
      int checksum = 0;
      boolean checked = true;
      for (int i = 0; i < parts.size() && !push.getWithoutPayload(); i++) {
        Part part = parts.get(i);
        if (part.absent()) {
          continue;
        }
        MemorySegment target =
            blocks.isEmpty()
                ? payload.asSlice(offset, part.payloadBytes())
                : BlockLayout.weights(blocks.get(i).memory());
        BlockHeader header = push.getBlocks(i);
        receive(cached, header, operation, part, frame, target);
        offset += part.payloadBytes();
        checksum = Crc32c.combine(checksum, header.getCrc32C(), part.payloadBytes());
        checked &= header.getHasCrc();
      }
      if (memory != null && checked && offset == bytes) {
        memory.checksum(checksum);
      }
      return command;
    } catch (RuntimeException e) {
      command.release();
      throw e;
    }
  }

  /** Block buffers for a push that makes whole blocks, large and without a log; else none. */
  private static List<BlockBuffer> adoptable(
      CachedModel cached, Operation operation, List<Part> parts) {
    if (parts.isEmpty() || cached.model().getSpec().getDurability() != Durability.CHECKPOINTED) {
      return List.of();
    }
    for (Part part : parts) {
      ParameterRecord parameter = cached.record(part.parameter());
      if (!part.assignsWhole(operation, parameter.codec())
          || part.payloadBytes() < ADOPTED_BYTES
          || parameter.stateBytes(part.block()) != 0) {
        return List.of();
      }
    }
    return parts.stream()
        .map(part -> cached.record(part.parameter()).blockToReceive(part.block()))
        .toList();
  }

  private static void receive(
      CachedModel cached,
      BlockHeader header,
      Operation operation,
      Part part,
      Frame<?> frame,
      MemorySegment target) {
    ParameterRecord parameter = cached.record(part.parameter());
    String name = cached.name(part.parameter());
    int elements = (int) part.elements(parameter.elementsIn(part.block()));
    boolean finite = !cached.model().getSpec().getAllowNonfinite() && part.codec().computable();
    boolean scanned = finite && operation != Operation.RESTORE && part.codec().fixedSize();
    long chunk = scanned ? part.codec().bytes(DType.F32, CHUNK_ELEMENTS) : CHUNK_BYTES;
    Crc32c sum = new Crc32c();
    int unscanned = 0;
    int nonFinite = -1;
    for (long at = 0; at < target.byteSize(); at += chunk) {
      MemorySegment piece = target.asSlice(at, Math.min(chunk, target.byteSize() - at));
      frame.read(piece);
      if (header.getHasCrc()) {
        sum.update(piece);
      }
      if (scanned && nonFinite < 0) {
        int count = Math.min(CHUNK_ELEMENTS, elements - unscanned);
        int found = part.codec().firstNonFinite(Kernels.best(), piece, 0, count);
        nonFinite = found < 0 ? -1 : unscanned + found;
        unscanned += count;
      }
    }
    if (header.getHasCrc() && header.getCrc32C() != sum.value()) {
      throw new Refusal(
              Reason.CHECKSUM,
              "block %d of %s arrived damaged: CRC-32C sent=%08x computed=%08x"
                  .formatted(part.block(), name, header.getCrc32C(), sum.value()))
          .with("parameter", name);
    }
    if (operation == Operation.RESTORE) {
      BlockPushValidator.checkStored(name, parameter, part, target);
      return;
    }
    BlockPushValidator.checkPayload(name, parameter, part, target);
    if (finite && !scanned) {
      nonFinite = part.codec().firstNonFinite(Kernels.best(), target, 0, elements);
    }
    if (nonFinite >= 0) {
      throw new Refusal(
              Reason.NONFINITE,
              "value %d of the payload for block %d of %s is NaN or infinite; a model created with"
                      .formatted(nonFinite, part.block(), name)
                  + " allow_nonfinite takes it")
          .with("parameter", name)
          .with("block", part.block())
          .with("element", nonFinite);
    }
  }
}
