package io.tensorhold.cli;

import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.lang.invoke.MethodHandle;
import java.nio.file.Files;
import java.nio.file.Path;

/** Whether people see what is printed, at once and in colours. */
final class Terminal {
  /** Whether standard output is a terminal. */
  static final boolean OUT = isTerminal(1);

  /** Whether standard error is a terminal. */
  static final boolean ERR = isTerminal(2);

  /** Colours are for people alone, and for none who does not want them (no-color.org). */
  private static final boolean COLOURS =
      OUT && ERR && value("NO_COLOR").isEmpty() && !value("TERM").equals("dumb");

  /** The type of a file in its mode, and two of its values: see inode(7). */
  private static final int TYPE = 0170000;

  private static final int PIPE = 0010000;
  private static final int SOCKET = 0140000;

  /** POLLERR and POLLHUP of poll(2). */
  private static final int BROKEN = 0x8 | 0x10;

  private Terminal() {}

  /** Loaded only by commands that wait for long: linking takes time. */
  private static final class Poll {
    @SuppressWarnings("restricted") // it calls a function of the C library
    static final MethodHandle CALL =
        Linker.nativeLinker()
            .downcallHandle(
                Linker.nativeLinker().defaultLookup().findOrThrow("poll"),
                FunctionDescriptor.of(
                    ValueLayout.JAVA_INT,
                    ValueLayout.ADDRESS,
                    ValueLayout.JAVA_LONG,
                    ValueLayout.JAVA_INT));
  }

  /**
   * Whether the process that read standard output has closed it, as head does. A write would tell
   * too, but the next one may be days away.
   */
  static boolean readerHasLeft() {
    if (!outputIsPipe()) {
      return false;
    }
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment asked = arena.allocateFrom(ValueLayout.JAVA_INT, 1, 0); // fd, events, revents
      int ready = (int) Poll.CALL.invokeExact(asked, 1L, 0);
      return System.out.checkError()
          || (ready > 0 && (asked.get(ValueLayout.JAVA_SHORT, 6) & BROKEN) != 0);
    } catch (Throwable e) { // as method handles declare
      throw new IllegalStateException(e);
    }
  }

  /** Whether standard output goes to a process, which may stop reading once it has enough. */
  static boolean outputIsPipe() {
    try {
      int type = (int) Files.getAttribute(Path.of("/dev/fd/1"), "unix:mode") & TYPE;
      return type == PIPE || type == SOCKET;
    } catch (IOException unknown) {
      return false;
    }
  }

  /**
   * Whether a person has typed this command and waits for it. An interactive shell makes each
   * command the leader of the terminal's foreground process group; the commands of a script stay in
   * the script's group. False without Linux's /proc.
   */
  static boolean commandIsTyped() {
    if (!ERR || !isTerminal(0)) {
      return false;
    }
    try {
      String stat = Files.readString(Path.of("/proc/self/stat"));
      // After the name: state, parent, group, session, terminal, foreground group; see proc(5).
      String foreground = stat.substring(stat.lastIndexOf(") ") + 2).split(" ", -1)[5];
      return stat.startsWith(foreground + " ");
    } catch (IOException noLinux) {
      return false;
    }
  }

  private static String value(String variable) {
    return System.getenv().getOrDefault(variable, "");
  }

  @SuppressWarnings("SystemConsoleNull") // it is null when standard input or output is none
  private static boolean isTerminal(int descriptor) {
    try {
      String target =
          Files.readSymbolicLink(Path.of("/proc/self/fd", String.valueOf(descriptor))).toString();
      return target.startsWith("/dev/pts/") || target.startsWith("/dev/tty");
    } catch (IOException noLinux) {
      return System.console() != null && System.console().isTerminal();
    }
  }

  static boolean colours() {
    return COLOURS;
  }

  static String bold(String text) {
    return COLOURS ? "\u001b[1m" + text + "\u001b[0m" : text;
  }

  static String red(String text) {
    return COLOURS ? "\u001b[31m" + text + "\u001b[0m" : text;
  }
}
