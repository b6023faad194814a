package io.tensorhold.server.rpc.access;

import static io.tensorhold.proto.v1.Permission.MANAGE;
import static io.tensorhold.proto.v1.Permission.OPERATE;
import static io.tensorhold.proto.v1.Permission.PUSH;
import static io.tensorhold.proto.v1.Permission.READ;

import io.grpc.MethodDescriptor;
import io.grpc.health.v1.HealthGrpc;
import io.grpc.reflection.v1.ServerReflectionGrpc;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.CheckpointRequest;
import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.EndSessionRequest;
import io.tensorhold.proto.v1.GetSealedStepsRequest;
import io.tensorhold.proto.v1.GetServerStatusRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.KeepLoadingRequest;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.ListVersionsRequest;
import io.tensorhold.proto.v1.MeasureModelRequest;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.MoveLeadersRequest;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.PublishModelRequest;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.RemoveServerRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.SetOptimizerRequest;
import io.tensorhold.proto.v1.Sharing;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.rpc.access.MethodRule.Needs;
import io.tensorhold.server.rpc.peer.JoinCheck;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The table of rules: what each method needs, and how the model is found in its requests. A server
 * does not start with a method that has none.
 */
final class MethodRules {
  private final Map<String, MethodRule<?, ?>> rules = new HashMap<>();

  MethodRules() {
    catalog();
    data();
    training();
    versions();
    cluster();
    for (var service :
        new io.grpc.ServiceDescriptor[] {
          ReplicationGrpc.getServiceDescriptor(), SealingGrpc.getServiceDescriptor()
        }) {
      service.getMethods().forEach(method -> put(method, MethodRule.needing(Needs.SERVER)));
    }
    // It brings the secret to a server that has none; PeerCalls guards it from then on.
    put(ReplicationGrpc.getSurveyMethod(), MethodRule.needing(Needs.NOTHING));
    HealthGrpc.getServiceDescriptor()
        .getMethods()
        .forEach(method -> put(method, MethodRule.needing(Needs.NOTHING)));
    put(ServerReflectionGrpc.getServerReflectionInfoMethod(), MethodRule.needing(Needs.IDENTITY));
  }

  /** The rule of a method. */
  @SuppressWarnings("unchecked") // put with the method's own types
  <Q, A> MethodRule<Q, A> of(MethodDescriptor<Q, A> method) {
    MethodRule<?, ?> rule = find(method.getFullMethodName());
    if (rule == null) {
      throw new IllegalStateException(
          "%s has no rule for access control: add it to MethodRules"
              .formatted(method.getFullMethodName()));
    }
    return (MethodRule<Q, A>) rule;
  }

  @Nullable MethodRule<?, ?> find(String method) {
    return rules.get(method);
  }

  private <Q, A> void put(MethodDescriptor<Q, A> method, MethodRule<? super Q, ? super A> rule) {
    rules.put(method.getFullMethodName(), rule);
  }

  private void catalog() {
    put(
        CatalogGrpc.getCreateModelMethod(),
        MethodRule.<CreateModelRequest, Object>named(MANAGE, request -> request.getSpec().getName())
            .checking(MethodRules::withReadableBase));
    put(
        CatalogGrpc.getPublishModelMethod(),
        MethodRule.numbered(MANAGE, PublishModelRequest::getModelId));
    put(
        CatalogGrpc.getKeepLoadingMethod(),
        MethodRule.numbered(MANAGE, KeepLoadingRequest::getModelId));
    put(
        CatalogGrpc.getDescribeModelMethod(),
        MethodRule.named(READ, DescribeModelRequest::getName));
    // Shows those that the caller may read: the filter is in the service, for the sake of its
    // pages.
    put(CatalogGrpc.getListModelsMethod(), MethodRule.needing(Needs.IDENTITY));
    put(CatalogGrpc.getDeleteModelMethod(), MethodRule.named(MANAGE, DeleteModelRequest::getName));
    put(
        CatalogGrpc.getRenameModelMethod(),
        MethodRule.<RenameModelRequest, Object>numbered(MANAGE, RenameModelRequest::getModelId)
            .checking(MethodRules::withManagedNames));
    put(
        CatalogGrpc.getPauseEvictionMethod(),
        MethodRule.named(MANAGE, PauseEvictionRequest::getName));
    put(
        CatalogGrpc.getSetOptimizerMethod(),
        MethodRule.numbered(PUSH, SetOptimizerRequest::getModelId));
    put(CatalogGrpc.getOpenSessionMethod(), MethodRule.needing(Needs.IDENTITY));
  }

