package io.tensorhold.server.base;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.lang.invoke.MethodHandle;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.jspecify.annotations.Nullable;

/**
 * Allocator for memory outside the heap. Thread-safe.
 *
 * <p>Freed memory in large pieces is pooled by size, up to {@value #KEPT_BYTES} bytes in the
 * process: the system would otherwise clear the pages of a block for every push.
 *
 * <p>It calls the C library directly: closing a shared arena of the JDK stops all threads, which is
 * too expensive for blocks that come and go thousands of times a second. The caller of {@link
 * #free} guarantees that nobody reads the memory any more; {@link RefCountedMemory} counts
 * references.
 *
 * <p>Large pieces are mapped one by one, past the C allocator. So they do not fragment its memory,
 * and it can keep what RocksDB allocates and frees with every block that is read.
 */
@SuppressWarnings("restricted") // native access is what this class is for
public final class OffHeap {
  private static final MethodHandle MALLOC =
      link("malloc", FunctionDescriptor.of(ValueLayout.ADDRESS, ValueLayout.JAVA_LONG));
  private static final MethodHandle MMAP =
      link(
          "mmap",
          FunctionDescriptor.of(
              ValueLayout.JAVA_LONG,
              ValueLayout.JAVA_LONG,
              ValueLayout.JAVA_LONG,
              ValueLayout.JAVA_INT,
              ValueLayout.JAVA_INT,
              ValueLayout.JAVA_INT,
              ValueLayout.JAVA_LONG));
  private static final MethodHandle MUNMAP =
      link(
          "munmap",
          FunctionDescriptor.of(
              ValueLayout.JAVA_INT, ValueLayout.JAVA_LONG, ValueLayout.JAVA_LONG));
  private static final MethodHandle MADVISE =
      link(
          "madvise",
          FunctionDescriptor.of(
              ValueLayout.JAVA_INT,
              ValueLayout.JAVA_LONG,
              ValueLayout.JAVA_LONG,
              ValueLayout.JAVA_INT));
  private static final MethodHandle FREE =
      link("free", FunctionDescriptor.ofVoid(ValueLayout.ADDRESS));
  private static final boolean LINUX = System.getProperty("os.name", "").equals("Linux");
  private static final int LINUX_MADV_HUGEPAGE = 14;
  private static final int PROT_READ_WRITE = 3;
  private static final int MAP_PRIVATE_ANONYMOUS = LINUX ? 0x22 : 0x1002;

  /** Minimum size of mapped pieces. */
  private static final int MAPPED_BYTES = 512 << 10;

  private static final MallocTrim TRIM = new MallocTrim();
  private static final AtomicLong ALLOCATED = new AtomicLong();
  private static final long KEPT_BYTES = 64 << 20;
  private static final int KEPT_PIECE_BYTES = 64 << 10;
  private static final Map<Long, ArrayDeque<MemorySegment>> KEPT = new HashMap<>();
  private static long keptBytes;

  /** The whole address space; a constant, so that reading it compiles to a load. */
  private static final MemorySegment ALL = MemorySegment.NULL.reinterpret(Long.MAX_VALUE);

  private static final int LINE_BYTES = 64;

  /** Beyond these, the processor follows a reader by itself. */
  private static final int TOUCHED_BYTES = 1024;

  /**
   * Size of a huge page. Memory of a multiple of this size uses such pages, which halves the cost
   * of random reads: the processor's cache of page addresses covers more of it.
   */
  public static final int HUGE_PAGE_BYTES = 2 << 20;

  private OffHeap() {}

  /**
   * Allocates memory with undefined content.
   *
   * @throws OutOfMemoryError if the system has none left
   */
  public static MemorySegment allocate(long bytes) {
    MemorySegment kept = bytes < KEPT_PIECE_BYTES ? null : takeKept(bytes);
    if (kept != null) {
      ALLOCATED.addAndGet(bytes);
      return kept;
    }
    MemorySegment memory;
    try {
      memory =
          bytes < MAPPED_BYTES
              ? (MemorySegment) MALLOC.invokeExact(Math.max(1, bytes))
              : MemorySegment.ofAddress(map(padding(bytes) + bytes));
    } catch (Throwable t) {
      throw new AssertionError(t);
    }
    if (memory.address() == 0) {
      throw new OutOfMemoryError("no memory outside the heap: value=%d bytes".formatted(bytes));
    }
    if (bytes < MAPPED_BYTES) {
      TRIM.allocated(bytes);
    }
    ALLOCATED.addAndGet(bytes);
    return MemorySegment.ofAddress(memory.address() + padding(bytes)).reinterpret(bytes);
  }

  /**
   * Whole words in front of a mapped piece, so that it ends with a cache line. The weights behind a
   * block's header then begin with one, and no vector of them lies in two.
   */
  private static long padding(long bytes) {
    return bytes < MAPPED_BYTES ? 0 : -bytes & (LINE_BYTES - Long.BYTES);
  }

  /**
   * A buffer of zeros that begins with a page and takes memory only where it has been written. It
   * has huge pages if its size is a multiple of theirs, and goes when nobody refers to it; neither
   * {@link #allocated} nor the JVM count it.
   */
  public static ByteBuffer lazyBuffer(int bytes) {
    try {
      long start = map(bytes);
      if (start == 0) {
        throw new OutOfMemoryError("no memory outside the heap: value=%d bytes".formatted(bytes));
      }
      return MemorySegment.ofAddress(start)
          .reinterpret(bytes, Arena.ofAuto(), _ -> unmapAll(start, bytes))
          .asByteBuffer();
    } catch (RuntimeException | Error e) {
      throw e;
    } catch (Throwable t) {
      throw new AssertionError(t);
    }
  }

