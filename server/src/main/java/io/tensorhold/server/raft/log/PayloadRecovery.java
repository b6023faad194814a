package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.log.PayloadIndex.Location;
import io.tensorhold.server.raft.log.RatisSegment.Entry;
import java.io.IOException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Recovery of a group's log whose last payloads are missing, before Ratis starts.
 *
 * <p>Every entry that the database does not hold yet must have its payload. Both are fsynced in
 * parallel, and acknowledged when both are on disk. So where the last payloads are missing, the log
 * is truncated: a kill or a loss of power came in between, or before an fsync that the policy
 * delays. But if the record of a later payload or the {@link SyncMark} says that the missing one
 * was fsynced, that one is damaged. It may have been acknowledged, and the server does not start.
 */
public final class PayloadRecovery {
  private static final Logger logger = LoggerFactory.getLogger(PayloadRecovery.class);

  private PayloadRecovery() {}

  /**
   * Checks the payloads after an index, and truncates the log where the last ones are missing.
   *
   * @param databaseIndex up to which the database holds all entries
   * @throws IOException if a payload is damaged, with what to do about it; or if the disk can't
   *     read one now, which says nothing of what was acknowledged
   */
  public static void run(GroupLog log, long databaseIndex) throws IOException {
    run(log, PayloadIndex.scan(log), databaseIndex);
  }

  static void run(GroupLog log, PayloadIndex payloads, long databaseIndex) throws IOException {
    Entry missing = null;
    String fault = null;
    long lastIndex = -1;
    SyncMark mark = null;
    boolean marked = false; // the missing entry, or a later one
    List<Location> whole = new ArrayList<>();
    for (RatisSegment segment : RatisSegment.list(log)) {
      for (Entry entry : segment.entries()) {
        lastIndex = entry.index();
        marked |= mark != null && mark.covers(entry);
        PayloadReference reference = entry.reference();
        if (reference == null || entry.index() <= databaseIndex) {
          continue;
        }
        String here = fault(payloads, entry, reference);
        if (missing == null && here == null) {
          whole.add(Objects.requireNonNull(payloads.find(entry.term(), entry.index())));
        } else if (missing == null) {
          missing = entry;
          fault = here;
          mark = SyncMark.read(log); // only now: a whole log starts with an unreadable one
          marked = mark != null && mark.covers(entry);
        } else if (here == null
            && payloads.completeIndex(entry.term(), entry.index()) >= missing.index()) {
          throw lost(fault);
        }
      }
    }
    if (missing != null) {
      if (Files.notExists(log.payloads())) { // it is durable before the first entry
        throw lost(log.payloads() + " is gone");
      }
      Location at = payloads.find(missing.term(), missing.index());
      if (mark != null && marked && (at == null || !mark.precedes(at))) {
        throw lost(fault);
      }
      logger.warn(
          "{}: truncated from index {} to {}, which were not acknowledged, or not yet fsynced under"
              + " raft.fsync ({})",
          log.directory(),
          missing.index(),
          lastIndex,
          fault);
      RatisSegment.truncate(log, missing);
    }
    if (!whole.isEmpty()) {
      syncLast(log, whole);
      try (SyncMark.Writer writer = new SyncMark.Writer(log)) {
        writer.set(whole.getLast());
      }
    } else if (lastIndex < 0) {
      // The database may be an older copy: entries come again whose records were recycled.
      Files.deleteIfExists(log.syncMark());
    }
  }

  /** Writes the records of the last segment again whose fsync may have failed. */
  private static void syncLast(GroupLog log, List<Location> whole) throws IOException {
    SyncMark mark;
    try {
      mark = SyncMark.read(log);
    } catch (IOException unreadable) {
      mark = null;
    }
    Location last = whole.getLast();
    for (Location one : whole) {
      if (one.segment().equals(last.segment()) && (mark == null || mark.precedes(one))) {
        FileUtil.rewrite(last.segment(), one.offset(), last.end());
        return;
      }
    }
  }

  private static IOException lost(@Nullable String fault) {
    return new IOException(
        fault
            + ": restore the data directory from a backup, or remove this server from the"
            + " cluster and let it join again with an empty one");
  }

  private static @Nullable String fault(
      PayloadIndex payloads, Entry entry, PayloadReference reference) throws IOException {
    try {
      var _ = payloads.read(entry.term(), entry.index(), reference);
      return null;
    } catch (PayloadIndex.LostPayloadException e) {
      return e.getMessage();
    }
  }
}