  /** Whoever names a model so could also create one of that name. */
  private static RenameModelRequest withManagedNames(
      RenameModelRequest request, Principal caller, ModelLookup models) {
    for (String name : List.of(request.getName(), request.getAside())) {
      if (!name.isEmpty() && !caller.may(MANAGE, name)) {
        throw CallAccess.denied(caller, "manage \"%s\"".formatted(name));
      }
    }
    return request;
  }

  /** A fork's values are its parent's. */
  private static CreateModelRequest withReadableBase(
      CreateModelRequest request, Principal caller, ModelLookup models) {
    long base = request.getBase().getModelId();
    if (!request.hasBase()) {
      return request;
    }
    if (models.may(caller, READ, base)) {
      return request.getEditionOf() == 0 || models.mayReadShortcuts(caller, request)
          ? request
          : request.toBuilder().clearBase().build(); // an edition shares only what it can
    }
    CreateModelRequest.Builder hidden = request.toBuilder();
    hidden.getBaseBuilder().setModelId(RefusedModel.hidden(base));
    return hidden.build();
  }

  private void data() {
    put(DataMethods.PULL, MethodRule.numbered(READ, PullRequest::getModelId));
    put(DataMethods.PULL_EACH, MethodRule.numbered(READ, PullRequest::getModelId));
    put(DataMethods.PUSH, MethodRule.numbered(PUSH, MethodRules::pushedBlocks));
    put(DataMethods.PUSH_PULL, MethodRule.numbered(PUSH, MethodRules::pushedBlocks));
    put(
        DataMethods.CHECKPOINT,
        MethodRule.<CheckpointRequest, Object>numbered(PUSH, CheckpointRequest::getModelId)
            .forBackups(any -> true));
    put(
        DataMethods.END_SESSION,
        MethodRule.<EndSessionRequest, Object>needing(Needs.IDENTITY)
            .checking(
                (request, caller, models) -> {
                  if (models.foreign(caller, request.getSession())) {
                    throw unknownSession(
                        "no session has the number %s: open one", request.getSession());
                  }
                  return request;
                }));
    put(DataMethods.PULL_ROWS, MethodRule.numbered(READ, PullRowsRequest::getModelId));
    put(
        DataMethods.PUSH_ROWS,
        MethodRule.numbered(PUSH, (Frame<PushRowsHeader> push) -> push.header().getModelId()));
    put(DataMethods.SCAN_ROWS, MethodRule.numbered(READ, ScanRowsRequest::getModelId));
  }

  private static long pushedBlocks(Frame<PushHeader> push) {
    return push.header().getModelId();
  }

  private static Refusal unknownSession(String message, long session) {
    String number = Long.toUnsignedString(session);
    return new Refusal(Reason.SESSION_UNKNOWN, message.formatted(number)).with("value", number);
  }

  private static void requireOwnWorker(long session, Principal caller, ModelLookup models) {
    if (models.foreign(caller, session)) {
      throw unknownSession("session %s is no live worker's: join the model", session);
    }
  }

  private void training() {
    put(
        TrainingGrpc.getJoinModelMethod(),
        MethodRule.<JoinModelRequest, Object>numbered(PUSH, JoinModelRequest::getModelId)
            .checking(MethodRules::withLongLocksForManagers));
    put(
        TrainingGrpc.getClaimRankMethod(),
        MethodRule.<ClaimRankRequest, Object>numbered(PUSH, ClaimRankRequest::getModelId)
            .checking(
                (request, caller, models) -> {
                  requireOwnWorker(request.getSession(), caller, models);
                  return request;
                }));
    put(
        TrainingGrpc.getHeartbeatMethod(),
        MethodRule.<HeartbeatRequest, Object>needing(Needs.IDENTITY)
            .checking(
                (request, caller, models) -> {
                  requireOwnWorker(request.getSession(), caller, models);
                  return request;
                }));
    put(
        TrainingGrpc.getLeaveMethod(),
        MethodRule.<LeaveRequest, Object>needing(Needs.IDENTITY)
            .checking(
                (request, caller, models) -> // ending a session that is not there succeeds
                models.foreign(caller, request.getSession())
                        ? request.toBuilder().clearSession().build()
                        : request));
    put(
        TrainingGrpc.getGetTrainingStatusMethod(),
        MethodRule.<Object, TrainingStatus>needing(Needs.IDENTITY).showing(MethodRules::shown));
  }

