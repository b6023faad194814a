package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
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

/** The shards that each server of the cluster holds, as the servers report them. */
public final class ClusterSurvey {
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

  /** Those that were due last; guarded by this. */
  private List<CleanupTask> tasks = List.of();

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
                        node.space(),
                        withoutCatalog())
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

  /** See {@link PeerStatus#withoutCatalog}. */
  public boolean withoutCatalog() {
    return node.catalog().members().isEmpty() || !node.catalog().age().isZero();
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
      for (CleanupTask task : tasks()) {
        kinds.computeIfAbsent(task.getClass(), _ -> new ArrayList<>()).add(task);
      }
      for (List<CleanupTask> kind : kinds.values()) {
        CleanupTask first = kind.getFirst();
        work.add(kind.size() == 1 ? first.describe() : first.describeAll(kind.size()));
      }
    }
    return work;
  }

  /** The catalog's next tasks. */
  synchronized List<CleanupTask> tasks() {
    tasks = List.copyOf(CleanupTask.due(node.catalog().state(), tasks));
    return tasks;
  }

  /** Whether another server has polled this one since its start. */
  boolean wasPolled() {
    return polled;
  }

  /** The shards of this server. */
  List<ShardStatus> ownShards() {
    List<CleanupTask> chores = tasks();
    return node.held().stream()
        .map(
            held ->
                new ShardStatus(
                    held.shard(),
                    held.leads(),
                    held.members(),
                    done(held.shard(), chores),
                    node.replicaBytes(held.shard()),
                    held.joining(),
                    held.changing()))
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

  /** The checks of servers that are to be removed or replaced. */
  public Removals removals() {
    return new Removals(node.catalog(), polls);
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

  /**
   * Whether a shard's leader no longer counts this server as a member, and is not making it one. A
   * change of members may go on when the catalog takes a move back, and would need its vote for
   * ever. Ask after the catalog has placed the shard elsewhere: a change that begins later knows
   * that.
   */
  boolean removedHere(int shard) {
    ClusterMap map = node.catalog().state().map();
    List<String> holders = map.getShards(shard).getReplicasList();
    for (Server server : map.getServersList()) {
      if (holders.contains(server.getId())) {
        try {
          for (ShardStatus held : polls.poll(server).shards()) {
            if (held.shard() == shard && held.leads() && !held.members().isEmpty()) {
              String me = node.me().getId();
              return !held.members().contains(me)
                  && held.changing().stream().noneMatch(voters -> voters.contains(me));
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
