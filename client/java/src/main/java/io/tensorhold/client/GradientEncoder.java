package io.tensorhold.client;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.kernel.TopK;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/** The encoder of a session's gradients, with the residuals of error feedback. Thread-safe. */
final class GradientEncoder {
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  /** Most failed steps whose blocks are kept for a repetition. */
  private static final int FAILED_STEPS = 16;

  private record Block(long parameter, int number) {
    static Block of(BlockPart part) {
      return new Block(part.parameter().id(), part.block());
    }
  }

  /**
   * A block that was taken out of its residual.
   *
   * @param repeated whether several attempts have it, so that none can take it back
   */
  private record Counted(BlockPart part, boolean repeated) {}

  /** One encoding of a step. */
  static final class Attempt {
    /** In the order of parameter ids. */
    final List<BlockPart> parts = new ArrayList<>();

    /** Of all attempts at the step. */
    private final Map<Block, Counted> counted;

    private volatile List<BlockMessage> messages = List.of();

    private Attempt(Map<Block, Counted> counted) {
      this.counted = counted;
    }

    /** Notes the messages whose answers tell what became of it. */
    void carriedBy(List<BlockMessage> carriers) {
      messages = carriers;
    }
  }

  private final TreeMap<Long, Map<Block, Counted>> open = new TreeMap<>();

  /** Those of the open steps that have failed, and of which shards may have blocks. */
  private final TreeSet<Long> failed = new TreeSet<>();

  private long made;
  private final Kernels kernels = Kernels.best();
  private final Map<Long, MemorySegment> residuals = new TreeMap<>();
  private GradientCodec form = GradientCodec.F32;

  /** Sets the codec of later steps; the residuals are dropped if it has no error feedback. */
  synchronized void use(GradientCodec other) {
    form = other;
    if (!form.errorFeedback()) {
      residuals.clear();
      open.clear();
      failed.clear();
    }
  }

  /** The residual of a parameter, as f32: zeros at first. */
  synchronized MemorySegment residual(Parameter parameter) {
    return residuals.computeIfAbsent(
        parameter.id(), id -> floats(Math.toIntExact(parameter.elements())));
  }

  /** A copy of a parameter's residual. */
  synchronized MemorySegment copyOfResidual(Parameter parameter) {
    MemorySegment residual = residual(parameter);
    return floats(Math.toIntExact(parameter.elements())).copyFrom(residual);
  }

  /**
   * Encodes a step. A gradient that is null takes no part in error feedback.
   *
   * <p>If the step is not made, blocks that no shard can have leave nothing in the residuals. The
   * others count, and a repetition of the step sends them as they were: so a residual is right
   * whichever attempt its shard has taken.
   *
   * @param step of a worker; 0 for gradients that count each time they are sent
   * @param memory of the gradients
   * @throws TensorholdException NONFINITE if a NaN would get into a residual; nothing is changed
   */
  synchronized Attempt encode(
      long step, Map<Parameter, @Nullable MemorySegment> gradients, CallerMemory memory) {
    Map<Long, Map.Entry<Parameter, MemorySegment>> byId = new TreeMap<>(Long::compareUnsigned);
    for (Map.Entry<Parameter, MemorySegment> entry : gradients.entrySet()) {
      check(entry.getKey(), entry.getValue());
      byId.merge(entry.getKey().id(), entry, GradientEncoder::single);
    }
    boolean feedback = form.errorFeedback() && (step == 0 || step > made);
    Attempt attempt = new Attempt(feedback && step != 0 ? countedOf(step) : new HashMap<>());
    for (Map.Entry<Parameter, MemorySegment> entry : byId.values()) {
      Parameter parameter = entry.getKey();
      MemorySegment gradient = entry.getValue();
      if (gradient == null) {
        for (int block = 0; block < parameter.blocks(); block++) {
          long bytes = encodedBytes(parameter.elementsIn(block));
          attempt.parts.add(BlockPart.absent(parameter, block, form.codec(), bytes));
        }
      } else if (form.codec() == Codec.F32
          && !(feedback && residuals.containsKey(parameter.id()))) {
        attempt.parts.addAll(BlockPart.ofTensor(parameter, Codec.F32, gradient));
      } else {
        for (int block = 0; block < parameter.blocks(); block++) {
          attempt.parts.add(
              feedback
                  ? withFeedback(attempt, parameter, block, gradient)
                  : encode(parameter, block, gradient));
        }
      }
    }
    if (feedback) {
      Map<Parameter, @Nullable MemorySegment> own = new HashMap<>(gradients);
      memory.beforeClose(() -> fail(step, own, attempt));
    }
    return attempt;
  }

