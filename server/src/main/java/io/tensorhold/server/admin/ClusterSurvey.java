package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.raft.ShardStatus;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** The shards that each server of the cluster holds, as the servers report them. */
public final class ClusterSurvey {
  /** Detail of a refusal by {@link #requireReplaceable}: the id of the server, which it keeps. */
  public static final String IRREPLACEABLE = "irreplaceable";

  /** Further detail of such a refusal, if it may end once other servers answer. */
  public static final String UNDECIDED = "undecided";

  /** Polls another server. */
  public interface Poll {
    /**
     * Its answer, within some seconds.
     *
     * @throws IOException if it does not answer; the message gives the cause, the same each time
     */
    PeerStatus send(Server server) throws IOException;
  }

  private final ClusterLogs node;
  private final PeerPoller polls;
  private final BooleanSupplier diskFull;
  private volatile boolean polled;
  private volatile List<String> problems = List.of();

  /**
   * A survey from one server.
   *
   * @param secret of this server, which says the format level that it accepts
   * @param diskFull whether this server's disk is too full for writes
   */
  public ClusterSurvey(
      ClusterLogs node, Poll others, ClusterSecret secret, BooleanSupplier diskFull) {
    this.node = node;
    this.diskFull = diskFull;
    this.polls =
        new PeerPoller(
            server ->
                server.getId().equals(node.me().getId())
                    ? new PeerStatus(
                        node.me(),
                        ownShards(),
                        secret.acceptedLevel(secret.formatLevel()),
                        diskFull.getAsBoolean(),
                        node.space())
                    : others.send(server));
  }

  /** Reports the shards of this server to another one that polls it. */
  public List<ShardStatus> report() {
    polled = true;
    return ownShards();
  }

  /** Whether this server's disk is too full for writes. */
  public boolean diskFull() {
    return diskFull.getAsBoolean();
  }

  /** Ids of the servers that respond, and whose disks have space for writes. */
  public Set<String> withSpace() {
    Map<String, PeerStatus> reports = reports();
    reports.values().removeIf(PeerStatus::diskFull);
    return reports.keySet();
  }

  /** Ids of the servers with full disks, of those shards that have no majority without them. */
  Set<String> fullVoters(List<ShardStatus> shards) {
    ClusterMap map = node.catalog().state().map();
    Map<String, PeerStatus> reports = shards.isEmpty() ? Map.of() : reports();
    Set<String> needed = new TreeSet<>();
    for (ShardStatus shard : shards) {
      List<String> members =
          shard.members().isEmpty()
              ? map.getShards(shard.shard()).getReplicasList()
              : shard.members();
      List<String> full =
          members.stream()
              .filter(id -> reports.containsKey(id) && reports.get(id).diskFull())
              .toList();
      long withSpace = members.stream().filter(reports::containsKey).count() - full.size();
      if (2 * withSpace <= members.size()) {
        needed.addAll(full);
      }
    }
    return needed;
  }

  /** Servers that have replicas to copy from others, and too little disk space, for people. */
  List<String> shortDisks() {
    return reports().entrySet().stream()
        .filter(report -> report.getValue().space().missing() > 0)
        .map(
            report ->
                "server %s: its disk lacks %d MiB for copies of its replicas beyond disk.reserve; make space there"
                    .formatted(report.getKey(), (report.getValue().space().missing() >> 20) + 1))
        .sorted()
        .toList();
  }

  /** Sets what the controller of this server could not do in its last round. */
  void setProblems(List<String> now) {
    problems = List.copyOf(now);
  }

  /**
   * What the controller of this server is busy with: what it could not do in its last round, and
   * tasks that not all shards have done.
   */
  public List<String> work() {
    List<String> work = new ArrayList<>(problems);
    if (node.catalog().leadership().leads()) {
      Map<Class<?>, List<CleanupTask>> kinds = new LinkedHashMap<>();
      for (CleanupTask task : CleanupTask.due(node.catalog().state())) {
        kinds.computeIfAbsent(task.getClass(), _ -> new ArrayList<>()).add(task);
      }
      for (List<CleanupTask> kind : kinds.values()) {
        CleanupTask first = kind.getFirst();
        work.add(kind.size() == 1 ? first.describe() : first.describeAll(kind.size()));
      }
    }
    return work;
  }

