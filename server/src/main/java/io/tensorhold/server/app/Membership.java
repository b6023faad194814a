package io.tensorhold.server.app;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.admin.Removals;
import io.tensorhold.server.app.DataDirectory.Identity;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ratis.RecipientInterceptor.Misaddressed;
import io.tensorhold.server.rpc.peer.ClusterClient;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Decides the identity of a server at its start: a founder, a joiner, the same member as before, or
 * a new member if its logs were lost.
 *
 * <p>A voter must not forget what it has acknowledged or whom it voted for. So a member that finds
 * its logs gone never continues under its former id. It takes a new one and replaces the former
 * member, whose votes no longer count.
 *
 * <p>A joiner stores its identity before it contacts the cluster: if it is killed in between, it
 * joins under the same id. The cluster would refuse another id at the same address.
 */
final class Membership {
  private static final Logger log = LoggerFactory.getLogger(Membership.class);
  private static final long JOIN_TIMEOUT_SECONDS = 60;

  /**
   * For messages to a server that was here before. A leader tries to send to a member that is down
   * at least every heartbeat.
   */
  private static final long RECOGNITION_NANOS = 1_500_000_000L;

  /** For names that can't be resolved: those of containers appear as they start. */
  private static final long NAME_TIMEOUT_SECONDS = 5;

  private final ServerConfig config;
  private final DataDirectory data;
  private final ClusterClient far;
  private final Function<String, Server> serverOf;
  private final ClusterSecret secret;

  /** Whether it creates a cluster only because it has no data and nobody to join. */
  private boolean createsUnasked;

  private List<Server> met = List.of();

  /** Of the server in a data directory, which an id makes the whole of. */
  Membership(
      ServerConfig config,
      DataDirectory data,
      ClusterClient far,
      Function<String, Server> serverOf,
      ClusterSecret secret) {
    this.secret = secret;
    this.config = config;
    this.data = data;
    this.far = far;
    this.serverOf = serverOf;
  }

  /**
   * The identity to start with.
   *
   * @throws StartFailure if the cluster refuses it, or its logs are lost and it can't be replaced
   */
  Identity identity() {
    Identity decided = decide();
    data.requireOwnLogs(decided.serverId());
    return decided;
  }

  private Identity decide() {
    Identity known = data.identity();
    if (known == null) {
      return firstIdentity();
    }
    boolean joins = !far.addresses().isEmpty();
    if (!joins
        && config.shards() != known.shardCount()
        && config.shards() != ServerConfig.DEFAULTS.shards()) {
      log.warn(
          "shards={} has no effect: this cluster has {} for its life. For another number, restore a backup into a new one",
          config.shards(),
          known.shardCount());
    }
    if (known.joining() != null) {
      return joins ? joined(known, null) : known;
    }
    boolean logs = data.hasLogs();
    ClusterMap map = joins ? sameCluster(known) : null;
    boolean lostLogs = !logs && (known.founded() || data.hasShards() || data.hadCatalog());
    if (joins && map == null && lostLogs) { // only the others can replace it
      map = retrying(() -> far.rejoin(serverOf.apply(known.serverId()), known.clusterId()));
    }
    if (map != null) {
      secret.expect(map);
    }
    if (map != null && !logs && (holdsReplicas(map, known.serverId()) || data.hadCatalog())) {
      return replaced(known);
    }
    if (known.founded() && !logs) {
      throw new StartFailure(
          ("the logs of server %s are gone from %s/raft: under its id it must not vote without them."
                  + " If other servers of the cluster live, start it with --join HOST:PORT: it comes"
                  + " back as a new one. Otherwise restore the data directory from a backup")
              .formatted(known.serverId(), config.dataDir()));
    }
    return known;
  }

  /**
   * Of a server without data: it may be new, or its disk is lost or not mounted. With {@code join}
   * it creates a cluster only if its operator has said so once.
   */
  private Identity firstIdentity() {
    if (config.joinAddresses().isEmpty()) {
      createsUnasked = !data.isToCreateCluster(far.addresses().isEmpty());
      return founder();
    }
    ClusterMap cluster = retrying(this::clusterUnlessToCreate);
    if (cluster == null) {
      return founder();
    }
    data.forgetToCreateCluster();
    return joined(joiner("", ""), null);
  }

  private @Nullable ClusterMap clusterUnlessToCreate() {
    try {
      if (far.addresses().isEmpty()) {
        throw new Refusal(Reason.REQUEST_INVALID, "this is its own address, and no other's");
      }
      return far.map();
    } catch (Refusal nobody) {
      if (data.isToCreateCluster(far.addresses().isEmpty())) {
        return null;
      }
      String told =
          "%s; %s has no data. If its disk is not mounted, mount it. If there is no cluster yet, create one: tensorhold create-cluster --data-dir %s"
              .formatted(nobody.text(), config.dataDir(), data.files().directory());
      Refusal refusal = new Refusal(nobody.reason(), told);
      nobody.details().forEach(refusal::with);
      throw refusal;
    }
  }

