package io.tensorhold.bench;

import com.sun.management.ThreadMXBean;
import com.sun.tools.attach.AttachNotSupportedException;
import com.sun.tools.attach.VirtualMachine;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import javax.management.remote.JMXConnector;
import javax.management.remote.JMXConnectorFactory;
import javax.management.remote.JMXServiceURL;

/**
 * Measures work on this process and on servers beside it. Prints lines of a name and a value, one
 * for each repetition: GB/s, CPU seconds of all processes for each GB, bytes of heap that the
 * client and the servers allocate for each MiB; and percentiles of latencies, in microseconds.
 */
final class Gauge implements AutoCloseable {
  private static final int MOST_LATENCIES = 1 << 21;

  private final List<ProcessHandle> processes = new ArrayList<>();
  private final List<JMXConnector> connections = new ArrayList<>();
  private final List<ThreadMXBean> servers = new ArrayList<>();
  private final ThreadMXBean client = (ThreadMXBean) ManagementFactory.getThreadMXBean();
  private final double seconds;
  private final double warmup;
  private final int repetitions;

  /** Moves bytes for so many seconds; gives how many. */
  interface Work {
    long run(double seconds);
  }

  /**
   * A gauge for servers of this machine.
   *
   * @param pids of the servers, with commas between; a dash: they can't be measured from here
   * @param seconds of each repetition
   * @param warmup seconds before the first
   * @param repetitions 0: work is done in {@link Turns}
   */
  @SuppressWarnings("BanJNDI") // the address is that of a process of ours on this machine
  Gauge(String pids, double seconds, double warmup, int repetitions) throws IOException {
    this.seconds = seconds;
    this.warmup = warmup;
    this.repetitions = repetitions;
    processes.add(ProcessHandle.current());
    for (String pid : pids.equals("-") ? new String[0] : pids.split(",", -1)) {
      processes.add(ProcessHandle.of(Long.parseLong(pid)).orElseThrow());
      JMXConnector connection = JMXConnectorFactory.connect(new JMXServiceURL(agent(pid)));
      connections.add(connection);
      servers.add(
          ManagementFactory.newPlatformMXBeanProxy(
              connection.getMBeanServerConnection(),
              ManagementFactory.THREAD_MXBEAN_NAME,
              ThreadMXBean.class));
    }
  }

  private static String agent(String pid) throws IOException {
    try {
      VirtualMachine server = VirtualMachine.attach(pid);
      try {
        return server.startLocalManagementAgent();
      } finally {
        server.detach();
      }
    } catch (AttachNotSupportedException e) {
      throw new IOException("process %s is no server that can be measured".formatted(pid), e);
    }
  }

  void measure(String name, Work work) {
    if (repetitions == 0) {
      Turns.take(work::run);
      return;
    }
    work.run(warmup);
    for (int i = 0; i < repetitions; i++) {
      double cpu = cpuSeconds();
      long allocated = client.getTotalThreadAllocatedBytes();
      long byServers = allocatedByServers();
      long started = System.nanoTime();
      double bytes = work.run(seconds);
      double elapsed = (System.nanoTime() - started) / 1e9;
      double mib = bytes / (1 << 20);
      print(name + "-gbs", bytes / 1e9 / elapsed);
      print(name + "-cpu-s-per-gb", (cpuSeconds() - cpu) / (bytes / 1e9));
      print(
          name + "-client-heap-bytes-per-mib",
          (client.getTotalThreadAllocatedBytes() - allocated) / mib);
      print(name + "-server-heap-bytes-per-mib", (allocatedByServers() - byServers) / mib);
    }
  }

  int repetitions() {
    return repetitions;
  }

  /** Runs something again and again, each time when the one before has ended. */
  void latency(String name, Runnable once) {
    long[] nanos = new long[MOST_LATENCIES];
    int count = 0;
    long started = System.nanoTime();
    long from = started;
    double end = warmup + seconds * repetitions;
    boolean warm = false;
    while ((from - started) / 1e9 < end && count < nanos.length) {
      once.run();
      long now = System.nanoTime();
      nanos[count++] = now - from;
      from = now;
      if (!warm && (now - started) / 1e9 > warmup) {
        warm = true;
        count = 0;
      }
    }
    percentiles(name, nanos, count);
  }

  /** Prints the exact percentiles of the first {@code count} latencies, which are put in order. */
  static void percentiles(String name, long[] nanos, int count) {
    Arrays.sort(nanos, 0, count);
    print(name + "-p50-us", nanos[count / 2] / 1e3);
    print(name + "-p99-us", nanos[(int) (count * 0.99)] / 1e3);
    print(name + "-p999-us", nanos[(int) (count * 0.999)] / 1e3);
  }

  private double cpuSeconds() {
    double sum = 0;
    for (ProcessHandle process : processes) {
      sum += process.info().totalCpuDuration().orElse(Duration.ZERO).toNanos() / 1e9;
    }
    return sum;
  }

  private long allocatedByServers() {
    return servers.stream().mapToLong(ThreadMXBean::getTotalThreadAllocatedBytes).sum();
  }

  static void print(String name, double value) {
    System.out.printf(Locale.ROOT, "%s %.4f%n", name, value);
  }

  @Override
  public void close() throws IOException {
    for (JMXConnector connection : connections) {
      connection.close();
    }
  }
}
