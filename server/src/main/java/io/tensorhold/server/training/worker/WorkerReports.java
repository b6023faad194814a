package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.WorkerReport;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** What the live workers have reported of their steps, for people. Not thread-safe. */
final class WorkerReports {
  /** Reports of a worker. */
  private static final int KEPT = 400;

  /**
   * Estimated heap of all reports. They take less than a quarter of it in an answer, which fits.
   */
  private static final long BYTES = 16 << 20;

  private final Map<Long, List<WorkerReport>> bySession = new HashMap<>();

  /** Refuses reports that are too many or too large. */
  static void check(List<WorkerReport> reports) {
    require("reports", reports.size(), Limits.REPORTS);
    for (WorkerReport report : reports) {
      require("reports.values", report.getValuesCount(), Limits.REPORTED_VALUES);
      for (String name : report.getValuesMap().keySet()) {
        require(
            "the name of a reported value, in bytes",
            name.getBytes(StandardCharsets.UTF_8).length,
            Limits.REPORTED_NAME_BYTES);
      }
    }
  }

  private static void require(String what, int value, int limit) {
    if (value > limit) {
      throw new Refusal(
              Reason.REQUEST_INVALID, "%s: value=%d allowed=0..%d".formatted(what, value, limit))
          .with("value", value)
          .with("limit", limit);
    }
  }

  void add(long session, List<WorkerReport> reports) {
    if (reports.isEmpty()) {
      return;
    }
    long before = share();
    bySession.computeIfAbsent(session, one -> new ArrayList<>()).addAll(reports);
    long share = share();
    if (share < before) {
      bySession.replaceAll((_, all) -> thinned(all, share));
    } else {
      bySession.computeIfPresent(session, (_, all) -> thinned(all, share));
    }
  }

  /** Bytes for each worker. It changes only when their number passes a power of two. */
  private long share() {
    return BYTES / Math.max(1, 2 * Integer.highestOneBit(bySession.size()));
  }

  /** Drops every other report of the older half until the rest fit. The latest goes last. */
  private static List<WorkerReport> thinned(List<WorkerReport> reports, long share) {
    List<WorkerReport> all = reports;
    while (all.size() > KEPT || all.stream().mapToLong(WorkerReports::heap).sum() > share) {
      List<WorkerReport> fewer = new ArrayList<>();
      for (int i = all.size() < 4 ? 1 : 0; i < all.size(); i++) {
        if (i % 2 == 0 || i >= all.size() / 2) {
          fewer.add(all.get(i));
        }
      }
      all = fewer;
    }
    return all;
  }

  private static long heap(WorkerReport report) {
    return 256 + 64L * report.getValuesCount() + 4L * report.getSerializedSize();
  }

  List<WorkerReport> of(long session) {
    return List.copyOf(bySession.getOrDefault(session, List.of()));
  }

  void retain(Set<Long> sessions) {
    bySession.keySet().retainAll(sessions);
  }
}
