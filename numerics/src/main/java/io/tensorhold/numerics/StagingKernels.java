package io.tensorhold.numerics;

import io.tensorhold.numerics.kernel.CodecKernel;
import io.tensorhold.numerics.kernel.RandomKernels;
import io.tensorhold.numerics.optimizer.OptimizerKernels;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.EnumMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/**
 * Kernels that copy arrays through native memory, a chunk at a time, for the loops that clients
 * use: codecs, add and scale.
 *
 * <p>JDK 25 compiles loads of vectors from a segment over an array to calls that allocate. Such a
 * loop is many times slower than the copies, and then stays slow for native memory too.
 */
final class StagingKernels implements Kernels {
  /** Elements of a chunk: whole groups of every codec, and two of them fit the first cache. */
  static final int CHUNK = 4096;

  private final WarmingKernels loops;
  private final Map<Codec, CodecKernel> codecs = new EnumMap<>(Codec.class);

  /** As many as were ever used at once. Not by thread, since callers may be virtual ones. */
  private final Queue<Scratch> idle = new ConcurrentLinkedQueue<>();

  StagingKernels(WarmingKernels loops) {
    this.loops = loops;
    for (Codec codec : Codec.values()) {
      if (codec.computable() && codec.fixedSize()) {
        codecs.put(codec, new StagedCodec(codec));
      }
    }
  }

  /** Memory for two operands of a chunk. */
  private final class Scratch implements AutoCloseable {
    final MemorySegment values = Arena.global().allocate(4L * CHUNK, 64);
    final MemorySegment other = Arena.global().allocate(4L * CHUNK, 64);

    @Override
    public void close() {
      idle.add(this);
    }
  }

  private Scratch borrow() {
    Scratch scratch = idle.poll();
    return scratch == null ? new Scratch() : scratch;
  }

  private static int chunk(long first, int n) {
    return (int) Math.min(CHUNK, n - first);
  }

  private final class StagedCodec implements CodecKernel {
    private final Codec codec;
    private final CodecKernel kernel;

    StagedCodec(Codec codec) {
      this.codec = codec;
      this.kernel = loops.codec(codec);
    }

    private long bytes(long elements) {
      return codec.bytes(DType.F32, elements);
    }

    @Override
    public void encode(MemorySegment f32, long f32Off, MemorySegment dst, long dstOff, int n) {
      if (codec == Codec.F32 || (f32.isNative() && dst.isNative())) {
        kernel.encode(f32, f32Off, dst, dstOff, n);
        return;
      }
      try (Scratch scratch = borrow()) {
        for (long i = 0; i < n; i += CHUNK) {
          int count = chunk(i, n);
          MemorySegment.copy(f32, f32Off + 4 * i, scratch.values, 0, 4L * count);
          kernel.encode(scratch.values, 0, scratch.other, 0, count);
          MemorySegment.copy(scratch.other, 0, dst, dstOff + bytes(i), bytes(count));
        }
      }
    }

    @Override
    public void decode(MemorySegment src, long srcOff, MemorySegment f32, long f32Off, int n) {
      if (codec == Codec.F32 || (src.isNative() && f32.isNative())) {
        kernel.decode(src, srcOff, f32, f32Off, n);
        return;
      }
      try (Scratch scratch = borrow()) {
        for (long i = 0; i < n; i += CHUNK) {
          int count = chunk(i, n);
          MemorySegment.copy(src, srcOff + bytes(i), scratch.other, 0, bytes(count));
          kernel.decode(scratch.other, 0, scratch.values, 0, count);
          MemorySegment.copy(scratch.values, 0, f32, f32Off + 4 * i, 4L * count);
        }
      }
    }

    @Override
    public int firstNonFinite(MemorySegment encoded, long offset, int n) {
      if (encoded.isNative()) {
        return kernel.firstNonFinite(encoded, offset, n);
      }
      try (Scratch scratch = borrow()) {
        for (long i = 0; i < n; i += CHUNK) {
          int count = chunk(i, n);
          MemorySegment.copy(encoded, offset + bytes(i), scratch.other, 0, bytes(count));
          int found = kernel.firstNonFinite(scratch.other, 0, count);
          if (found >= 0) {
            return (int) i + found;
          }
        }
        return -1;
      }
    }

    /** Not in chunks: an element's random bits depend on its index in the call. */
    @Override
    public void encodeStochastic(
        MemorySegment f32, long f32Off, MemorySegment dst, long dstOff, int n, long seed) {
      kernel.encodeStochastic(f32, f32Off, dst, dstOff, n, seed);
    }
  }

  @Override
  public CodecKernel codec(Codec codec) {
    CodecKernel kernel = codecs.get(codec);
    return kernel == null ? loops.codec(codec) : kernel;
  }

  @Override
  public void add(MemorySegment w, long wOff, MemorySegment g, long gOff, int n) {
    if (w.isNative() && g.isNative()) {
      loops.add(w, wOff, g, gOff, n);
      return;
    }
    try (Scratch scratch = borrow()) {
      for (long i = 0; i < n; i += CHUNK) {
        int count = chunk(i, n);
        MemorySegment.copy(w, wOff + 4 * i, scratch.values, 0, 4L * count);
        MemorySegment.copy(g, gOff + 4 * i, scratch.other, 0, 4L * count);
        loops.add(scratch.values, 0, scratch.other, 0, count);
        MemorySegment.copy(scratch.values, 0, w, wOff + 4 * i, 4L * count);
      }
    }
  }

  @Override
  public void scale(MemorySegment f32, long off, float factor, int n) {
    if (f32.isNative()) {
      loops.scale(f32, off, factor, n);
      return;
    }
    try (Scratch scratch = borrow()) {
      for (long i = 0; i < n; i += CHUNK) {
        int count = chunk(i, n);
        MemorySegment.copy(f32, off + 4 * i, scratch.values, 0, 4L * count);
        loops.scale(scratch.values, 0, factor, count);
        MemorySegment.copy(scratch.values, 0, f32, off + 4 * i, 4L * count);
      }
    }
  }

  @Override
  public void compensate(
      float lambda,
      MemorySegment w,
      long wOff,
      MemorySegment past,
      long pastOff,
      MemorySegment g,
      long gOff,
      int n) {
    loops.compensate(lambda, w, wOff, past, pastOff, g, gOff, n);
  }

  @Override
  public String name() {
    return loops.name();
  }

  @Override
  public RandomKernels random() {
    return loops.random();
  }

  @Override
  public OptimizerKernels optimizers() {
    return loops.optimizers();
  }
}
