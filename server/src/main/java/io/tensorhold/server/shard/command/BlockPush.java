package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Codec;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.store.BlockBuffer;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;

/**
 * Push to blocks, which is applied as a whole, and once.
 *
 * @param tags pushes of sessions that it consists of: several if gradients of several ranks were
 *     averaged
 * @param payload bytes of all parts, one after another; empty if there are received blocks
 * @param factors scale factors that need norms over all blocks; null if the push carries none
 * @param received blocks that an ASSIGN of whole blocks makes, one for each part, if the payload
 *     was received into their final memory: they are adopted, not copied. Otherwise empty
 * @param memory buffer that backs the payload, for retaining it beyond a call; null if the payload
 *     belongs to the push alone
 * @param contribution whose gradients these are, if they are added to the open rounds of their
 *     blocks; null if they make a step
 */
public record BlockPush(
    List<Tag> tags,
    Operation operation,
    List<Part> parts,
    MemorySegment payload,
    @Nullable Factors factors,
    List<BlockBuffer> received,
    @Nullable RefCountedMemory memory,
    @Nullable Contribution contribution)
    implements Push {

  /** A push without scale factors that owns its payload. */
  public BlockPush(List<Tag> tags, Operation operation, List<Part> parts, MemorySegment payload) {
    this(tags, operation, parts, payload, null, List.of(), null, null);
  }

  /** A push without scale factors whose payload is the content of a buffer. */
  public BlockPush(List<Tag> tags, Operation operation, List<Part> parts, RefCountedMemory memory) {
    this(tags, operation, parts, memory.content(), null, List.of(), memory, null);
  }

  /** The same push with scale factors. */
  public BlockPush with(Factors known) {
    return new BlockPush(tags, operation, parts, payload, known, received, memory, contribution);
  }

  /** The same gradients as a contribution to rounds. */
  public BlockPush with(Contribution of) {
    return new BlockPush(tags, operation, parts, payload, factors, received, memory, of);
  }

  @Override
  public BlockPush withTags(List<Tag> others) {
    return new BlockPush(
        others, operation, parts, payload, factors, received, memory, contribution);
  }

  @Override
  public long heldBytes() {
    return payload.byteSize();
  }

  @Override
  public void retain() {
    if (isInBuffer()) {
      Objects.requireNonNull(memory).retain();
    } else {
      received.forEach(BlockBuffer::retain);
    }
  }

  @Override
  public void release() {
    if (isInBuffer()) {
      Objects.requireNonNull(memory).release();
    } else {
      received.forEach(BlockBuffer::release);
    }
  }

  /** A push without content, as of a step that a fork repeats, has nothing to retain. */
  private boolean isInBuffer() {
    return received.isEmpty() && (memory != null || payload.byteSize() > 0);
  }

  /** Whether a part gives the step that it was computed at. */
  public boolean saysSteps() {
    return parts.stream().anyMatch(part -> part.computedAt != Part.NOT_SAID);
  }

  /** The same push without its absent gradients, as it is applied. */
  public BlockPush withoutAbsent() {
    List<Part> sent = parts.stream().filter(part -> !part.absent()).toList();
    return sent.size() == parts.size()
        ? this
        : new BlockPush(
            tags,
            operation,
            sent,
            payload,
            factorsWithout(Part::absent),
            received,
            memory,
            contribution);
  }

  /** The same push without some of its parts, and with a payload of its own if there are any. */
  public BlockPush without(Predicate<Part> removed) {
    List<Part> kept = new ArrayList<>();
    List<MemorySegment> pieces = new ArrayList<>();
    long offset = 0;
    for (Part part : parts) {
      if (!removed.test(part)) {
        kept.add(part);
        pieces.add(payload.asSlice(offset, part.payloadBytes));
      }
      offset += part.payloadBytes;
    }
    if (kept.size() == parts.size()) {
      return this;
    }
    MemorySegment left = joined(pieces);
    return new BlockPush(
        tags, operation, kept, left, factorsWithout(removed), List.of(), null, contribution);
  }

  private static MemorySegment joined(List<MemorySegment> pieces) {
    long bytes = pieces.stream().mapToLong(MemorySegment::byteSize).sum();
    MemorySegment joined = MemorySegment.ofArray(new byte[Math.toIntExact(bytes)]);
    long at = 0;
    for (MemorySegment piece : pieces) {
      joined.asSlice(at).copyFrom(piece);
      at += piece.byteSize();
    }
    return joined;
  }

  private @Nullable Factors factorsWithout(Predicate<Part> removed) {
    if (factors == null) {
      return null;
    }
    float[] trust = new float[parts.size()];
    int count = 0;
    for (int i = 0; i < trust.length; i++) {
      if (!removed.test(parts.get(i))) {
        trust[count++] = factors.trust[i];
      }
    }
    return new Factors(factors.gradientScale, Arrays.copyOf(trust, count));
  }

  /** Whether a part changes hyper-parameters. */
  public boolean changesHyper() {
    return parts.stream().anyMatch(part -> !part.hyper.isEmpty());
  }

  /** Scale of the gradients of all parts. */
  public float gradientScale() {
    return factors == null ? 1 : factors.gradientScale;
  }

  /** Trust ratio of a part's parameter. */
  public float trust(int part) {
    return factors == null ? 1 : factors.trust[part];
  }

  /**
   * Scale factors that depend on norms over all blocks, whereas applying a push reads only the
   * block that it updates.
   *
   * @param gradientScale clips the global norm, after clipping by value; 1 if there is nothing to
   *     clip
   * @param trust LAMB's ratio for the parameter of each part; 1 for other optimizers
   */
  @SuppressWarnings("ArrayRecordComponent") // read in a loop, and never changed
  public record Factors(float gradientScale, float[] trust) {}

  /**
   * A worker's share in rounds.
   *
   * @param weight of its gradients if they are on time: above 0, and finite
   */
  public record Contribution(int rank, double weight) {
    /** Size in the log. */
    static final int BYTES = 4 + 8;
  }

  /**
   * Part of a push that updates one block.
   *
   * @param codec encoding of the payload
   * @param runs elements that the payload contains, as alternating gap and length; empty for the
   *     whole block
   * @param computedAt step of the block at whose weights the gradient was computed, if its effect
   *     depends on that; else {@link #NOT_SAID}
   * @param hyper hyper-parameters of the optimizer that differ from those in the parameter's record
   */
  @SuppressWarnings("ArrayRecordComponent") // runs are read in a loop, and never changed
  public record Part(
      long parameter,
      int block,
      Codec codec,
      int payloadBytes,
      int[] runs,
      long computedAt,
      Map<String, Double> hyper) {
    /** The gradient counts as fresh. */
    public static final long NOT_SAID = -1;

    /** A part whose learning rate does not depend on its staleness. */
    public Part(long parameter, int block, Codec codec, int payloadBytes, int[] runs) {
      this(parameter, block, codec, payloadBytes, runs, NOT_SAID, Map.of());
    }

    /** The part of a worker that has no gradient of a block; it is logged in contributions only. */
    public static Part absent(long parameter, int block) {
      return new Part(parameter, block, Codec.F32, 0, new int[0]);
    }

    /** Whether it stands for a gradient that a worker does not have. */
    public boolean absent() {
      return payloadBytes == 0;
    }

    /** The same part, computed at a step of the block. */
    public Part at(long step) {
      return new Part(parameter, block, codec, payloadBytes, runs, step, hyper);
    }

    /** The same part with changed hyper-parameters. */
    public Part with(Map<String, Double> changes) {
      return changes.isEmpty() && hyper.isEmpty()
          ? this
          : new Part(parameter, block, codec, payloadBytes, runs, computedAt, changes);
    }

    /** Number of steps that a block has made since this part was computed. */
    public long staleness(long step) {
      return computedAt == NOT_SAID ? 0 : Math.max(0, step - computedAt);
    }

    /** Whether the payload replaces the stored bytes of the whole block. */
    public boolean assignsWhole(Operation operation, Codec stored) {
      return operation == Operation.ASSIGN && runs.length == 0 && codec == stored;
    }

    /** Number of elements in the payload, for a block of so many elements. */
    public long elements(int blockElements) {
      if (runs.length == 0) {
        return blockElements;
      }
      long sum = 0;
      for (int i = 1; i < runs.length; i += 2) {
        sum += runs[i];
      }
      return sum;
    }

    @Override
    public boolean equals(Object other) {
      return other instanceof Part part
          && parameter == part.parameter
          && block == part.block
          && codec == part.codec
          && payloadBytes == part.payloadBytes
          && java.util.Arrays.equals(runs, part.runs)
          && computedAt == part.computedAt
          && hyper.equals(part.hyper);
    }

    @Override
    public int hashCode() {
      return Long.hashCode(parameter) * 31 + block;
    }
  }

  /** Whether a part replaces its whole block, which may then have been lost. */
  public boolean replaces(Part part, ParameterRecord parameter) {
    return operation == Operation.RESTORE
        ? !parameter.restoresSlots(part.block(), part.payloadBytes())
        : operation == Operation.ASSIGN && part.runs().length == 0;
  }
}