  /**
   * Makes sure that no cluster has a server at this address, before one is created that nobody has
   * asked for. A first server that is started as ever, without {@code join}, may have lost its
   * disk.
   *
   * @param misaddressed completes with a message for another server at this address
   */
  void beforeCreation(CompletableFuture<Misaddressed> misaddressed) {
    if (!createsUnasked || System.getProperty(ServerMain.OWNER) != null) {
      return;
    }
    long end = System.nanoTime() + RECOGNITION_NANOS;
    while (!misaddressed.isDone() && System.nanoTime() < end) {
      LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(20));
    }
    Misaddressed message = misaddressed.getNow(null);
    if (message != null) {
      throw new StartFailure(
          "%s has no data, but %s. If its disk is not mounted, mount it. If the disk is lost, start with --join and the HOST:PORT of another server of that cluster. To create a new cluster nevertheless: tensorhold create-cluster --data-dir %s"
              .formatted(config.dataDir(), known(message), data.files().directory()));
    }
  }

  /** Who knows this address as that of a server of another cluster. */
  static String known(Misaddressed message) {
    return "server %s on %s knows this address as that of server %s of its cluster"
        .formatted(message.sender(), message.host(), message.recipient());
  }

  /** The servers that had replicas when this process joined; none if it was a member before. */
  List<Server> met() {
    return met;
  }

  private Identity founder() {
    Identity founder =
        new Identity(
            DataDirectory.newId(), DataDirectory.newId(), config.shards(), true, false, null);
    log.info(
        "creating the new cluster {} with {} shards: {} holds no cluster, and there is no server to join",
        founder.clusterId(),
        founder.shardCount(),
        data.files().directory().toAbsolutePath());
    return founder;
  }

  /** A new server that is about to join, in place of a former one or "" of none. */
  private Identity joiner(String clusterId, String former) {
    ClusterMap map = retrying(far::map);
    if (map.getAccessControl()) {
      data.expectAccessControl();
    }
    Identity fresh =
        new Identity(
            DataDirectory.newId(),
            clusterId.isEmpty() ? map.getClusterId() : clusterId,
            map.getShardCount(),
            false,
            false,
            former);
    data.identify(fresh);
    return fresh;
  }

  private Identity joined(Identity joiner, @Nullable Identity before) {
    ClusterMap map = retrying(() -> join(joiner, before));
    secret.expect(map);
    met =
        map.getServersList().stream()
            .filter(one -> !one.getId().equals(joiner.serverId()))
            .filter(one -> holdsReplicas(map, one.getId()))
            .toList();
    Identity member = joiner.asMember();
    data.identify(member);
    return member;
  }

  /**
   * If the cluster can't do without the logs of the former member, its id is stored again: only
   * under that one are they of use when they are back.
   *
   * @param before identity of the former member; null if this process has not read one
   */
  private ClusterMap join(Identity joiner, @Nullable Identity before) {
    String former = String.valueOf(joiner.joining());
    if (!former.isEmpty()) {
      data.identify(joiner); // the attempt before may have stored the former id
    }
    try {
      return far.join(serverOf.apply(joiner.serverId()), joiner.clusterId(), former);
    } catch (Refusal e) {
      if (e.details().containsKey(Removals.IRREPLACEABLE)) {
        data.identify(
            before != null
                ? before
                : new Identity(
                    former, joiner.clusterId(), joiner.shardCount(), false, false, null));
      }
      throw e.details().containsKey(Removals.UNDECIDED)
          ? new Refusal(Reason.UNAVAILABLE, e.text())
          : e;
    }
  }

  private Identity replaced(Identity former) {
    Identity fresh = joined(joiner(former.clusterId(), former.serverId()), former);
    log.warn(
        "the logs of server {} are gone: it continues as server {}, a new member in its place",
        former.serverId(),
        fresh.serverId());
    return fresh;
  }

  private static boolean holdsReplicas(ClusterMap map, String serverId) {
    return map.getCatalogReplicasList().contains(serverId)
        || map.getShardsList().stream().anyMatch(s -> s.getReplicasList().contains(serverId));
  }

  private <T extends @Nullable ClusterMap> T retrying(Supplier<T> call) {
    long start = System.nanoTime();
    String said = "";
    while (true) {
      try {
        return call.get();
      } catch (Refusal e) {
        long seconds = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start);
        if (e.reason() != Reason.UNAVAILABLE
            || seconds >= JOIN_TIMEOUT_SECONDS
            || (seconds >= NAME_TIMEOUT_SECONDS && !far.resolves())) {
          throw new StartFailure("can't join " + config.join() + ": " + e.text());
        }
        if (!e.text().equals(said)) {
          log.info("joining {}: {}; retrying", config.join(), e.text());
          said = e.text();
        }
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(500));
      }
    }
  }

  /**
   * The map after a restart with --join: other servers may be down, but must not be another
   * cluster.
   */
  private @Nullable ClusterMap sameCluster(Identity identity) {
    try {
      return far.rejoin(serverOf.apply(identity.serverId()), identity.clusterId());
    } catch (Refusal e) {
      if (e.reason() == Reason.CLUSTER_MISMATCH) {
        throw new StartFailure(
            "the data directory %s is of another cluster: %s"
                .formatted(config.dataDir(), e.text()));
      }
      if (e.details().containsKey("removed")) {
        throw StartFailure.unwanted(e.text());
      }
      log.info("{}: no response yet: {}", config.join(), e.text());
      return null;
    }
  }
}