  /** Whether another server has polled this one since its start. */
  boolean wasPolled() {
    return polled;
  }

  /** The shards of this server. */
  List<ShardStatus> ownShards() {
    List<CleanupTask> chores = CleanupTask.due(node.catalog().state());
    return node.held().stream()
        .map(
            held ->
                new ShardStatus(
                    held.shard(),
                    held.leads(),
                    held.members(),
                    done(held.shard(), chores),
                    node.replicaBytes(held.shard()),
                    held.joining()))
        .toList();
  }

  private List<String> done(int shard, List<CleanupTask> chores) {
    ShardLog replica = node.shard(shard);
    try {
      return chores.stream().filter(chore -> chore.done(replica)).map(CleanupTask::name).toList();
    } catch (Refusal notReady) {
      return List.of();
    }
  }

  private List<Server> servers() {
    return node.catalog().state().map().getServersList();
  }

  /** Reports of the servers that respond, by their ids. */
  Map<String, PeerStatus> reports() {
    return polls.pollAll(servers());
  }

  /** Whether a server responds. */
  boolean responds(Server server) {
    try {
      var _ = polls.poll(server);
      return true;
    } catch (IOException silent) {
      return false;
    }
  }

  /** Polls a member in any case; returns it with the addresses that it has now, if it responds. */
  public Optional<Server> responderOf(Server member) {
    try {
      return Optional.of(polls.pollNow(member).server());
    } catch (IOException silent) {
      return Optional.empty();
    }
  }

  /**
   * Why servers did not respond when this one polled them last, by their ids. The leader of the
   * catalog polls all of them every few seconds, others those that they need.
   */
  public Map<String, String> unreachable() {
    return unreachable(Duration.ZERO);
  }

  /** As {@link #unreachable()}, without those that have been silent for less than a time. */
  Map<String, String> unreachable(Duration since) {
    return polls.unreachable(servers(), since);
  }

  /** Ids of the servers that lead the shards, among those that respond. */
  public Map<Integer, String> leaders() {
    Map<Integer, String> leaders = new HashMap<>();
    reports()
        .forEach(
            (id, answer) ->
                answer.shards().stream()
                    .filter(ShardStatus::leads)
                    .forEach(held -> leaders.put(held.shard(), id)));
    return leaders;
  }

  /** Shards whose only replica is on a server. */
  public List<Integer> onlyOn(String serverId) {
    for (Server server : servers()) {
      if (server.getId().equals(serverId)) {
        try {
          return polls.pollNow(server).shards().stream()
              .filter(held -> held.members().equals(List.of(serverId)))
              .map(ShardStatus::shard)
              .toList();
        } catch (IOException gone) {
          return List.of();
        }
      }
    }
    return List.of();
  }

