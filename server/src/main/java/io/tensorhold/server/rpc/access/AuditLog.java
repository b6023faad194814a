package io.tensorhold.server.rpc.access;

import io.tensorhold.wire.VisibleText;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.spi.LoggingEventBuilder;

/**
 * One event for each call that changes models, servers or access, and for each refusal: who, from
 * where, what, on which model, server or identity, and the result. Written before the caller gets
 * its answer. Requests themselves, with their tokens and values, are not in it.
 *
 * <p>Anybody can be refused, as often as he likes, and the log keeps a number of bytes. So of the
 * refusals of an hour only some are written, and of each kind only a few; the others are counted.
 * The same holds, apart from refusals, for changes that a trainer may make at each step. At that
 * rate the other changes of weeks are there.
 *
 * <p>Those are all written, or a caller could hide one behind many. What an identity changes beyond
 * its share of an hour goes to a log of its own, where it pushes out no lines of quiet identities.
 */
public final class AuditLog {
  /** Added to the names of the logger and of its file for changes beyond an identity's share. */
  public static final String EXCESS = ".excess";

  /** An identity's share of an hour; the files hold that of three weeks. */
  private static final long SHARE_BYTES = 1 << 20;

  /** Of a line, besides its values. */
  private static final int LINE_BYTES = 100;

  /** Events of an hour that a {@link Quota} lets through. */
  private static final int HOURLY = 1000;

  /** Those among them of one kind. */
  private static final int ALIKE = 50;

  private static final long HOUR = TimeUnit.HOURS.toNanos(1);
  private static final int TEXT_BYTES = 1024;

  private final Logger log;
  private final Logger excess;
  private final LongSupplier nanos;

  private final Quota refusals;
  private final Quota frequent;

  /** Estimated bytes of each identity's changes since {@link #sharesSince}; guarded by this. */
  private final Map<String, Long> shares = new HashMap<>();

  private long sharesSince;

  /** Events of the logger with a name, which the application sends to a file. */
  public AuditLog(String logger) {
    this(logger, System::nanoTime);
  }

  AuditLog(String logger, LongSupplier nanos) {
    log = LoggerFactory.getLogger(logger);
    excess = LoggerFactory.getLogger(logger + EXCESS);
    this.nanos = nanos;
    sharesSince = nanos.getAsLong();
    refusals = new Quota("refusals", "refused");
    frequent = new Quota("changes of hyper-parameters", "changed");
  }

  /**
   * Writes a change that was made, or may have been.
   *
   * @param detail see {@link AuditDetail}
   */
  void done(String who, String from, String method, String on, String result, String detail) {
    int bytes =
        LINE_BYTES + (who + from + method + on + detail).getBytes(StandardCharsets.UTF_8).length;
    // A long change of access must not hide its last grants.
    boolean whole = method.equals("Access/ChangeAccess");
    String shown = whole ? VisibleText.of(on) : VisibleText.of(on, TEXT_BYTES);
    write(takeShare(who, from, bytes) ? log : excess, who, from, method, shown, result, detail);
  }

  /** Counts a change; false if the identity has used up its share. */
  private synchronized boolean takeShare(String who, String from, int bytes) {
    if (nanos.getAsLong() - sharesSince > HOUR) {
      sharesSince = nanos.getAsLong();
      shares.clear();
    }
    long taken = shares.merge(who, (long) bytes, Long::sum);
    if (taken > SHARE_BYTES && taken - bytes <= SHARE_BYTES) {
      write(who, from, "", "", "further changes of this hour are in the file *" + EXCESS, "");
    }
    return taken <= SHARE_BYTES;
  }

  /** Writes a change that may come at each step, unless there were too many in this hour. */
  void doneOften(String who, String from, String method, String on, String result) {
    if (frequent.allows(new Kind(who, from, method, on))) {
      write(who, from, method, on, result, "");
    }
  }

  /** Writes a refusal, unless there were too many in this hour. */
  void refused(String who, String from, String method, String on, String reason) {
    if (refusals.allows(new Kind(who, from, method, ""))) {
      write(who, from, method, on, reason, "");
    }
  }

  /** Writes the counts of an hour that has ended. */
  void tick() {
    refusals.tick();
    frequent.tick();
  }

  /** Writes the counts so far, before the server stops. */
  void writeCounts() {
    refusals.writeCount();
    frequent.writeCount();
  }

  private record Kind(String who, String from, String method, String on) {}

  /** Lets some events of an hour through, and counts the others. */
  private final class Quota {
    private final String events;
    private final String verb;

    /** Of this hour. */
    private final Map<Kind, Integer> written = new HashMap<>();

    /** The same by {@link Caller#addresses}. */
    private final Map<String, Integer> byAddress = new HashMap<>();

    private long hour = nanos.getAsLong();
    private int all;
    private long left;

    Quota(String events, String verb) {
      this.events = events;
      this.verb = verb;
    }

    synchronized void writeCount() {
      if (left > 0) {
        write("", "", "", "", "%d more %s within an hour".formatted(left, events), "");
        left = 0;
      }
    }

    synchronized void tick() {
      if (nanos.getAsLong() - hour > HOUR) {
        writeCount();
        hour = nanos.getAsLong();
        written.clear();
        byAddress.clear();
        all = 0;
      }
    }

    synchronized boolean allows(Kind kind) {
      tick();
      List<String> address = Caller.addresses(kind.from);
      int free = HOURLY - all;
      for (String part : address) {
        free -= byAddress.getOrDefault(part, 0); // each gets as much as it leaves free
      }
      if (free <= 0) {
        left++;
        return false;
      }
      int alike = written.merge(kind, 1, Integer::sum);
      if (alike > ALIKE) {
        left++;
        if (alike == ALIKE + 1) {
          count(address);
          String result = verb + " again: only counted from here on";
          write(kind.who, kind.from, kind.method, kind.on, result, "");
        }
        return false;
      }
      count(address);
      return true;
    }

    private void count(List<String> address) {
      all++;
      address.forEach(part -> byAddress.merge(part, 1, Integer::sum));
    }
  }

  private void write(
      String who, String from, String method, String on, String result, String detail) {
    write(log, who, from, method, VisibleText.of(on, TEXT_BYTES), result, detail);
  }

  private static void write(
      Logger to, String who, String from, String method, String on, String result, String detail) {
    LoggingEventBuilder event =
        to.atInfo()
            .addKeyValue("who", who)
            .addKeyValue("from", from)
            .addKeyValue("method", method)
            .addKeyValue("on", on)
            .addKeyValue("result", result);
    if (!detail.isEmpty()) {
      event = event.addKeyValue("detail", VisibleText.of(detail, 2 * TEXT_BYTES));
    }
    event.log("audit");
  }
}
