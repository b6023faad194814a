package io.tensorhold.server.rpc.access;

import com.google.rpc.ErrorInfo;
import io.grpc.Context;
import io.grpc.MethodDescriptor.MethodType;
import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.GetServerStatusRequest;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.rpc.access.MethodRule.Needs;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.wire.frame.Frame;
import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * The access control of one call. A decision about a model holds until the table of grants changes,
 * so that the further requests of a stream cost a few comparisons.
 *
 * <p>A model that is named by its id is hidden from those that may not read it: its id in the
 * request is replaced by one that no model has, and the service answers as for an unknown one. A
 * name is refused before anybody looks whether there is such a model.
 *
 * @param <Q> type of requests
 * @param <A> type of responses
 */
public final class CallAccess<Q, A> {
  private static final long NONE = 0;

  /** Have no limits: a worker or a load that is slowed down must not lose its lease. */
  private static final Set<String> HEARTBEATS = Set.of("Training/Heartbeat", "Catalog/KeepLoading");

  /** Says why a server has no catalog, so that of an open cluster does not wait for one. */
  private static final String STATUS = "Cluster/GetServerStatus";

  /** Says whether the cluster is open, and the HTTP endpoint relies on that. */
  private static final String WHO_AM_I = "Access/WhoAmI";

  /** Is audited though it takes no grant to manage; a schedule may call it at each step. */
  private static final String SET_OPTIMIZER = "Catalog/SetOptimizer";

  /** Is not audited though it takes that grant: a loader calls it each second. */
  private static final String KEEP_LOADING = "Catalog/KeepLoading";

  private final AccessControl control;
  private final String method;
  private final MethodRule<Q, A> rule;
  private final Caller caller;
  private final MethodType type;
  private final boolean always;
  private final boolean audited;
  private final Call call = Call.current();

  /** Who calls, by a table. */
  private volatile @Nullable Known known;

  /** What the caller's calls take together; null: it has no limits. */
  private @Nullable IdentityUsage usage;

  /** The table that {@link #allowed} was decided by. */
  private @Nullable AccessTable decided;

  /** Id of the model that the last request was allowed for. */
  private long allowed = NONE;

  /** Whether the caller may manage that model. */
  private boolean manages;

  /** Whether the audit log has the refusal that the method is going to fail with. */
  private volatile boolean refusalAudited;

  /** What the requests were about that were let through, by a grant or without any. */
  private final Admitted<Q> admitted;

  /** Name of the model of the last request allowed, or what else the audit log is to say. */
  private volatile String model = "";

  /** See {@link AuditDetail}. */
  private volatile String detail = "";

  /** The caller's identity when it last had one: a call may outlive its token, or revoke it. */
  private volatile String identity = "";

  /** Ends the call when it is no longer allowed; null for calls that end soon by themselves. */
  private volatile @Nullable Runnable ending;

  private record Known(AccessTable table, @Nullable Principal who) {}

  CallAccess(
      AccessControl control, String method, MethodType type, MethodRule<Q, A> rule, Caller caller) {
    this.control = control;
    this.method = method;
    this.type = type;
    this.rule = rule;
    this.caller = caller;
    this.admitted = new Admitted<>(rule, type);
    this.always = this.method.startsWith("Access/");
    this.audited = (rule.audited() && !method.equals(KEEP_LOADING)) || method.equals(SET_OPTIMIZER);
  }

  /**
   * Decides whether the call may begin.
   *
   * @throws Refusal UNAUTHENTICATED, PERMISSION_DENIED
   */
  public void begin() {
    call.setCaller(this::who);
    call.setRecheck(this::requireStillAllowed);
    boolean anybody = rule.needs() == Needs.NOTHING || rule.needs() == Needs.SERVER;
    boolean early =
        method.equals(STATUS)
            ? control.withholdsStatus()
            : (!anybody || method.equals(WHO_AM_I)) && !control.isCurrent();
    if (early && !caller.server()) {
      throw learning();
    }
    AccessTable table = control.table();
    if (enforced(table)) {
      try {
        requireOperator(identify(table));
      } catch (Refusal why) {
        audit(why);
        throw why;
      }
    }
    if (table.initialized() && !anybody && !always && !HEARTBEATS.contains(method)) {
      beginCounting(table);
    }
  }

  private static Refusal learning() {
    return new Refusal(
        Reason.UNAVAILABLE,
        "this server is learning who may do what from the catalog's leader: try again in a moment");
  }

  /** Refuses others than operators if the method is for those. */
  private void requireOperator(Principal who) {
    if (rule.permission() == Permission.OPERATE && rule.needs() == Needs.GRANT && !who.operates()) {
      throw denied(who, "operate the cluster");
    }
  }

