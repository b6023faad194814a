package io.tensorhold.server.app;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.invoke.MethodHandle;

/** Settings of the C library for a server's process, which RocksDB and Ratis share. */
final class NativeSettings {
  private static final int LC_MESSAGES = System.getProperty("os.name").equals("Linux") ? 5 : 6;

  private NativeSettings() {}

  /** Has what the process creates be for its own user. */
  static void restrictNewFiles() {
    MethodHandle umask = function("umask", FunctionDescriptor.of(JAVA_INT, JAVA_INT));
    try {
      var _ = (int) umask.invokeExact(0077);
    } catch (Throwable e) { // as method handles declare
      throw new IllegalStateException(e);
    }
  }

  /**
   * Keeps the texts of system errors from being translated, whatever the environment says. Neither
   * Java nor RocksDB gives their numbers, so a full disk or a missing file is known by its text.
   */
  static void useEnglishMessages() {
    MethodHandle setlocale =
        function("setlocale", FunctionDescriptor.of(ADDRESS, JAVA_INT, ADDRESS));
    try (Arena arena = Arena.ofConfined()) {
      var _ = (MemorySegment) setlocale.invokeExact(LC_MESSAGES, arena.allocateFrom("C"));
    } catch (Throwable e) {
      throw new IllegalStateException(e);
    }
  }

  @SuppressWarnings("restricted") // it calls a function of the C library
  private static MethodHandle function(String name, FunctionDescriptor type) {
    Linker linker = Linker.nativeLinker();
    return linker.downcallHandle(linker.defaultLookup().findOrThrow(name), type);
  }
}
