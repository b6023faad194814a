package io.tensorhold.server.rpc.call;

import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.rpc.call.Connections.Call;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Decides who may use the number of a session. Shards recognise duplicates by that number, whatever
 * the model, so pushes under another's number would make that one's own disappear.
 *
 * <p>A worker's number is shown in the status, and is of use only to the identity that has joined,
 * while it may push to the worker's model. Any other is known to its owner alone, and its tag is
 * short enough to be found by trying: an identity that has named too many wrong numbers is refused
 * whatever it names. Thread-safe.
 */
public final class SessionGuard {
  private static final Logger log = LoggerFactory.getLogger(SessionGuard.class);

  /** What a wrong number costs: ten a second make years of a search among 2^30. */
  private static final long GUESS_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  /** Debt that is free of charge, as of a program that outlives its cluster. */
  private static final long FREE_NANOS = 100 * GUESS_NANOS;

  private static final long WARNING_NANOS = TimeUnit.MINUTES.toNanos(10);

  private final ClusterLogs node;
  private final LongSupplier nanos;

  /** By identity, when its wrong numbers are paid off: a leaky bucket. Nearly always empty. */
  private final Map<String, Long> paidAt = new ConcurrentHashMap<>();

  /** Identities that the log has named lately. */
  private final Map<String, Long> warnedAt = new ConcurrentHashMap<>();

  public SessionGuard(ClusterLogs node, LongSupplier nanos) {
    this.node = node;
    this.nanos = nanos;
  }

  /**
   * Refuses a session that the present caller can't use.
   *
   * @param model id of the model that the caller may push to; 0: none
   * @throws Refusal SESSION_UNKNOWN; UNAVAILABLE after too many of those, or while the catalog
   *     can't catch up
   */
  public void require(long session, long model) {
    if (!paidAt.isEmpty()) {
      requireNoDebt(Call.current().caller().name());
    }
    try {
      node.catalogCache().requireSession(session);
      CatalogCache.Session known = node.catalogCache().session(session);
      WorkerSession worker = known.worker();
      if (worker != null && worker.getModelId() != model) {
        requireGrant(worker);
      }
      if (!known.identity().isEmpty()) {
        requireIdentity(session, known.identity());
      }
    } catch (Refusal refusal) {
      if (refusal.reason() == Reason.SESSION_UNKNOWN) {
        charge(Call.current().caller());
      }
      throw refusal;
    }
  }

  private static void requireIdentity(long session, String identity) {
    Principal caller = Call.current().caller();
    if (!caller.name().equals(identity) && !caller.operates()) {
      String number = Long.toUnsignedString(session);
      throw new Refusal(
              Reason.SESSION_UNKNOWN,
              "session %s is another identity's: join the model".formatted(number))
          .with("value", number);
    }
  }

  private void requireGrant(WorkerSession worker) {
    StoredModel model = node.catalog().state().byId(worker.getModelId());
    if (model != null && !Call.current().caller().may(Permission.PUSH, model.name())) {
      String number = Long.toUnsignedString(worker.getSession());
      throw new Refusal(
              Reason.SESSION_UNKNOWN, "no session has the number %s: open one".formatted(number))
          .with("value", number);
    }
  }

  private void requireNoDebt(String identity) {
    long now = nanos.getAsLong();
    paidAt.values().removeIf(time -> time - now < 0);
    if (paidAt.getOrDefault(identity, now) - now > FREE_NANOS) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "clients of %s have named too many sessions that are not theirs: try again in a moment"
              .formatted(identity));
    }
  }

  /** Operators, as all callers of an open cluster are, have nothing to gain. */
  private void charge(Principal caller) {
    if (!caller.operates()) {
      long now = nanos.getAsLong();
      paidAt.merge(caller.name(), now + GUESS_NANOS, (was, _) -> was + GUESS_NANOS);
      warnedAt.values().removeIf(time -> now - time > WARNING_NANOS);
      if (warnedAt.putIfAbsent(caller.name(), now) == null) {
        log.warn("a client of {} names a session that is not its own", caller.name());
      }
    }
  }
}
