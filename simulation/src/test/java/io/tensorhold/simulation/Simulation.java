package io.tensorhold.simulation;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.SplittableRandom;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * A deterministic scheduler: the clock, the threads and the random numbers of everything that is
 * simulated.
 *
 * <p>One thread runs all simulated ones, each up to its next wait. The seed decides which runnable
 * thread goes next, and how long its slice takes; when none is runnable, time jumps to the next
 * timer. So a seed reproduces its history, and hours pass in seconds. Elasticsearch's
 * DeterministicTaskQueue and FoundationDB's simulator work alike, but this one needs no support in
 * the code under test: simulated threads are virtual threads with this scheduler, and {@link
 * SimulationLoader} replaces the system's clock.
 */
public final class Simulation {
  /** Longest slice of a thread: the time from one wait to the next. */
  private static final int MAX_SLICE_NANOS = 20_000;

  /** Slices without a timer after which a run fails: a livelock. */
  private static final int MAX_BUSY_STEPS = 2_000_000;

  private static final int MAX_NOTES = 400;
  private static final int OUTSIDE_MILLIS = 1000;
  private static final int MANY_THREADS = 1 << 14;

  private static @Nullable Simulation current;

  private final SplittableRandom random;
  private final PriorityQueue<Timer> timers = new PriorityQueue<>();
  private final List<Task> ready = new ArrayList<>();
  private final Queue<Task> fromOutside = new ConcurrentLinkedQueue<>();
  private final Thread driver = Thread.currentThread();
  private final List<String> findings = new ArrayList<>();
  private final List<String> notes = new ArrayList<>();
  private final Map<Class<?>, Object> parts = new HashMap<>();
  private final List<Host> hosts = new ArrayList<>();
  private final List<WeakReference<Thread>> threads = new ArrayList<>();
  private long nanos = 1_000_000_000L;
  private long events;
  private long trace;

  private final Monitors monitors = new Monitors();

  private record Task(Host host, Runnable run) {}

  /** A slice of a thread: what it does from one wait to the next. */
  record Slice(Thread thread, Runnable body) implements Runnable {
    @Override
    public void run() {
      body.run();
    }
  }

  /** A timer, which can be cancelled. */
  public static final class Timer implements Comparable<Timer> {
    private final long at;
    private final long order;
    private final Host host;
    private final Runnable run;
    private boolean cancelled;

    private Timer(long at, long order, Host host, Runnable run) {
      this.at = at;
      this.order = order;
      this.host = host;
      this.run = run;
    }

    /** Cancels the timer. */
    public void cancel() {
      cancelled = true;
    }

    @Override
    public int compareTo(Timer other) {
      return at != other.at ? Long.compare(at, other.at) : Long.compare(order, other.order);
    }
  }

  /** Creates a simulation for a seed, and makes it the current one. */
  public Simulation(long seed) {
    random = new SplittableRandom(seed);
    current = this;
  }

  /** The current simulation. */
  public static Simulation current() {
    Simulation now = current;
    if (now == null) {
      throw new IllegalStateException("no simulation is running");
    }
    return now;
  }

  /** Whether there is one. */
  static boolean running() {
    return current != null;
  }

  /** Nanoseconds of simulated time; each host's own clock is {@link Host#unixMillis}. */
  public long nanos() {
    return nanos;
  }

  /** The time as simulated code reads it: no two reads are equal. */
  long tick() {
    return ++nanos;
  }

  /** The only instance of a class in this simulation, such as its network. */
  public <T> T part(Class<T> kind, Function<Simulation, T> maker) {
    Object part = parts.get(kind);
    if (part == null) {
      part = maker.apply(this); // it may ask for others
      parts.put(kind, part);
    }
    return kind.cast(part);
  }

  /** The source of all random numbers. */
  public SplittableRandom random() {
    return random;
  }

  /** The number of events so far: slices of threads, and timers. */
  public long events() {
    return events;
  }

  /** A hash of the history. */
  public long trace() {
    return trace;
  }

  void born(Host host) {
    hosts.add(host);
  }

  /** Kills all hosts and frees what they have outside of the heap. */
  void end() {
    for (Host host : hosts) {
      host.kill();
      host.reap();
    }
  }

  void started(Thread thread) {
    threads.add(new WeakReference<>(thread));
    if (threads.size() % MANY_THREADS == 0) {
      threads.removeIf(one -> one.get() == null);
    }
  }

  /** Stack traces of the waiting threads of all hosts, without idle pool threads. */
  public List<String> waiting() {
    List<String> all = new ArrayList<>();
    for (WeakReference<Thread> reference : threads) {
      Thread thread = reference.get();
      if (thread != null && thread.isAlive()) {
        String stack =
            Arrays.stream(thread.getStackTrace())
                .map(StackTraceElement::toString)
                .collect(Collectors.joining("\n    "));
        if (!stack.contains("ThreadPoolExecutor.getTask")) {
          all.add(thread.getName() + " waits in\n    " + stack);
        }
      }
    }
    return all;
  }