  /**
   * Nobody can take over from a worker that has a model alone, not even after its revocation. That
   * of a load also holds up all pushes, so it is a manager's, and has the default lease.
   */
  private static JoinModelRequest withLongLocksForManagers(
      JoinModelRequest request, Principal caller, ModelLookup models) {
    boolean manages = models.may(caller, MANAGE, request.getModelId());
    boolean loads = request.getLabel().startsWith(LoadTags.WORKER_LABEL);
    if (!request.getAlone() || (manages && !loads)) {
      return request;
    }
    String label =
        loads && !manages ? request.getLabel().replaceFirst(" ", ":") : request.getLabel();
    return request.toBuilder().clearLeaseMs().setLabel(label).build();
  }

  /** Who knows a session's number can use it, so it is shown to those that may push alone. */
  private static TrainingStatus shown(TrainingStatus status, Principal caller, ModelLookup models) {
    TrainingStatus.Builder shown = TrainingStatus.newBuilder();
    for (var session : status.getSessionsList()) {
      long model = session.getModelId();
      if (models.may(caller, PUSH, model)) {
        shown.addSessions(session);
      } else if (models.may(caller, READ, model)) {
        shown.addSessions(session.toBuilder().clearSession());
      }
    }
    for (var shard : status.getShardsList()) {
      long model = shard.getModelId();
      if (models.may(caller, PUSH, model)) {
        shown.addShards(shard);
      } else if (models.may(caller, READ, model)) {
        var steps = shard.toBuilder();
        steps.getRanksBuilderList().forEach(rank -> rank.clearSession());
        shown.addShards(steps);
      }
    }
    return shown.build();
  }

  private void versions() {
    put(
        VersionsGrpc.getSealVersionMethod(),
        MethodRule.<SealVersionRequest, Object>numbered(MANAGE, SealVersionRequest::getModelId)
            .forBackups(seal -> BackupVersion.is(seal.getName()) && !seal.hasCommit())
            .checking(MethodRules::withLoadsForManagers));
    put(
        VersionsGrpc.getListVersionsMethod(),
        MethodRule.numbered(READ, ListVersionsRequest::getModelId));
    put(
        VersionsGrpc.getDeleteVersionMethod(),
        MethodRule.<DeleteVersionRequest, Object>numbered(MANAGE, DeleteVersionRequest::getModelId)
            .forBackups(
                deletion -> BackupVersion.is(deletion.getName()) && !deletion.getFlatten()));
    put(
        VersionsGrpc.getTagVersionMethod(),
        MethodRule.numbered(MANAGE, TagVersionRequest::getModelId));
    put(
        VersionsGrpc.getGetSealedStepsMethod(),
        MethodRule.numbered(READ, GetSealedStepsRequest::getModelId));
    put(
        VersionsGrpc.getMeasureSharingMethod(),
        MethodRule.<Object, Sharing>needing(Needs.IDENTITY).showing(MethodRules::shown));
  }

  /** A backup's version would make the commit of an upload fail, and has a part of a load. */
  private static SealVersionRequest withLoadsForManagers(
      SealVersionRequest request, Principal caller, ModelLookup models) {
    StoredModel model = models.catalog().byId(request.getModelId());
    if (model != null && model.state() == ModelState.LOADING && !caller.may(MANAGE, model.name())) {
      throw CallAccess.denied(
          caller, "seal \"%s\" while it is being loaded".formatted(model.name()));
    }
    return request;
  }

