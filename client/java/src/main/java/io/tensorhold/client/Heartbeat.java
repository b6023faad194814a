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

  /** Limit on the reports of one heartbeat; if there are more, the latest are sent. */
  private static final int REPORTS = 64;

  private final ClusterConnection cluster;
  private final JoinModelResponse joined;
  private final Deque<WorkerReport> reports = new ArrayDeque<>();
  private final Thread thread;
  private volatile boolean stopped;

  Heartbeat(ClusterConnection cluster, JoinModelResponse joined) {
    this.cluster = cluster;
    this.joined = joined;
    this.thread = Thread.ofPlatform().daemon().name("tensorhold-heartbeat").start(this::run);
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

  private void run() {
    Duration pause = Duration.ofMillis(joined.getLeaseMs() / BEATS_PER_LEASE);
    while (!stopped && !cluster.closed()) {
      LockSupport.parkNanos(pause.toNanos());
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