  private Map<Block, Counted> countedOf(long step) {
    failed.remove(step);
    return open.computeIfAbsent(step, _ -> new HashMap<>());
  }

  /** Only failed steps need a limit: the messages of the others hold their blocks anyway. */
  private synchronized void fail(
      long step, Map<Parameter, @Nullable MemorySegment> gradients, Attempt attempt) {
    undo(gradients, attempt);
    if (attempt.counted.isEmpty()) {
      open.remove(step, attempt.counted);
    } else if (open.containsKey(step) && failed.add(step) && failed.size() > FAILED_STEPS) {
      open.remove(failed.removeFirst());
    }
  }

  /** Notes that a worker's step is made: repetitions up to it change no residual. */
  synchronized void made(long step) {
    made = Math.max(made, step);
    open.headMap(made, true).clear();
    failed.headSet(made, true).clear();
  }

  /**
   * Notes that the shards lack later steps, as those that other SSP ranks made without this one.
   */
  synchronized void lacksAfter(long step) {
    made = Math.min(made, step);
  }

  /** The one gradient of a tensor that is named by two handles of its model. */
  private static Map.Entry<Parameter, MemorySegment> single(
      Map.Entry<Parameter, MemorySegment> one, Map.Entry<Parameter, MemorySegment> other) {
    if (one.getValue() == null) {
      return other;
    }
    if (other.getValue() == null || other.getValue().equals(one.getValue())) {
      return one;
    }
    throw new TensorholdException(
        "REQUEST_INVALID",
        "%s has two gradients in the step, under two handles of its model: give one; after joining again, clear the map before adding the new worker's parameters"
            .formatted(one.getKey().name()));
  }

  /** Takes out of the residuals what no shard has of an attempt, whatever was encoded since. */
  private void undo(Map<Parameter, @Nullable MemorySegment> gradients, Attempt attempt) {
    Set<Block> taken = new HashSet<>();
    // A shard applies all that it has measured with the factors of any one message.
    boolean mayBeScaled = attempt.messages.stream().anyMatch(BlockMessage::mayBeApplied);
    for (BlockMessage message : attempt.messages) {
      if (message.mayBeApplied() || (mayBeScaled && message.isMeasured())) {
        message.blocks().forEach(part -> taken.add(Block.of(part)));
      }
    }
    for (BlockPart part : attempt.parts) {
      Block block = Block.of(part);
      Counted counted = attempt.counted.get(block);
      if (counted == null
          || part.absentBytes() > 0
          || counted.repeated
          || (taken.contains(block) && isFinite(part))) {
        continue;
      }
      attempt.counted.remove(block);
      MemorySegment gradient = gradients.get(part.parameter());
      MemorySegment residual = residuals.get(part.parameter().id());
      if (gradient != null && residual != null) {
        int n = part.elements();
        long at = part.parameter().offset(part.block(), Codec.F32);
        MemorySegment left = floats(n).copyFrom(gradient.asSlice(at, 4L * n));
        kernels.scale(left, 0, -1, n);
        MemorySegment sent = floats(n);
        part.codec().decode(kernels, part.pieces().getFirst(), 0, sent, 0, n);
        kernels.add(left, 0, sent, 0, n);
        kernels.add(residual, at, left, 0, n);
        dropNonFinite(residual, at, n);
      }
    }
  }

  private boolean isFinite(BlockPart part) {
    return part.codec().firstNonFinite(kernels, part.pieces().getFirst(), 0, part.elements()) < 0;
  }

  /** The most bytes that a gradient of so many elements takes. */
  private long encodedBytes(int elements) {
    return form.codec() == Codec.TOPK
        ? TopK.mostBytes(elements, TopK.count(elements, form.fraction()))
        : form.codec().bytes(DType.F32, elements);
  }