  private void beginCounting(AccessTable table) {
    Principal who = caller.server() ? null : principal(table);
    IdentityUsage shared = who == null ? null : control.usage(table, who);
    if (shared != null) {
      call.setLimits(shared.of(type));
      usage = shared;
      if (shared.limited()) {
        shared.begin(type);
      }
    }
  }

  /** Whether the caller's requests may have to wait, by {@link #whenDue}. */
  public boolean limited() {
    return usage != null && usage.limited();
  }

  /**
   * Runs what asks for the next message of a limited client when that is due.
   *
   * @param refused ends the call if that would take too long
   */
  public void whenDue(Runnable next, Consumer<Refusal> refused) {
    Objects.requireNonNull(usage).whenDue(call, next, refused);
  }

  /** Has a stream ended as soon as its caller may no longer use it. */
  public void endWith(Runnable end) {
    ending = end;
    control.add(this);
  }

  /** The call is over. */
  public void over() {
    if (ending != null) {
      control.remove(this);
    }
  }

  /** Changes of access take a grant as soon as there is one, even while nothing else does. */
  private boolean enforced(AccessTable table) {
    return always ? table.initialized() : table.enforced();
  }

  /** As {@link Caller#in}; who runs the server can always change access, from its host. */
  private @Nullable Principal principal(AccessTable table) {
    Known last = known;
    if (last != null && last.table == table) {
      return last.who;
    }
    Principal who =
        always && caller.runsServer()
            ? Principal.unlimited(caller.names().getLast())
            : caller.in(table, System.currentTimeMillis());
    known = new Known(table, who);
    if (who != null) {
      identity = who.name();
    }
    return who;
  }

  /** Who calls; refuses those that the cluster must know and does not. */
  private Principal identify(AccessTable table) {
    Principal who = principal(table);
    boolean needed = rule.needs() == Needs.IDENTITY || rule.needs() == Needs.GRANT;
    if (needed && who == null) {
      throw new Refusal(
          Reason.UNAUTHENTICATED,
          "the token is none of this cluster's: it was revoked, has expired, or is of another one");
    }
    if (needed && who.grants().isEmpty() && !caller.hasToken()) {
      throw new Refusal(
          Reason.UNAUTHENTICATED,
          ("this cluster has access control, and the client shows no token%s: set TENSORHOLD_TOKEN"
                  + " or TENSORHOLD_TOKEN_FILE; an operator makes one (tensorhold access token"
                  + " create)")
              .formatted(who.name().isEmpty() ? "" : "; %s has no grants".formatted(who.name())));
    }
    return who == null ? Principal.NOBODY : who;
  }

  /**
   * Whether {@link #check} may have to wait for this server's catalog, which does not know the
   * model yet. Event loops must not.
   */
  public boolean mayWait(@Nullable Q request) {
    return request != null
        && rule.id() != null
        && (control.table().enforced() || DataRequests.takesEffectUnanswered(request))
        && isBehind(request, rule.id().applyAsLong(request));
  }

  private boolean isBehind(Q request, long id) {
    return control.models().name(id) == null && isAheadOfCatalog(request);
  }

  /** Whether a request names an index of the catalog that this server has yet to apply. */
  public boolean isAheadOfCatalog(Q request) {
    return rule.id() != null
        && control.models().catalog().appliedIndex() < DataRequests.catalogIndex(request);
  }

  /** Completes when it has, or after some seconds. */
  public CompletableFuture<Void> caughtUp(Q request) {
    return control.caughtUp(DataRequests.catalogIndex(request));
  }

  /**
   * The request that is to be handled in place of one. Nothing is taken over from {@link #begin}: a
   * client can send its request any time later.
   *
   * @throws Refusal if the caller may not send it
   */
  public Q check(Q request) {
    if (usage != null && usage.limited()) {
      usage.received(request, type);
    }
    if (audited) {
      detail = AuditDetail.of(request);
    }
    if (!control.table().enforced() && DataRequests.takesEffectUnanswered(request)) {
      awaitModel(request);
    }
    AccessTable table = control.table();
    if (table == decided
        && rule.id() != null
        && rule.id().applyAsLong(request) == allowed
        && (manages || !isForManagers(request, allowed))) {
      return request;
    }
    if (request instanceof GetServerStatusRequest status
        && status.getChecksums()
        && control.mayBeStale()) {
      throw learning();
    }
    if (rule.needs() == Needs.SERVER
        && !caller.server()
        && (table.enforced() || control.awaitsGrants())) {
      throw changed(); // it began while this server's catalog had no secret
    }
    if (!enforced(table) || rule.needs() == Needs.SERVER) {
      noteModel(request);
      return admitted.add(request, table);
    }
    known = null; // a token expires without a change of the table
    Principal who;
    try {
      who = identify(table);
    } catch (Refusal revoked) {
      throw changed();
    }
    try {
      return admitted.add(checked(request, who, table), table);
    } catch (Refusal why) {
      audit(why);
      throw why;
    }
  }