  /** The findings: what went wrong. */
  public List<String> findings() {
    return findings;
  }

  /** Adds a finding, which ends the run. */
  public void find(String what) {
    findings.add("at %.3f s: %s".formatted(nanos / 1e9, what));
  }

  /** Logs an event that may explain a later finding. */
  public void note(String what) {
    notes.add("at %.3f s: %s".formatted(nanos / 1e9, what));
    if (notes.size() > MAX_NOTES) {
      notes.removeFirst();
    }
  }

  /** The latest logged events. */
  public List<String> notes() {
    return notes;
  }

  /** Runs a task on a host after a delay, unless the host is dead by then. */
  public Timer after(Host host, long delayNanos, Runnable run) {
    Timer timer = new Timer(nanos + Math.max(0, delayNanos), random.nextLong() >>> 1, host, run);
    timers.add(timer);
    return timer;
  }

  void ready(Host host, Runnable run) {
    if (calledFromOutside()) {
      fromOutside.add(new Task(host, run));
    } else {
      ready.add(new Task(host, run));
    }
  }

  /**
   * Whether the caller is a real thread outside of the simulation: RocksDB's, or one of the JDK.
   */
  boolean calledFromOutside() {
    Thread caller = Thread.currentThread();
    return caller != driver && !caller.isVirtual();
  }

  /**
   * Takes over the threads that were unblocked by real ones: those of RocksDB and of the JDK
   * sometimes hold a lock that a simulated thread waits for.
   *
   * @param wait whether nothing else can run
   */
  private void takeFromOutside(boolean wait) {
    for (int look = 0; wait && fromOutside.isEmpty() && look < OUTSIDE_MILLIS; look++) {
      try {
        Thread.sleep(1);
      } catch (InterruptedException e) {
        throw new IllegalStateException(e);
      }
    }
    List<Task> all = new ArrayList<>();
    for (Task task = fromOutside.poll(); task != null; task = fromOutside.poll()) {
      all.add(task);
    }
    all.sort(BY_THREAD); // real threads have any order
    ready.addAll(all);
  }

  /** A constant for the reason that {@link Monitors} gives. */
  private static final Comparator<Task> BY_THREAD = Comparator.comparingLong(Simulation::threadId);

  private static long threadId(Task task) {
    return task.run instanceof Slice slice ? slice.thread.threadId() : 0;
  }

  /**
   * Runs until a condition is met, nothing is left to do, or a time has passed; returns whether it
   * is met.
   */
  public boolean run(BooleanSupplier until, long mostNanos) {
    long end = nanos + mostNanos;
    long busy = 0;
    while (findings.isEmpty() && nanos < end) {
      if (until.getAsBoolean()) {
        return true;
      }
      Timer next = timers.peek();
      monitors.awaitReleased();
      if (!fromOutside.isEmpty() || (next == null && ready.isEmpty())) {
        takeFromOutside(next == null && ready.isEmpty());
      }
      if (next != null && (ready.isEmpty() || next.at <= nanos)) {
        timers.remove();
        if (!next.cancelled) {
          busy = 0;
          nanos = Math.max(nanos, next.at);
          run(next.host, next.run);
        }
      } else if (ready.isEmpty()) {
        return until.getAsBoolean();
      } else {
        if (++busy > MAX_BUSY_STEPS) {
          find("threads keep each other busy: " + MAX_BUSY_STEPS + " steps without a timer");
        }
        nanos += random.nextInt(MAX_SLICE_NANOS);
        Task task = any();
        run(task.host, task.run);
      }
    }
    return findings.isEmpty() && until.getAsBoolean();
  }

  /** Removes a random task from those that are ready. */
  private Task any() {
    int which = random.nextInt(ready.size());
    Task last = ready.removeLast();
    return which < ready.size() ? ready.set(which, last) : last;
  }

  private void run(Host host, Runnable slice) {
    if (host.defers(slice)) {
      return;
    }
    events++;
    trace = trace * 0x9E3779B97F4A7C15L + nanos * 31 + host.hashCode();
    host.run(slice);
    if (slice instanceof Slice of) {
      while (Monitors.awaitJvm(of.thread)) {
        unschedule(of.thread, ready);
        unschedule(of.thread, fromOutside);
        host.run(slice);
      }
      monitors.ended(host, of.thread);
    }
  }

  /** Without a lambda, for the reason that {@link Monitors} gives. */
  private static void unschedule(Thread thread, Iterable<Task> tasks) {
    for (Iterator<Task> each = tasks.iterator(); each.hasNext(); ) {
      if (threadId(each.next()) == thread.threadId()) {
        each.remove();
      }
    }
  }
}
