package io.tensorhold.client;

import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.WorkerReport;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.locks.LockSupport;

/**
 * Keeps the session of a worker alive until it is stopped or the session has ended. Thread-safe.
 *
 * <p>It has a platform thread: the program may compute on as many virtual threads as there are
 * processors, and others would not run for longer than a lease.
 */
final class Heartbeat {
  private static final int BEATS_PER_LEASE = 3;
  private static final long FIRST_PAUSE_NANOS = 250_000_000;

  /** Limit on the reports of one heartbeat; if there are more, the latest are sent. */
  private static final int REPORTS = 64;

  private final ClusterConnection cluster;
  private final JoinModelResponse joined;
  private final Deque<WorkerReport> reports = new ArrayDeque<>();
  private final Thread thread;
  private volatile boolean stopped;

  /**
   * Begins to beat.
   *
   * @param unnamed the worker has named no rank. The joins of its job's other processes may then
   *     wait for a heartbeat while their ranks' time runs out, so the first ones come soon
   */
  Heartbeat(ClusterConnection cluster, JoinModelResponse joined, boolean unnamed) {
    this.cluster = cluster;
    this.joined = joined;
    boolean soon = unnamed && joined.getWorkers() > 1;
    this.thread = Thread.ofPlatform().daemon().name("tensorhold-heartbeat").start(() -> run(soon));
  }

  /** Sends a report with the next heartbeat. */
  void report(WorkerReport report) {
    synchronized (reports) {
      if (reports.size() == REPORTS) {
        reports.removeFirst();
      }
      reports.add(report);
    }
  }

  void stop() {
    stopped = true;
    LockSupport.unpark(thread);
  }

  private void run(boolean soon) {
    Duration pause = Duration.ofMillis(joined.getLeaseMs() / BEATS_PER_LEASE);
    long age = 0;
    while (!stopped && !cluster.closed()) {
      long nanos = pause.toNanos();
      nanos = soon ? Math.min(nanos, Math.max(FIRST_PAUSE_NANOS, age / 4)) : nanos;
      age += nanos;
      LockSupport.parkNanos(nanos);
      try {
        if (!stopped) {
          HeartbeatRequest request = request();
          // A leader that hangs may have a successor, which begins the lease anew.
          cluster.heartbeat(request, pause);
        }
      } catch (TensorholdException e) {
        if (e.reason().startsWith("SESSION_")) {
          return; // The next push says so.
        }
      }
    }
  }

  private HeartbeatRequest request() {
    HeartbeatRequest.Builder request =
        HeartbeatRequest.newBuilder().setSession(joined.getSession());
    synchronized (reports) {
      request.addAllReports(reports);
      reports.clear();
    }
    return request.build();
  }
}
