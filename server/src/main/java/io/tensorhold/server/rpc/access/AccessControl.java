package io.tensorhold.server.rpc.access;

import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.ServerCall;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.CatalogLog;
import java.nio.file.Path;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Decides what callers may do, by this server's replica of the catalog, and ends the streams of
 * those whose tokens or grants were revoked.
 */
public final class AccessControl implements AutoCloseable {
  /** How often changes are looked for. */
  private static final int SWEEP_MILLIS = 200;

  /** Sweeps after which expired tokens are looked for too. */
  private static final int EXPIRY_SWEEPS = 5;

  private static final Logger logger = LoggerFactory.getLogger(AccessControl.class);

  private final MethodRules rules = new MethodRules();
  private final Set<CallAccess<?, ?>> streams = ConcurrentHashMap.newKeySet();
  private final ScheduledExecutorService sweeper =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("access").daemon().factory());

  /** Of identities that have called. */
  private final Map<String, IdentityUsage> usages = new ConcurrentHashMap<>();

  private final CatalogLog log;
  private final CatalogState catalog;
  private final AccessMarker marker;
  private final CatalogCache cache;
  private final BooleanSupplier fromServer;
  private final AuditLog audit;
  private final StoredRows storedRows;
  private AccessTable swept;
  private int sweeps;

  /**
   * Whether the table can be relied on. A server that was away may have missed revocations, or that
   * the cluster was closed; it catches up with the catalog's leader first. Without one, it relies
   * only on a table that is enforced: nobody else can confirm that the cluster is still open. A
   * server that has never known identities serves, or every cluster without access control would
   * lose its reads with its catalog.
   */
  private volatile boolean current;

  private CompletableFuture<Void> catchingUp = CompletableFuture.completedFuture(null);

  /**
   * Access control by a replica of the catalog.
   *
   * @param closed file of the {@link AccessMarker}
   * @param fromServer whether the present call has proved to come from a server of the cluster
   */
  public AccessControl(
      CatalogLog log,
      CatalogCache cache,
      Path closed,
      BooleanSupplier fromServer,
      AuditLog audit,
      StoredRows storedRows) {
    this.log = log;
    this.catalog = log.state();
    this.marker = new AccessMarker(closed);
    this.cache = cache;
    this.fromServer = fromServer;
    this.audit = audit;
    this.storedRows = storedRows;
    this.swept = catalog.access();
    var _ = marker.follow(catalog);
    catchUp();
    var _ = sweeper.scheduleWithFixedDelay(this::trySweep, 0, SWEEP_MILLIS, TimeUnit.MILLISECONDS);
  }

  AccessTable table() {
    return catalog.access();
  }

  ModelLookup models() {
    return new ModelLookup(catalog);
  }

  /** Completes when this server's catalog has an index, or after some seconds. */
  CompletableFuture<Void> caughtUp(long catalogIndex) {
    return cache.caughtUp(catalogIndex).exceptionally(late -> null);
  }

  /** What an identity takes of this server; null for one that the cluster does not know. */
  @Nullable IdentityUsage usage(AccessTable table, Principal who) {
    IdentityUsage known = usages.get(who.name());
    return known != null || table.named(who.name()) == null ? known : addUsage(who.name());
  }

  /** Reads the table anew, under the lock of {@link #updateUsages}: the caller's may be older. */
  private synchronized IdentityUsage addUsage(String name) {
    return usages.computeIfAbsent(
        name,
        _ -> {
          IdentityUsage usage = new IdentityUsage(name, sweeper);
          usage.limit(table().limits(name));
          return usage;
        });
  }

  private synchronized void updateUsages() {
    AccessTable now = table();
    usages.keySet().removeIf(name -> now.named(name) == null);
    usages.forEach((name, usage) -> usage.limit(now.limits(name)));
  }

  /** What each identity takes of this server. */
  public Map<String, IdentityLimits> taken() {
    Map<String, IdentityLimits> taken =
        usages.entrySet().stream()
            .collect(Collectors.toMap(Map.Entry::getKey, one -> one.getValue().taken()));
    storedRows
        .byOwner()
        .forEach(
            (name, bytes) ->
                taken.merge(
                    name,
                    IdentityLimits.newBuilder().setStoredBytes(bytes).build(),
                    (all, rows) -> all.toBuilder().mergeFrom(rows).build()));
    return taken;
  }

  AuditLog audit() {
    return audit;
  }

  /** The rule of a method; see {@link MethodAccess#begin}. */
  public <Q, A> MethodAccess<Q, A> on(MethodDescriptor<Q, A> method) {
    return new MethodAccess<>(this, method, rules.of(method));
  }

  /** Access control of one method. */
  public static final class MethodAccess<Q, A> {
    private final AccessControl control;
    private final String method;
    private final MethodType type;
    private final MethodRule<Q, A> rule;

    private MethodAccess(
        AccessControl control, MethodDescriptor<Q, A> method, MethodRule<Q, A> rule) {
      this.control = control;
      this.method = method.getFullMethodName().replaceFirst("^tensorhold\\.v1\\.", "");
      this.type = method.getType();
      this.rule = rule;
    }

    /** Whether the method can be called without a token in any cluster. */
    public boolean isForAnybody() {
      return rule.needs() == MethodRule.Needs.NOTHING;
    }

    /** The access control of a call that begins, which the caller runs the requests through. */
    public CallAccess<Q, A> begin(ServerCall<?, ?> call, Metadata headers) {
      Caller caller = Caller.of(control.fromServer.getAsBoolean(), headers, call);
      return new CallAccess<>(control, method, type, rule, caller);
    }
  }

  void add(CallAccess<?, ?> stream) {
    streams.add(stream);
  }

  void remove(CallAccess<?, ?> stream) {
    streams.remove(stream);
  }

  /** Whether this server knows who may do what. */
  boolean isCurrent() {
    return current;
  }

  /** Whether the cluster is known to have access control, though the table may not say so yet. */
  boolean awaitsGrants() {
    return !current && marker.exists();
  }

  /**
   * Whether this server's status must wait for the grants. It need not if they may never come: the
   * server has no replica of the catalog, or was open and finds no leader.
   */
  boolean withholdsStatus() {
    return marker.exists() && mayBeStale() && !(isLeaderless() && hasAllItKnew());
  }

  private boolean isLeaderless() {
    return !log.age().isZero();
  }

  /** Whether this server holds a replica of the catalog that may have missed changes of access. */
  boolean mayBeStale() {
    return !current && !log.members().isEmpty();
  }

  private void catchUp() {
    if (catchingUp.isDone()) {
      catchingUp = log.fence().thenRun(() -> current = true);
    }
    if (isLeaderless() && (!marker.exists() || (hasAllItKnew() && table().enforced()))) {
      current = true;
    }
  }

  /** Until it has a leader, a replica has its last snapshot, and not the entries after that. */
  private boolean hasAllItKnew() {
    return table().initialized() && catalog.appliedIndex() >= marker.index();
  }

  /**
   * Makes sure that this server goes by the present grants after a restart, too, before it shows
   * them: that confirms a change. The leader shows them in any case, or nobody could read them.
   *
   * @throws Refusal UNAVAILABLE if it can't
   */
  void confirm() {
    if (!marker.follow(catalog) && !log.leadership().leads()) {
      throw new Refusal(
          Reason.UNAVAILABLE, "this server can't write to its disk that access has changed");
    }
  }

  /** An exception would end the sweeps. */
  private void trySweep() {
    try {
      sweep();
    } catch (RuntimeException e) {
      logger.warn("access of open streams is not checked: {}", e.toString());
    }
  }

  private void sweep() {
    AccessTable now = table();
    if (!current) {
      catchUp();
    }
    var _ = marker.follow(catalog);
    if (now != swept) {
      updateUsages();
    }
    boolean due = now.enforced() && ++sweeps % EXPIRY_SWEEPS == 0;
    if (now != swept || due) {
      swept = now;
      streams.forEach(CallAccess::endIfRevoked);
    }
    audit.tick();
  }

  @Override
  public void close() {
    sweeper.shutdownNow();
    audit.writeCounts();
    storedRows.close();
  }
}