  /**
   * Ends a call that was allowed to begin. Clients repeat it, and are told why not if they may not;
   * one that has another token since goes on.
   */
  public static Refusal changed() {
    return new Refusal(Reason.UNAVAILABLE, "the caller's access has changed: call again");
  }

  /** The entries that bring a request's model may close the cluster, too. */
  private void awaitModel(Q request) {
    long id = Objects.requireNonNull(rule.id()).applyAsLong(request);
    if (isBehind(request, id)) {
      if (!Context.current().isCancelled()) {
        caughtUp(request).join();
      }
      if (isBehind(request, id)) {
        throw new Refusal(
            Reason.UNAVAILABLE, "this server's catalog does not have the model yet: try again");
      }
    }
  }

  private Q checked(Q request, Principal who, AccessTable table) {
    requireOperator(who);
    Q result = request;
    if (rule.name() != null) {
      model = rule.name().apply(request);
      if (rule.permission() != Permission.OPERATE && !who.may(rule.permission(), model)) {
        throw denied(who, "%s \"%s\"".formatted(text(rule.permission()), model));
      }
    } else if (rule.id() != null) {
      result = numbered(request, rule.id().applyAsLong(request), who, table);
    }
    return rule.check() == null ? result : rule.check().pass(result, who, control.models());
  }

  private Q numbered(Q request, long id, Principal who, AccessTable table) {
    if (isBehind(request, id) && !Context.current().isCancelled()) {
      caughtUp(request).join();
    }
    String name = control.models().name(id);
    if (name == null) {
      return DataRequests.withModel(request, RefusedModel.hidden(id));
    }
    boolean manager = who.may(Permission.MANAGE, name);
    if (rule.allows(who, name, request) && (manager || !isForManagers(request, id))) {
      model = name;
      manages = manager;
      decided = table;
      allowed = id;
      return request;
    }
    boolean hidden = !who.may(Permission.READ, name) || DataRequests.readsLoading(request);
    Refusal why =
        hidden
            ? new Refusal(Reason.MODEL_UNKNOWN, "")
            : denied(who, "%s \"%s\"".formatted(text(rule.permission()), name));
    if (!hidden && !(request instanceof Frame)) {
      model = name;
      throw why;
    }
    audit(why, name); // the stream goes on
    refusalAudited = true;
    return DataRequests.withModel(
        request, hidden ? RefusedModel.hidden(id) : RefusedModel.readOnly(id));
  }

  /**
   * Whether a push is part of a load or an upload, or changes a file, which may be code that
   * readers run. A grant to push is one to train. Also whether a pull is of a load, which may have
   * begun with the values of a model that its readers have no grant for, and that may be gone
   * since.
   */
  private boolean isForManagers(Q request, long id) {
    if (DataRequests.readsLoading(request)) {
      StoredModel source = control.models().catalog().byId(id);
      return source != null && source.state() == ModelState.LOADING;
    }
    if (!(request instanceof Frame<?> push)) {
      return false;
    }
    StoredModel target = control.models().catalog().byId(id);
    return target != null
        && (target.state() == ModelState.LOADING
            || (push.header() instanceof PushHeader blocks
                && blocks.getBlocksList().stream()
                    .anyMatch(block -> target.isAttachment(block.getParameterId()))));
  }

  private static String text(Permission permission) {
    return permission.name().toLowerCase(Locale.ROOT);
  }

  static Refusal denied(Principal who, String what) {
    return new Refusal(
            Reason.PERMISSION_DENIED,
            "%s has no grant to %s".formatted(who.name().isEmpty() ? "nobody" : who.name(), what))
        .with("identity", who.name());
  }

  private void noteModel(Q request) {
    if (audited && rule.name() != null) {
      model = rule.name().apply(request);
    } else if (audited && rule.id() != null) {
      String name = control.models().name(rule.id().applyAsLong(request));
      model = name == null ? "" : name;
    }
  }

  /**
   * What of a response the caller may see. Writes the audit log if there is something to say.
   *
   * @throws Refusal if the caller could not send its requests now
   */
  public A shown(A response) {
    A shown = selected(response);
    if (usage != null && usage.limited()) {
      usage.sent(shown);
    }
    return shown;
  }