  private static Sharing shown(Sharing sharing, Principal caller, ModelLookup models) {
    Sharing.Builder shown = sharing.toBuilder().clearStates().clearModels();
    sharing.getStatesList().stream()
        .filter(state -> models.may(caller, READ, state.getModelId()))
        .forEach(shown::addStates);
    sharing.getModelsList().stream()
        .filter(model -> models.may(caller, READ, model.getModelId()))
        .forEach(shown::addModels);
    return shown.build();
  }

  private void cluster() {
    put(ClusterGrpc.getGetClusterMapMethod(), MethodRule.needing(Needs.NOTHING));
    put(
        ClusterGrpc.getJoinMethod(),
        new MethodRule<JoinRequest, Object>(
            Needs.NOTHING,
            OPERATE,
            request -> request.getServer().getId(),
            null,
            MethodRules::joining,
            null,
            null));
    put(
        ClusterGrpc.getRemoveServerMethod(),
        MethodRule.operating(RemoveServerRequest::getServerId));
    put(ClusterGrpc.getDrainServerMethod(), MethodRule.operating(DrainServerRequest::getServerId));
    put(ClusterGrpc.getMoveLeadersMethod(), MethodRule.operating(MoveLeadersRequest::getServerId));
    put(ClusterGrpc.getShareMemoryMethod(), MethodRule.needing(Needs.IDENTITY));
    put(
        ClusterGrpc.getGetServerStatusMethod(),
        MethodRule.<GetServerStatusRequest, ServerStatus>needing(Needs.IDENTITY)
            .checking(MethodRules::withChecksumsForOperators)
            .showing(
                (status, caller, models) -> // it names models that are being deleted
                caller.operates() ? status : status.toBuilder().clearControllerWork().build()));
    put(
        ClusterGrpc.getMeasureModelMethod(),
        MethodRule.numbered(READ, MeasureModelRequest::getModelId));
    put(AccessGrpc.getChangeAccessMethod(), MethodRule.operating(MethodRules::text));
    put(AccessGrpc.getGetAccessMethod(), MethodRule.operating(null));
    put(AccessGrpc.getWhoAmIMethod(), MethodRule.needing(Needs.NOTHING));
  }

  /** Checksums flush and read every shard. */
  private static GetServerStatusRequest withChecksumsForOperators(
      GetServerStatusRequest request, Principal caller, ModelLookup models) {
    if (request.getChecksums() && !caller.operates()) {
      throw CallAccess.denied(caller, "operate the cluster, which comparing replicas takes");
    }
    return request;
  }

  /** A change of access without hashes of tokens. */
  private static String text(ChangeAccessRequest request) {
    return switch (request.getChangeCase()) {
      case INIT -> "init";
      case ADD -> "add " + text(request.getAdd());
      case WITHDRAW -> "withdraw " + text(request.getWithdraw());
      case REVOKE -> text(request.getRevoke());
      case ENFORCED -> request.getEnforced() ? "on" : "off";
      case CHANGE_NOT_SET -> "";
    };
  }

  private static String text(ChangeAccessRequest.Revoke revoke) {
    String id = AuditDetail.tokenId(revoke.getToken());
    return (id.isEmpty() ? "revoke " : "revoke token " + id + " of ") + revoke.getIdentity();
  }

  private static String text(Identity identity) {
    StringBuilder text = new StringBuilder(identity.getName());
    if (identity.getTokensCount() > 0) {
      text.append(", a token");
    }
    for (Grant grant : identity.getGrantsList()) {
      text.append(", ").append(grant.getPermission()).append(' ').append(grant.getModels());
    }
    identity
        .getLimits()
        .getAllFields()
        .forEach((limit, value) -> text.append(", %s=%s".formatted(limit.getName(), value)));
    return text.toString();
  }

  /** Whether a member that comes back needs a grant only the leader knows: see JoinCheck. */
  private static JoinRequest joining(JoinRequest request, Principal caller, ModelLookup models) {
    boolean known =
        request.getMember()
            || models.catalog().map().getServersList().contains(request.getServer());
    if (!known || !request.getReplaces().isEmpty()) {
      JoinCheck.requireOperator(caller);
    }
    return request;
  }
}
