package io.tensorhold.client;

import com.google.protobuf.ByteString;
import io.grpc.StatusRuntimeException;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.AccessToken;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetAccessRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.WhoAmIRequest;
import io.tensorhold.proto.v1.WhoAmIResponse;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * Who may do what in a cluster: identities with their grants and tokens. All but {@link #whoAmI}
 * and the first {@link #init} takes a grant to operate.
 *
 * <p>A change returns when all servers that respond know it, or after two seconds. {@link
 * #onUnconfirmed} names the others.
 */
public final class AccessControl {
  private static final long SPREAD_NANOS = 2_000_000_000;
  private static final long PAUSE_NANOS = 20_000_000;

  /** What a server answers when it is asked for its rules after a change. */
  private enum Answer {
    CHANGED,
    OTHER_RULES,
    REFUSAL
  }

  private final ClusterConnection cluster;
  private final Consumer<Server> unconfirmed;

  AccessControl(ClusterConnection cluster) {
    this(cluster, _ -> {});
  }

  private AccessControl(ClusterConnection cluster, Consumer<Server> unconfirmed) {
    this.cluster = cluster;
    this.unconfirmed = unconfirmed;
  }

  /**
   * The same, with a listener that a change calls before it returns, for each server that has not
   * confirmed it. Such a server may go by the former rules until it reaches the catalog's leader.
   */
  public AccessControl onUnconfirmed(Consumer<Server> listener) {
    return new AccessControl(cluster, listener);
  }

  /**
   * Turns access control on for the first time.
   *
   * @param open refuses nothing yet, so that clients can be given tokens first; see {@link
   *     #enforce}
   * @return the token of the identity {@code operator}, which may do everything. Nobody else has it
   */
  public String init(boolean open) {
    String token = BearerToken.random();
    ChangeAccessRequest.Builder request = ChangeAccessRequest.newBuilder();
    request.getInitBuilder().setToken(hash(token, null)).setOpen(open);
    BearerToken operator = BearerToken.of(token);
    try {
      change(request, operator);
    } catch (TensorholdException e) {
      if (!isRefusal(e)) {
        throw e;
      }
      // If an answer was lost, the first attempt has closed the cluster to its own retry.
      AccessRules rules;
      try {
        rules = cluster.access(stub -> fetch(stub, operator));
      } catch (TensorholdException _) {
        throw e;
      }
      awaitServers(rules, operator);
    }
    return token;
  }

  /** Whether what is not granted is refused from now on. */
  public void enforce(boolean enforced) {
    change(ChangeAccessRequest.newBuilder().setEnforced(enforced), BearerToken.NONE);
  }

  /**
   * Makes a token for an identity, in addition to those that it has. An identity that does not
   * exist is created.
   *
   * @param expires null: never
   * @param grants that the identity gets too
   * @return the token. Nobody else has it
   */
  public String createToken(String identity, @Nullable Instant expires, Collection<Grant> grants) {
    String token = BearerToken.random();
    change(
        ChangeAccessRequest.newBuilder()
            .setAdd(
                Identity.newBuilder()
                    .setName(identity)
                    .addTokens(hash(token, expires))
                    .addAllGrants(grants)),
        BearerToken.NONE);
    return token;
  }

  private static AccessToken hash(String token, @Nullable Instant expires) {
    return AccessToken.newBuilder()
        .setSha256(ByteString.copyFrom(BearerToken.sha256(token)))
        .setExpiresUnixMs(expires == null ? 0 : Math.max(1, expires.toEpochMilli()))
        .build();
  }

  /** Grants something to an identity, which is created if it does not exist. */
  public void grant(String identity, Collection<Grant> grants) {
    change(
        ChangeAccessRequest.newBuilder()
            .setAdd(Identity.newBuilder().setName(identity).addAllGrants(grants)),
        BearerToken.NONE);
  }

  /**
   * Limits what the clients of an identity take together; past a limit they get LIMIT. Limits that
   * are not named stay, and 0 removes one.
   */
  public void limit(String identity, IdentityLimits limits) {
    change(
        ChangeAccessRequest.newBuilder()
            .setAdd(Identity.newBuilder().setName(identity).setLimits(limits)),
        BearerToken.NONE);
  }

  /** Withdraws grants. Of one to push, that to read is left; of one to manage, that to push. */
  public void withdraw(String identity, Collection<Grant> grants) {
    change(
        ChangeAccessRequest.newBuilder()
            .setWithdraw(Identity.newBuilder().setName(identity).addAllGrants(grants)),
        BearerToken.NONE);
  }

  /**
   * Revokes a token; streams that it opened end.
   *
   * @param id first bytes of its hash; empty: all tokens and grants of the identity
   */
  public void revoke(String identity, byte[] id) {
    ChangeAccessRequest.Builder request = ChangeAccessRequest.newBuilder();
    request.getRevokeBuilder().setIdentity(identity).setToken(ByteString.copyFrom(id));
    change(request, BearerToken.NONE);
  }

  /** All identities. Of tokens, only the first bytes of their hashes are there. */
  public AccessRules rules() {
    return cluster.access(stub -> stub.getAccess(GetAccessRequest.getDefaultInstance()));
  }

  /** This client, as the cluster sees it; while the catalog has no leader, as any server does. */
  public WhoAmIResponse whoAmI() {
    return cluster.readCatalog(
        AccessGrpc::newBlockingStub, stub -> stub.whoAmI(WhoAmIRequest.getDefaultInstance()));
  }

  /** The holder of a token, as the cluster sees it; without a name if the token is not valid. */
  public WhoAmIResponse whoAmI(BearerToken token) {
    return cluster.readCatalog(
        AccessGrpc::newBlockingStub,
        stub ->
            stub.withInterceptors(new TokenHeader(token))
                .whoAmI(WhoAmIRequest.getDefaultInstance()));
  }

  private void change(ChangeAccessRequest.Builder request, BearerToken token) {
    awaitServers(cluster.access(stub -> stub.changeAccess(request.build())), token);
  }

  /** Waits for the servers that answer with other rules, and reports those without the new ones. */
  private void awaitServers(AccessRules changed, BearerToken token) {
    long ends = System.nanoTime() + SPREAD_NANOS;
    ClusterMap map = cluster.map();
    List<Server> left = new ArrayList<>(map.getServersList());
    while (true) {
      Map<Server, Answer> answers = cluster.callAll(left, server -> ask(server, changed, token));
      left.removeIf(server -> answers.get(server) == Answer.CHANGED);
      if (!answers.containsValue(Answer.OTHER_RULES) || System.nanoTime() - ends >= 0) {
        // If no server shows the new rules, they shut the caller out, and a refusal confirms them.
        // Otherwise a refusal may come of rules that are older than the caller's token.
        if (left.size() == map.getServersCount()) {
          left.removeIf(server -> answers.get(server) == Answer.REFUSAL);
        }
        left.removeIf(server -> !answers.containsKey(server) && !hasCatalog(map, server));
        left.forEach(unconfirmed);
        return;
      }
      LockSupport.parkNanos(PAUSE_NANOS);
    }
  }

  /** With fewer servers than replicas of a shard, those that hold nothing may lack it. */
  private static boolean hasCatalog(ClusterMap map, Server server) {
    return map.getServersCount() >= map.getReplication()
        || map.getCatalogReplicasList().contains(server.getId())
        || map.getShardsList().stream()
            .anyMatch(shard -> shard.getReplicasList().contains(server.getId()));
  }

  private Answer ask(Server server, AccessRules changed, BearerToken token) {
    AccessGrpc.AccessBlockingStub stub =
        AccessGrpc.newBlockingStub(cluster.server(server.getAddress()).channel())
            .withDeadlineAfter(SPREAD_NANOS, TimeUnit.NANOSECONDS);
    try {
      return fetch(stub, token).equals(changed) ? Answer.CHANGED : Answer.OTHER_RULES;
    } catch (StatusRuntimeException e) {
      if (isRefusal(TensorholdException.of(e))) {
        return Answer.REFUSAL;
      }
      throw e;
    }
  }

  private static AccessRules fetch(AccessGrpc.AccessBlockingStub stub, BearerToken token) {
    return stub.withInterceptors(new TokenHeader(token))
        .getAccess(GetAccessRequest.getDefaultInstance());
  }

  private static boolean isRefusal(TensorholdException e) {
    return e.is(Reason.UNAUTHENTICATED) || e.is(Reason.PERMISSION_DENIED);
  }
}