  private A selected(A response) {
    AccessTable table = control.table();
    if (audited && table.initialized()) {
      auditChange(table, "OK");
    }
    if (!mayBeAnswered(table)) {
      throw changed();
    }
    if (response instanceof AccessRules) {
      control.confirm();
    }
    if (response instanceof ServerStatus status && control.awaitsGrants()) {
      return healthOf(status);
    }
    return rule.shown() == null || !enforced(table)
        ? response
        : rule.shown().of(response, identify(table), control.models());
  }

  /** Whether the caller may learn why the call has failed. */
  public boolean mayBeAnswered() {
    return mayBeAnswered(control.table());
  }

  /**
   * A request may wait for entries of the catalog, and those may bring other grants along with what
   * it asks for. So the table after the answer was made decides. Whoever has changed something is
   * told so in any case.
   */
  private boolean mayBeAnswered(AccessTable table) {
    return audited || isAllowedNow(table);
  }

  private void requireStillAllowed() {
    if (!isAllowedNow(control.table())) {
      throw changed();
    }
  }

  private boolean isAllowedNow(AccessTable table) {
    // A token expires without a change of the table. Streams are swept for that.
    if (ending == null
        && caller.hasToken()
        && principal(table) != null
        && caller.in(table, System.currentTimeMillis()) == null) {
      known = null;
      admitted.doubt();
    }
    return admitted.by(table) || isStillAllowed(table);
  }

  private boolean isStillAllowed(AccessTable table) {
    if (!enforced(table) || rule.needs() == Needs.NOTHING || caller.server()) {
      return true;
    }
    Principal who = principal(table);
    return who != null
        && (caller.hasToken() || !who.grants().isEmpty())
        && admitted.areAllowed(who, table, control.models());
  }

  /** The part of a status that anybody may see, for a server that can't check tokens. */
  @SuppressWarnings("unchecked") // the response's own type
  private A healthOf(ServerStatus status) {
    return (A)
        ServerStatus.newBuilder()
            .setServer(status.getServer())
            .addAllNotReady(status.getNotReadyList())
            .setDiskFull(status.getDiskFull())
            .setCatalog(status.getCatalog())
            .addAllReplicas(status.getReplicasList())
            .build();
  }

  /** Writes a failure of the call to the audit log, if its success would be there. */
  public void failed(ErrorInfo error) {
    AccessTable table = control.table();
    if (!audited || refusalAudited || !table.initialized()) {
      return;
    }
    if (error.containsMetadata(Refusal.IN_DOUBT)) {
      auditChange(table, error.getReason() + ", but may have been made");
    } else {
      control.audit().refused(name(table), caller.from(), method, model, error.getReason());
    }
  }

  private void auditChange(AccessTable table, String result) {
    if (rule.needs() == Needs.NOTHING && !caller.server() && !who().operates()) {
      // Anybody can repeat it, and it has changed nothing: limited as refusals are.
      control.audit().refused(name(table), caller.from(), method, model, result);
    } else if (method.equals(SET_OPTIMIZER)) {
      control.audit().doneOften(name(table), caller.from(), method, model, result);
    } else {
      control.audit().done(name(table), caller.from(), method, model, result, detail);
    }
  }

  private void audit(Refusal why) {
    audit(why, model);
  }

  private void audit(Refusal why, String on) {
    control.audit().refused(name(control.table()), caller.from(), method, on, why.reason().name());
  }

  private String name(AccessTable table) {
    Principal who = principal(table);
    return who == null ? identity : who.name();
  }

  /**
   * The refusal that the caller gets in place of one that may name models which it must not know.
   */
  public @Nullable Refusal withoutNames(ErrorInfo error) {
    return error.getReason().equals(Reason.VERSION_IN_USE.name())
            && !error.containsMetadata("tags")
            && !who().seesAll()
        ? new Refusal(
            Reason.VERSION_IN_USE,
            "it can't be deleted: forks stand on it; delete them first, or flatten (--flatten)")
        : null;
  }

  /** The caller, and what it may do by the present table. */
  private Principal who() {
    AccessTable table = control.table();
    Principal who = principal(table);
    if (!enforced(table)) {
      return Principal.unlimited(who == null ? "" : who.name());
    }
    return who == null ? Principal.NOBODY : who;
  }

  /**
   * Ends the stream if its caller could not begin it now, or has limits that don't count it, since
   * it is older than the identity.
   */
  void endIfRevoked() {
    AccessTable table = control.table();
    Runnable end = ending;
    if (end == null || !enforced(table) || rule.needs() == Needs.NOTHING || caller.server()) {
      return;
    }
    Principal who = caller.in(table, System.currentTimeMillis());
    boolean still =
        who != null
            && (usage != null || !table.limited().contains(who.name()))
            && isStillAllowed(table);
    if (!still) {
      end.run();
    }
  }
}
