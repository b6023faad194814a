package io.tensorhold.simulation;

import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Predicate;

/**
 * Simulated threads that wait to enter a {@code synchronized} block.
 *
 * <p>The JVM makes such a thread runnable by a thread of its own, the unblocker, and so in real
 * time. Simulated time must not pass until that has happened: on a busy machine minutes would.
 *
 * <p>Its lambdas are constants. Linking one takes a monitor of the JDK, which may have been
 * promised to the blocked thread, and only the caller can run that thread.
 */
final class Monitors {
  private static final Field RELEASED = releasedField();
  private static final Thread UNBLOCKER = unblocker();
  private static final Predicate<Host> IS_DEAD = Host::dead;
  private static final Predicate<Thread> IS_RELEASED = Monitors::isReleased;
  private static final Predicate<Thread> HAS_ENTERED = Monitors::hasEntered;

  private final Map<Thread, Host> blocked = new HashMap<>();

  private static Field releasedField() {
    try {
      Field field = Class.forName("java.lang.VirtualThread").getDeclaredField("onWaitingList");
      field.setAccessible(true);
      var _ = field.getBoolean(Thread.ofVirtual().unstarted(() -> {})); // links its accessor
      return field;
    } catch (ReflectiveOperationException e) {
      throw new IllegalStateException("threads that wait for monitors: this needs JDK 25", e);
    }
  }

  private static Thread unblocker() {
    return Thread.getAllStackTraces().keySet().stream()
        .filter(thread -> thread.getName().equals("VirtualThread-unblocker"))
        .findAny()
        .orElseThrow();
  }

  /** Notes a thread whose slice has ended. */
  void ended(Host host, Thread thread) {
    if (thread.getState() == Thread.State.BLOCKED) {
      blocked.put(thread, host);
    }
  }

  /**
   * Waits until every thread whose monitor was released is runnable. The unblocker unmarks a thread
   * before it hands it over, so it has to be idle, too.
   */
  void awaitReleased() {
    if (!blocked.isEmpty()) {
      blocked.values().removeIf(IS_DEAD); // these may wait forever
    }
    if (blocked.isEmpty()) {
      return;
    }
    while (blocked.keySet().stream().anyMatch(IS_RELEASED) || !unblockerWaits()) {
      Thread.onSpinWait();
    }
    blocked.keySet().removeIf(HAS_ENTERED);
  }

  private static boolean hasEntered(Thread thread) {
    return thread.getState() != Thread.State.BLOCKED;
  }

  private static boolean isReleased(Thread thread) {
    try {
      return thread.getState() == Thread.State.BLOCKED && RELEASED.getBoolean(thread);
    } catch (IllegalAccessException e) {
      throw new IllegalStateException(e);
    }
  }

  private static boolean unblockerWaits() {
    StackTraceElement[] stack = UNBLOCKER.getStackTrace();
    return stack.length > 0 && stack[0].getMethodName().equals("takeVirtualThreadListToUnblock");
  }
}
