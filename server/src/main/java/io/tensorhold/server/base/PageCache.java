package io.tensorhold.server.base;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemoryLayout;
import java.lang.invoke.MethodHandle;
import java.nio.file.Path;

/** The system's copies of files in memory. */
public final class PageCache {
  private static final String ADVISE = "posix_fadvise";
  private static final int READ_ONLY = 0;
  private static final int DONT_NEED = 4;

  private PageCache() {}

  /** Has the next reads of a file go to the disk, where the system can be asked for that. */
  public static void drop(Path file) {
    if (Linker.nativeLinker().defaultLookup().find(ADVISE).isEmpty()) {
      return; // macOS
    }
    try (Arena arena = Arena.ofConfined()) {
      MethodHandle advise = function(ADVISE, JAVA_INT, JAVA_LONG, JAVA_LONG, JAVA_INT);
      MethodHandle close = function("close", JAVA_INT);
      MethodHandle open = function("open", ADDRESS, JAVA_INT);
      int descriptor = (int) open.invokeExact(arena.allocateFrom(file.toString()), READ_ONLY);
      if (descriptor >= 0) {
        int _ = (int) advise.invokeExact(descriptor, 0L, 0L, DONT_NEED);
        int _ = (int) close.invokeExact(descriptor);
      }
    } catch (Throwable e) {
      throw new IllegalStateException("can't drop the cached pages of " + file, e);
    }
  }

  @SuppressWarnings("restricted")
  private static MethodHandle function(String name, MemoryLayout... arguments) {
    Linker linker = Linker.nativeLinker();
    return linker.downcallHandle(
        linker.defaultLookup().findOrThrow(name), FunctionDescriptor.of(JAVA_INT, arguments));
  }
}