  private static long mmap(long bytes) throws Throwable {
    return (long) MMAP.invokeExact(0L, bytes, PROT_READ_WRITE, MAP_PRIVATE_ANONYMOUS, -1, 0L);
  }

  /** Maps new pages, huge ones where they fit; returns 0 if there are none. */
  private static long map(long bytes) throws Throwable {
    boolean huge = bytes % HUGE_PAGE_BYTES == 0;
    long mapped = huge ? bytes + HUGE_PAGE_BYTES : bytes;
    long start = mmap(mapped);
    if (start == -1 || !huge) {
      return Math.max(0, start);
    }
    long first = Math.ceilDiv(start, (long) HUGE_PAGE_BYTES) * HUGE_PAGE_BYTES;
    unmap(start, first - start);
    unmap(first + bytes, start + mapped - (first + bytes));
    if (LINUX) {
      int _ = (int) MADVISE.invokeExact(first, bytes, LINUX_MADV_HUGEPAGE); // small ones do
    }
    return first;
  }

  private static void unmapAll(long start, long bytes) {
    try {
      unmap(start, bytes);
    } catch (Throwable t) {
      throw new AssertionError(t);
    }
  }

  private static void unmap(long start, long bytes) throws Throwable {
    if (bytes > 0 && (int) MUNMAP.invokeExact(start, bytes) != 0) {
      throw new IllegalStateException("munmap of %d bytes failed".formatted(bytes));
    }
  }

  /** Frees memory that {@link #allocate} returned; nobody may access it afterwards. */
  public static void free(MemorySegment memory) {
    ALLOCATED.addAndGet(-memory.byteSize());
    if (memory.byteSize() < KEPT_PIECE_BYTES || !keep(memory)) {
      giveToSystem(memory);
    }
  }

  /**
   * Makes a buffer large enough for its next use, without its content: returns the buffer itself,
   * or a larger one in its place.
   *
   * @throws OutOfMemoryError if the system has none left; the buffer is unchanged
   */
  public static MemorySegment atLeast(long bytes, MemorySegment buffer) {
    if (buffer.byteSize() >= bytes) {
      return buffer;
    }
    MemorySegment larger = allocate(bytes);
    free(buffer);
    return larger;
  }

  /**
   * Prefetches pieces of allocated memory, of one size and at least one byte, by reading a byte of
   * each cache line in their first {@value #TOUCHED_BYTES} bytes. The caller has to use the
   * returned sum, so that the reads are not optimized away.
   *
   * <p>It reads the first line of all pieces, then the second of all: a loop this short keeps many
   * reads under way, and the later lines find their pages translated.
   */
  public static long touch(long[] addresses, int count, long bytes) {
    long last = Math.min(bytes, TOUCHED_BYTES) - 1;
    long sum = 0;
    for (long line = 0; line < last + LINE_BYTES; line += LINE_BYTES) {
      sum += sum(addresses, count, Math.min(line, last)); // unaligned, they end in one more line
    }
    return sum;
  }

  private static long sum(long[] addresses, int count, long offset) {
    long sum = 0;
    for (int i = 0; i < count; i++) {
      sum += ALL.get(ValueLayout.JAVA_BYTE, addresses[i] + offset);
    }
    return sum;
  }

  private static void giveToSystem(MemorySegment memory) {
    try {
      if (memory.byteSize() < MAPPED_BYTES) {
        FREE.invokeExact(memory);
        TRIM.freed(memory.byteSize());
      } else {
        long padding = padding(memory.byteSize());
        unmap(memory.address() - padding, padding + memory.byteSize());
      }
    } catch (Throwable t) {
      throw new AssertionError(t);
    }
  }

  private static @Nullable MemorySegment takeKept(long bytes) {
    synchronized (KEPT) {
      ArrayDeque<MemorySegment> pieces = KEPT.get(bytes);
      MemorySegment piece = pieces == null ? null : pieces.poll();
      if (piece != null) {
        keptBytes -= bytes;
        if (pieces.isEmpty()) {
          KEPT.remove(bytes);
        }
      }
      return piece;
    }
  }

  /**
   * Adds a piece to the pool, in place of pieces of other sizes if necessary; false if there is no
   * space.
   */
  private static boolean keep(MemorySegment memory) {
    Long bytes = memory.byteSize();
    synchronized (KEPT) {
      while (keptBytes + bytes > KEPT_BYTES) {
        Long other =
            KEPT.keySet().stream().filter(size -> !size.equals(bytes)).findAny().orElse(null);
        MemorySegment leaving = other == null ? null : takeKept(other);
        if (leaving == null) {
          return false;
        }
        giveToSystem(leaving);
      }
      KEPT.computeIfAbsent(bytes, size -> new ArrayDeque<>()).push(memory);
      keptBytes += bytes;
      return true;
    }
  }

  /** Size of all allocated memory in the process. */
  public static long allocated() {
    return ALLOCATED.get();
  }

  private static MethodHandle link(String name, FunctionDescriptor signature) {
    Linker linker = Linker.nativeLinker();
    return linker.downcallHandle(
        linker.defaultLookup().find(name).orElseThrow().reinterpret(Arena.global(), null),
        signature);
  }
}
