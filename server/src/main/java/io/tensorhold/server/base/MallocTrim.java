package io.tensorhold.server.base;

import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.ValueLayout;
import java.lang.invoke.MethodHandle;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Has glibc give freed pages back to the system. Thread-safe.
 *
 * <p>It keeps those between other allocations, and mapped pieces can't use them: a server whose
 * small blocks give way to large ones would hold its budget twice.
 */
final class MallocTrim {
  private static final long LEAST_BYTES = 64 << 20;

  /** Each trim visits all free pieces, so it waits for this part of what was allocated. */
  private static final int SHARE = 16;

  private final AtomicLong allocated = new AtomicLong();

  /** The most that was allocated since the last trim. */
  private final AtomicLong peak = new AtomicLong();

  void allocated(long bytes) {
    peak.accumulateAndGet(allocated.addAndGet(bytes), Math::max);
  }

  void freed(long bytes) throws Throwable {
    long now = allocated.addAndGet(-bytes);
    long most = peak.get();
    if (most - now > Math.max(LEAST_BYTES, most / SHARE) && peak.compareAndSet(most, now)) {
      trim();
    }
  }

  @SuppressWarnings("restricted")
  private static void trim() throws Throwable {
    Linker linker = Linker.nativeLinker();
    var function = linker.defaultLookup().find("malloc_trim");
    if (function.isPresent()) { // only glibc has it
      MethodHandle call =
          linker.downcallHandle(
              function.get(), FunctionDescriptor.of(ValueLayout.JAVA_INT, ValueLayout.JAVA_LONG));
      int _ = (int) call.invokeExact(0L);
    }
  }
}