  private void check(Parameter parameter, @Nullable MemorySegment gradient) {
    requireTensor(parameter);
    if (gradient == null) {
      return;
    }
    Parameter.requireBytes(parameter.name(), 4 * parameter.elements(), gradient);
    if (form.codec() == Codec.TOPK
        && form.fraction() < 1
        && parameter.optimizerKind().equals("average")) {
      throw new TensorholdException(
          "CODEC_INVALID",
          "%s has the optimizer average, which would take what topk leaves out for weights of 0: use another codec"
              .formatted(parameter.name()));
    }
    if (form.errorFeedback() && !failsAllRanks(parameter)) {
      int bad = Codec.F32.firstNonFinite(kernels, gradient, 0, (int) (gradient.byteSize() / 4));
      if (bad >= 0) {
        throw new TensorholdException(
            "NONFINITE",
            "value %d of the gradient of %s is NaN or infinite, which error feedback would keep for ever"
                .formatted(bad, parameter.name()));
      }
    }
  }

  /**
   * Whether shards take a NaN in its gradient into a norm, for which all ranks leave a step out.
   */
  private static boolean failsAllRanks(Parameter parameter) {
    ModelSpec spec = parameter.model().model().getSpec();
    return spec.getAllowNonfinite()
        && spec.getConsistency() == Consistency.BSP
        && (spec.getOptimizer().getClipNorm() > 0 || parameter.optimizerKind().equals("lamb"));
  }

  /** Refuses a view: gradients belong to the tensor behind it. */
  static void requireTensor(Parameter parameter) {
    if (parameter.isView()) {
      throw new TensorholdException(
          "ALIAS_INVALID",
          "%s is a part of %s, or all of it under another shape: a step takes the gradient of %s"
              .formatted(parameter.name(), parameter.tensor().name(), parameter.tensor().name()));
    }
  }

  private BlockPart withFeedback(
      Attempt attempt, Parameter parameter, int block, MemorySegment gradient) {
    Block key = new Block(parameter.id(), block);
    Counted first = attempt.counted.get(key);
    if (first != null) {
      attempt.counted.put(key, new Counted(first.part, true));
      return first.part;
    }
    int n = parameter.elementsIn(block);
    long at = parameter.offset(block, Codec.F32);
    if (failsAllRanks(parameter) && Codec.F32.firstNonFinite(kernels, gradient, at, n) >= 0) {
      return encode(parameter, block, gradient); // it could not be taken out of the residual again
    }
    MemorySegment residual = residual(parameter);
    kernels.add(residual, at, gradient, at, n);
    BlockPart part = encode(parameter, block, residual);
    MemorySegment decoded = floats(n);
    form.codec().decode(kernels, part.pieces().getFirst(), 0, decoded, 0, n);
    kernels.scale(decoded, 0, -1, n);
    kernels.add(residual, at, decoded, 0, n);
    dropNonFinite(residual, at, n);
    attempt.counted.put(key, new Counted(part, false));
    return part;
  }

  private BlockPart encode(Parameter parameter, int block, MemorySegment values) {
    long at = parameter.offset(block, Codec.F32);
    return new BlockPart(
        parameter, block, form.codec(), encode(values, at, parameter.elementsIn(block)));
  }

  /**
   * Zeroes residuals that are not finite: values beyond the codec's range cause them, and they
   * would stay in every later gradient.
   */
  private void dropNonFinite(MemorySegment residual, long at, int n) {
    int bad = Codec.F32.firstNonFinite(kernels, residual, at, n);
    for (int i = bad; i >= 0 && i < n; i++) {
      if (!Float.isFinite(residual.get(F32, at + 4L * i))) {
        residual.set(F32, at + 4L * i, 0);
      }
    }
  }

  private MemorySegment encode(MemorySegment values, long at, int n) {
    MemorySegment sent = MemorySegment.ofArray(new byte[Math.toIntExact(encodedBytes(n))]);
    if (form.codec() == Codec.TOPK) {
      int k = TopK.count(n, form.fraction());
      return sent.asSlice(0, TopK.encode(values, at, n, k, sent, 0));
    }
    form.codec().encode(kernels, values, at, sent, 0, n);
    return sent;
  }

  private static MemorySegment floats(int elements) {
    return MemorySegment.ofArray(new byte[Math.multiplyExact(4, elements)]);
  }
}
