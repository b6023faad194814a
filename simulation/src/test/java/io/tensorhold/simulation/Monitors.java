package io.tensorhold.simulation;

import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.function.Predicate;

/**
 * Simulated threads that wait to enter a {@code synchronized} block.
 *
 * <p>The JVM makes such a thread runnable by a thread of its own, the unblocker, and so in real
 * time. Simulated time must not pass until that has happened: on a busy machine minutes would.
 *
 * <p>The JVM's threads also hold monitors, after each garbage collection: those of reference queues
 * and of cleaners, which every open and close of a file takes. A wait for one of these is no part
 * of the history, so the slice that it has interrupted goes on before anything else.
 *
 * <p>Its lambdas are constants. Linking one takes a monitor of the JDK, which may have been
 * promised to the blocked thread, and only the caller can run that thread.
 */
final class Monitors {
  private static final Field RELEASED = field("onWaitingList");
  private static final Field STATE = field("state");
  private static final Object BLOCKED = read(field("BLOCKED"), Thread.currentThread());
  private static final Object UNBLOCKED = read(field("UNBLOCKED"), Thread.currentThread());
  private static final Thread UNBLOCKER = unblocker();
  private static final Predicate<Host> IS_DEAD = Host::dead;
  private static final Predicate<Thread> IS_RELEASED = Monitors::isReleased;
  private static final Predicate<Thread> HAS_ENTERED = Monitors::hasEntered;

  static { // links what reads the stack of a virtual thread
    Semaphore done = new Semaphore(0);
    Thread parked = Thread.startVirtualThread(done::acquireUninterruptibly);
    while (parked.getState() != Thread.State.WAITING) {
      Thread.onSpinWait();
    }
    var _ = parked.getStackTrace();
    done.release();
  }

  private final Map<Thread, Host> blocked = new HashMap<>();

  private static Field field(String name) {
    try {
      Field field = Class.forName("java.lang.VirtualThread").getDeclaredField(name);
      field.setAccessible(true);
      var _ = field.get(Thread.ofVirtual().unstarted(() -> {})); // links its accessor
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

  /**
   * If a thread has stopped at a monitor of the JVM's threads, waits until it was handed to its
   * scheduler again, which may happen more than once.
   *
   * @return whether it has stopped there
   */
  static boolean awaitJvm(Thread thread) {
    Object state = read(STATE, thread);
    if (!state.equals(BLOCKED) && !state.equals(UNBLOCKED)) {
      return false;
    }
    String at = thread.getStackTrace()[0].getClassName();
    if (!at.startsWith("java.lang.ref.") && !at.startsWith("jdk.internal.ref.")) {
      return false;
    }
    while (!hasEntered(thread) || !unblockerWaits()) {
      Thread.onSpinWait();
    }
    return true;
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
    return thread.getState() == Thread.State.BLOCKED && (Boolean) read(RELEASED, thread);
  }

  private static Object read(Field field, Thread thread) {
    try {
      return field.get(thread);
    } catch (IllegalAccessException e) {
      throw new IllegalStateException(e);
    }
  }

  private static boolean unblockerWaits() {
    StackTraceElement[] stack = UNBLOCKER.getStackTrace();
    return stack.length > 0 && stack[0].getMethodName().equals("takeVirtualThreadListToUnblock");
  }
}
