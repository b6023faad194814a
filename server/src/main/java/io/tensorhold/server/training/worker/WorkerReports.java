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
  /** Of a worker; beyond them, every other of the older half is dropped. */
  private static final int KEPT = 400;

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
    List<WorkerReport> all = bySession.computeIfAbsent(session, one -> new ArrayList<>());
    all.addAll(reports);
    if (all.size() > KEPT) {
      List<WorkerReport> thinned = new ArrayList<>();
      for (int i = 0; i < all.size(); i++) {
        if (i % 2 == 0 || i >= KEPT / 2) {
          thinned.add(all.get(i));
        }
      }
      bySession.put(session, thinned);
    }
  }

  List<WorkerReport> of(long session) {
    return List.copyOf(bySession.getOrDefault(session, List.of()));
  }

  void retain(Set<Long> sessions) {
    bySession.keySet().retainAll(sessions);
  }
}