  /**
   * Refuses the removal of a server if the catalog or a shard needs its vote. A removed server ends
   * and can't return, so the group would be down until the others are back, or for good.
   *
   * @throws Refusal REQUEST_INVALID
   */
  public void requireMajorityWithout(String serverId) {
    ClusterMap map = node.catalog().state().map();
    Map<String, PeerStatus> reports = polls.pollAllNow(map.getServersList());
    Set<String> responding = reports.keySet();
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    if (!responding.contains(serverId)) {
      List<ShardStatus> voting =
          held.stream().filter(one -> one.leads() || !one.members().isEmpty()).toList();
      Optional<String> loss =
          withoutVoter(map, voting)
              // The catalog itself refuses to remove the only server of a shard.
              .filter(shard -> !shard.getReplicasList().equals(List.of(serverId)))
              .map(
                  shard ->
                      "no other server that answers has a replica of shard %d, which is placed on %s"
                          .formatted(shard.getShard(), shard.getReplicasList()))
              .findFirst()
              .or(() -> lostMajority(serverId, map, held));
      if (loss.isPresent()) {
        throw new Refusal(
                Reason.REQUEST_INVALID,
                "server %s can't be removed: %s; try again if another has just started. Else start the servers that are down, or if their data are lost, restore a backup into a new cluster"
                    .formatted(serverId, loss.get()))
            .with("value", serverId);
      }
      requireRunningReplicas(serverId, map, reports);
      return;
    }
    List<List<String>> groups = new ArrayList<>(List.of(map.getCatalogReplicasList()));
    map.getShardsList().forEach(shard -> groups.add(shard.getReplicasList()));
    held.forEach(shard -> groups.add(shard.members())); // others than the catalog's during a move
    for (List<String> members : groups) {
      List<String> silent = members.stream().filter(id -> !responding.contains(id)).toList();
      if (members.contains(serverId)
          && !silent.isEmpty()
          && 2 * silent.size() >= members.size() - 1) {
        throw new Refusal(
                Reason.REQUEST_INVALID,
                "server %s can't be removed: it is needed for a majority while the servers %s don't answer; start or remove those first"
                    .formatted(serverId, silent))
            .with("value", serverId);
      }
    }
    // The catalog keeps one of its last two servers until it has left the shards. Any other ends
    // as soon as it has left the catalog, though a shard may be busy with a copy for hours.
    Optional<String> needed =
        map.getServersCount() > 2 ? lostMajority(serverId, map, held) : Optional.empty();
    if (needed.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be removed yet: %s; drain it first, which waits until its replicas have moved"
                  .formatted(serverId, needed.get()))
          .with("value", serverId);
    }
    requireRunningReplicas(serverId, map, reports);
  }

  /**
   * A server that answers may have lost its replica, or wait for a repair from the very server that
   * is to be removed.
   */
  private static void requireRunningReplicas(
      String serverId, ClusterMap map, Map<String, PeerStatus> reports) {
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    for (Shard shard : map.getShardsList()) {
      List<List<String>> known = voters(shard, held);
      for (List<String> members : known.isEmpty() ? List.of(shard.getReplicasList()) : known) {
        List<String> lacking =
            members.stream()
                .filter(id -> !id.equals(serverId) && reports.containsKey(id))
                .filter(id -> reports.get(id).shards().stream().noneMatch(isOf(shard)))
                .toList();
        boolean needed = 2 * (members.size() - 1 - lacking.size()) <= members.size();
        if (members.contains(serverId) && !lacking.isEmpty() && needed) {
          throw new Refusal(
                  Reason.REQUEST_INVALID,
                  "server %s can't be removed yet: shard %d needs it while the servers %s have no replica of it that runs; wait for their repair, or remove those first"
                      .formatted(serverId, shard.getShard(), lacking))
              .with("value", serverId);
        }
      }
    }
  }

  private static Predicate<ShardStatus> isOf(Shard shard) {
    return one -> one.shard() == shard.getShard();
  }

  /** A shard's voters as its leader reports them, or else as each follower does. */
  private static List<List<String>> voters(Shard shard, List<ShardStatus> held) {
    List<ShardStatus> replicas = held.stream().filter(isOf(shard)).toList();
    boolean led = replicas.stream().anyMatch(one -> one.leads() && !one.members().isEmpty());
    return replicas.stream()
        .filter(one -> one.leads() || !led) // followers may be behind
        .map(ShardStatus::members)
        .filter(one -> !one.isEmpty())
        .toList();
  }

  /**
   * Refuses to give the place of a server without logs to a new one, if a shard can't go on without
   * those logs. They may come back, as a disk that was not mounted does; the former id never does.
   *
   * @throws Refusal REQUEST_INVALID, with the detail {@link #IRREPLACEABLE}
   */
  public void requireReplaceable(String serverId) {
    ClusterMap map = node.catalog().state().map();
    if (map.getServersList().stream().noneMatch(server -> server.getId().equals(serverId))) {
      return; // a retry
    }
    Map<String, PeerStatus> reports = polls.pollAllNow(map.getServersList());
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    Optional<String> loss =
        withoutVoter(map, held)
            .filter(
                shard ->
                    shard.getReplicasList().stream()
                        .allMatch(id -> id.equals(serverId) || reports.containsKey(id)))
            .map(shard -> "it has the only replica of shard " + shard.getShard())
            .findFirst()
            .or(() -> lostMajority(serverId, map, held));
    if (loss.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s has no logs, and can't be replaced: %s; mount the disk with its raft/, or restore its data directory. If both are lost, restore a backup into a new cluster"
                  .formatted(serverId, loss.get()))
          .with(IRREPLACEABLE, serverId);
    }
    Optional<Shard> unseen = withoutVoter(map, held).findFirst();
    if (unseen.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s has no logs, and can't be replaced yet: no server that answers has shard %d; start the others of %s"
                  .formatted(serverId, unseen.get().getShard(), unseen.get().getReplicasList()))
          .with(UNDECIDED, serverId)
          .with(IRREPLACEABLE, serverId);
    }
  }

  /**
   * Shards of which no voter has answered. Any silent server may have the only copy: the catalog
   * places a shard on servers before they have one, and does not record where it moves from.
   */
  private static Stream<Shard> withoutVoter(ClusterMap map, List<ShardStatus> held) {
    return map.getShardsList().stream()
        .filter(
            shard ->
                held.stream().noneMatch(one -> one.shard() == shard.getShard() && !one.joining()));
  }

  /** A shard needs a majority to change its voters, and removed servers still count among them. */
  private static Optional<String> lostMajority(
      String serverId, ClusterMap map, List<ShardStatus> held) {
    Set<String> staying = new HashSet<>();
    map.getServersList().forEach(server -> staying.add(server.getId()));
    staying.remove(serverId);
    for (Shard shard : map.getShardsList()) {
      List<List<String>> groups = voters(shard, held);
      int least = 0;
      if (groups.isEmpty() && shard.getReplicasCount() > 1) {
        // No replica reports its voters, and the catalog lacks those that were removed.
        groups = List.of(shard.getReplicasList());
        least = map.getReplication();
      }
      for (List<String> members : groups) {
        if (members.contains(serverId)
            && 2 * members.stream().filter(staying::contains).count()
                <= Math.max(members.size(), least)) {
          return Optional.of(
              "shard %d would never have a majority again among its voters %s"
                  .formatted(shard.getShard(), members));
        }
      }
    }
    return Optional.empty();
  }

  /**
   * Whether every shard is on the servers that the catalog places it on, and on no other.
   *
   * @param needed ids of servers without whose report this can't be decided
   */
  boolean settled(Collection<String> needed) {
    ClusterMap map = node.catalog().state().map();
    Map<String, PeerStatus> reports = reports();
    if (!reports.keySet().containsAll(needed)) {
      return false;
    }
    Set<Integer> led = new HashSet<>();
    for (Map.Entry<String, PeerStatus> answer : reports.entrySet()) {
      for (ShardStatus held : answer.getValue().shards()) {
        List<String> holders = map.getShards(held.shard()).getReplicasList();
        if (!holders.contains(answer.getKey())) {
          return false;
        }
        if (held.leads() && held.members().equals(holders.stream().sorted().toList())) {
          led.add(held.shard());
        }
      }
    }
    return led.size() == map.getShardsCount();
  }

  /** Whether a shard's leader no longer counts this server as a member. */
  boolean removedHere(int shard) {
    ClusterMap map = node.catalog().state().map();
    List<String> holders = map.getShards(shard).getReplicasList();
    for (Server server : map.getServersList()) {
      if (holders.contains(server.getId())) {
        try {
          for (ShardStatus held : polls.poll(server).shards()) {
            if (held.shard() == shard && held.leads() && !held.members().isEmpty()) {
              return !held.members().contains(node.me().getId());
            }
          }
        } catch (IOException silent) {
          // another one may lead
        }
      }
    }
    return false;
  }
}
