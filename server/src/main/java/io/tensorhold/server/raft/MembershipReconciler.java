package io.tensorhold.server.raft;

import static java.util.stream.Collectors.groupingBy;
import static java.util.stream.Collectors.joining;
import static java.util.stream.Collectors.mapping;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ratis.Resignation;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.IntConsumer;
import java.util.function.IntPredicate;
import java.util.function.Predicate;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Reconciliation of the members of Raft groups with the placement in the catalog, for the groups
 * that this server leads. A replica moves without interruption: the new one catches up first, and a
 * leader that is to go hands over before it leaves the group.
 *
 * <p>A change of members lasts as long as a new one needs for its copy of the database, so it goes
 * on in the background. Shards change one at a time: copies would compete for the disk. The catalog
 * is small, and waits for none of them. A move that the catalog takes back is cancelled as long as
 * the new member has no vote.
 */
final class MembershipReconciler {
  private static final Logger log = LoggerFactory.getLogger(MembershipReconciler.class);

  /** How long a controller waits for a change, and begins further ones: most are made in less. */
  private static final int WAIT_SECONDS = 10;

  /**
   * How long a transfer of leadership waits for its successor, which may be stopped or far behind.
   * The group takes no writes meanwhile.
   */
  private static final long TRANSFER_MILLIS = 3000;

  /** Time without a new entry after which what is done before a hand-over is given up. */
  private static final int STALL_SECONDS = 5;

  /** The result of a scan for damage is valid for so many times as long as the scan took, */
  private static final int SCAN_PAUSES = 10;

  /** and at least for this time. */
  private static final long SCAN_PAUSE_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** The result of a scan; {@code damage} is null if it has found none. */
  private record Scan(@Nullable String damage, long validUntil) {}

  private static final int CATALOG = -1;

  private static final String LISTENER = "catalog of server ";

  private final RaftNode raft;
  private final RaftGroups groups;
  private final Server me;
  private final CatalogReplica catalog;
  private final List<ShardReplica> shards;
  private volatile IntConsumer beforeHandOver = shard -> {};

  /** By group, why its last change failed. */
  private final Map<String, String> failures = new ConcurrentSkipListMap<>();

  private final Map<ShardReplica, Scan> scans = new ConcurrentHashMap<>();

  /** The last change of the catalog's members, and of a shard's. */
  private Future<?> catalogChange = CompletableFuture.completedFuture(null);

  private Future<?> shardChange = catalogChange;

  /** The shard that is next. One whose changes fail slowly must not keep the others waiting. */
  private int turn;

  MembershipReconciler(
      RaftNode raft, Server me, CatalogReplica catalog, List<ShardReplica> shards) {
    this.raft = raft;
    this.groups = raft.groups();
    this.me = me;
    this.catalog = catalog;
    this.shards = shards;
  }

  /**
   * Makes the changes that are due. A group whose new members can't be reached is left for the next
   * call.
   *
   * @param isReachable servers that are not get no replicas, and nothing waits for them
   * @param hasSpace ids of servers that can take writes; others would give leadership back
   * @return failures by group
   */
  Map<String, String> align(Predicate<Server> isReachable, Predicate<String> hasSpace) {
    if (catalogChange.isDone()) {
      catalogChange = attempt("catalog", () -> alignCatalog(isReachable));
    }
    for (ShardReplica shard : shards) {
      if (groups.cancelUnwanted(shard.group(), holders(shard))) {
        log.info("the move of shard {} is given up: it is placed elsewhere now", shard.shard());
      }
    }
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_SECONDS);
    for (int i = 0; i < shards.size() && shardChange.isDone() && System.nanoTime() - end < 0; i++) {
      ShardReplica shard = shards.get(turn);
      turn = (turn + 1) % shards.size();
      shardChange = attempt("shard " + shard.shard(), () -> align(shard, isReachable, hasSpace));
    }
    return Map.copyOf(failures);
  }

  /** Sets what runs on a shard before its leadership is transferred. */
  void beforeHandOver(IntConsumer work) {
    beforeHandOver = work;
  }

  /**
   * Transfers all leadership of this server. Checkpoints may come first, which take as long as they
   * need while they make progress.
   *
   * @param successors ids of servers that may lead
   * @param which shards; {@link #CATALOG} stands for the catalog
   * @param together all groups at once, for a server that takes no pushes any more. Else one after
   *     another: a group takes none during its election, and elections slow each other down
   */
  void handOver(
      Predicate<String> successors, IntPredicate which, boolean together, long timeoutMillis) {
    ExecutorService all =
        together
            ? Executors.newVirtualThreadPerTaskExecutor()
            : Executors.newSingleThreadExecutor(Thread.ofVirtual().factory());
    Map<String, String> made = new ConcurrentSkipListMap<>();
    if (which.test(CATALOG)) {
      all.execute(
          () ->
              handOver(
                  "catalog",
                  () -> groups.transferLeadership(catalog.group(), successors, timeoutMillis),
                  made));
    }
    for (ShardReplica shard : shards) {
      if (which.test(shard.shard())) {
        String name = "shard " + shard.shard();
        Transfer transfer = () -> handOver(shard, successors, timeoutMillis);
        all.execute(() -> handOver(name, together ? orResign(shard, transfer) : transfer, made));
      }
    }
    all.shutdown();
    try {
      long before = applied();
      while (!all.awaitTermination(STALL_SECONDS, TimeUnit.SECONDS)) {
        long now = applied();
        if (now == before) {
          log.warn("leadership is not transferred: others don't answer");
          break;
        }
        before = now;
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
    all.shutdownNow();
    made.entrySet().stream()
        .collect(groupingBy(Map.Entry::getValue, mapping(Map.Entry::getKey, joining(", "))))
        .forEach(
            (server, names) ->
                log.info("leadership is handed over to server {}: {}", server, names));
  }

  private long applied() {
    return shards.stream().mapToLong(shard -> raft.appliedIndex(shard.group())).sum();
  }

  /** A transfer of a group's leadership; returns the successor, null if there was nothing to do. */
  private interface Transfer {
    @Nullable String make() throws IOException;
  }

  /** Ratis transfers nothing while members change, which lasts as long as a new one's copy. */
  private Transfer orResign(ShardReplica shard, Transfer transfer) {
    return () -> {
      try {
        return transfer.make();
      } catch (IOException refused) {
        RaftServer.Division own = raft.division(shard.group());
        if (own != null
            && !groups.changing(shard.group()).isEmpty()
            && groups.othersAreMajority(shard.group())) {
          Resignation.submit(
              own,
              "shard " + shard.shard(),
              "it takes no writes; the next leader goes on with the move");
        }
        throw refused;
      }
    };
  }

  private static void handOver(String name, Transfer transfer, Map<String, String> successors) {
    try {
      String successor = transfer.make();
      if (successor != null) {
        successors.put(name, successor);
      }
    } catch (IOException e) {
      log.debug("{} is left to an election: {}", name, e.getMessage());
    }
  }

  private @Nullable String handOver(
      ShardReplica shard, Predicate<String> successors, long timeoutMillis) throws IOException {
    if (!raft.leadership(shard.group()).leads()
        || groups.members(shard.group()).stream().noneMatch(successors)) {
      return null;
    }
    beforeHandOver.accept(shard.shard());
    return groups.transferLeadership(shard.group(), successors, timeoutMillis);
  }

  /** A change of a group that may have to wait for the next call. */
  private interface Change {
    void make() throws IOException;
  }

  /** Begins a change, and waits some seconds for it. */
  private Future<?> attempt(String name, Change change) {
    FutureTask<Void> task =
        new FutureTask<>(
            () -> {
              try {
                change.make();
                failures.remove(name);
              } catch (IOException | CompletionException | Refusal e) {
                failures.put(name, Refusal.textOf(e));
              }
              return null;
            });
    Thread.ofVirtual().name("members").start(task);
    try {
      task.get(WAIT_SECONDS, TimeUnit.SECONDS);
    } catch (TimeoutException goesOn) {
      // The next calls find it under way.
    } catch (ExecutionException e) {
      throw e.getCause() instanceof RuntimeException failure
          ? failure
          : new IllegalStateException(e.getCause());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
    return task;
  }

  /** Some servers vote on the catalog, all others listen: each needs it to serve its shards. */
  private void alignCatalog(Predicate<Server> isReachable) throws IOException {
    RaftGroupId group = catalog.group();
    ClusterMap map = catalog.state().map();
    failures.keySet().removeIf(name -> name.startsWith(LISTENER));
    if (!raft.leadership(group).leads() || map.getServersCount() == 0) {
      return;
    }
    List<Server> planned = withMe(servers(map, map.getCatalogReplicasList()));
    requireShardsLeft(groups.members(group), ids(planned));
    List<Server> voters = prepareVoters(planned, map.getReplication(), isReachable);
    List<Server> listeners = new ArrayList<>(map.getServersList());
    listeners.removeAll(voters);
    List<String> listening = groups.listeners(group);
    listeners.removeIf(server -> planned.contains(server) && !listening.contains(server.getId()));
    if (map.getServersCount() < map.getReplication()) { // so servers that join get no shards
      Set<String> serving = new HashSet<>(listening);
      map.getShardsList().forEach(shard -> serving.addAll(shard.getReplicasList()));
      listeners.removeIf(server -> !serving.contains(server.getId()));
    }
    listeners.removeIf(
        server ->
            !listening.contains(server.getId())
                && !(isReachable.test(server) && prepareListener(server)));
    if (!groups.members(group).equals(ids(voters)) || !listening.equals(ids(listeners))) {
      groups.reconfigure(group, voters, listeners);
    }
    if (!map.getCatalogReplicasList().contains(me.getId())) {
      var _ = groups.transferLeadership(group, TRANSFER_MILLIS);
    }
  }

  /** The catalog's voters, without new ones that can't get a replica if enough are left. */
  private List<Server> prepareVoters(
      List<Server> planned, int enough, Predicate<Server> isReachable) throws IOException {
    List<Server> voters = new ArrayList<>(planned);
    for (Server voter : planned) {
      try {
        prepare(catalog.group(), List.of(voter), isReachable);
      } catch (IOException e) {
        voters.remove(voter);
        if (voters.size() < enough) {
          throw e;
        }
        failures.put(LISTENER + voter.getId(), String.valueOf(e.getMessage()));
      }
    }
    return voters;
  }

  /**
   * One of two voters leaves the catalog last. Its process ends soon after, and a shard that still
   * counts it would have no majority.
   */
  private void requireShardsLeft(List<String> present, List<String> staying) throws IOException {
    for (String id : present) {
      if (present.size() == 2
          && !staying.contains(id)
          && shards.stream().anyMatch(shard -> shard.members().contains(id))) {
        throw new IOException(
            "waits until server %s has left all shards: keep it running".formatted(id));
      }
    }
  }

  /** Whether a listener of the catalog is ready; the others need not wait for it. */
  private boolean prepareListener(Server listener) {
    try {
      groups.prepareListener(catalog.group(), listener);
      return true;
    } catch (IOException e) {
      failures.put(LISTENER + listener.getId(), String.valueOf(e.getMessage()));
      return false;
    }
  }

  private void align(ShardReplica shard, Predicate<Server> isReachable, Predicate<String> hasSpace)
      throws IOException {
    List<String> holders = holders(shard);
    if (!shard.leadership().leads() || holders.isEmpty()) { // a damaged leader removes nobody
      return;
    }
    List<Server> members = withMe(servers(catalog.state().map(), holders));
    boolean changed = !groups.members(shard.group()).equals(ids(members));
    if (changed) {
      if (!isPlaced(shard, holders)) {
        return;
      }
      requireEnoughLeft(shard, ids(members));
      if (groups.members(shard.group()).size() == 1) {
        requireIntact(shard);
      }
      prepare(shard.group(), members, isReachable);
      if (groups.members(shard.group()).size() == 1) {
        // From now on its lead depends on others, and a slow one can cost it the overlays.
        beforeHandOver.accept(shard.shard());
      }
      if (!reconfigure(shard, members, holders)) {
        return;
      }
    }
    if (!holders.contains(me.getId())) {
      var _ = handOver(shard, hasSpace, TRANSFER_MILLIS);
    } else if (changed && hasSpace.test(holders.getFirst())) {
      handOver(shard, holders.getFirst());
    }
  }

  /** Changes the voters of a shard; false if the catalog has placed it otherwise meanwhile. */
  private boolean reconfigure(ShardReplica shard, List<Server> members, List<String> holders)
      throws IOException {
    try {
      return groups.reconfigureIf(shard.group(), members, () -> isPlaced(shard, holders));
    } catch (IOException e) {
      if (holders.equals(holders(shard))) {
        throw e;
      }
      return false;
    }
  }

  private boolean isPlaced(ShardReplica shard, List<String> holders) {
    catalog.fence().join(); // a replica that lags may still have a former placement
    return holders.equals(holders(shard));
  }

  /**
   * A replica is given up only for a full set of others. If servers are removed that a shard was
   * moving to, its placement is short until the catalog's leader has taken the former ones back.
   */
  private void requireEnoughLeft(ShardReplica shard, List<String> staying) throws IOException {
    ClusterMap map = catalog.state().map();
    List<String> leaving = new ArrayList<>(ids(servers(map, groups.members(shard.group()))));
    leaving.removeAll(staying);
    if (!leaving.isEmpty() && servers(map, holders(shard)).size() < map.getReplication()) {
      throw new IOException(
          "stays on the servers %s, since it is placed on fewer than %d"
              .formatted(leaving, map.getReplication()));
    }
  }

  /**
   * Reads the only replica of a shard before its database is copied to others. Alone it serves what
   * is intact; with the same damage in all replicas, each would wait for a repair from another.
   * Also if its log is whole: that may be purged before the others have it. And also for a move, at
   * whose end there are two voters for a moment.
   */
  private void requireIntact(ShardReplica shard) throws IOException {
    Scan scan = scans.get(shard);
    long begun = System.nanoTime();
    if (scan == null || begun - scan.validUntil > 0) {
      String damage = null;
      try {
        shard.verify();
      } catch (StoreException e) {
        if (!e.damage()) {
          throw new IOException(e.getMessage(), e);
        }
        damage = e.getMessage();
      }
      long now = System.nanoTime();
      scan = new Scan(damage, now + Math.max(SCAN_PAUSE_NANOS, SCAN_PAUSES * (now - begun)));
      scans.put(shard, scan);
    }
    if (scan.damage != null) {
      throw new IOException(
          "its only replica is damaged, and gets no further ones, nor does it move (%s): delete the damaged model. If the file stays, restore a backup into a new cluster"
              .formatted(scan.damage));
    }
  }

  /** Spreads leadership, after replicas have moved to new servers. */
  private void handOver(ShardReplica shard, String target) {
    if (!target.equals(me.getId())) {
      try {
        beforeHandOver.accept(shard.shard());
        groups.transferLeadership(shard.group(), target, TRANSFER_MILLIS);
      } catch (IOException e) {
        log.debug("shard {} keeps its leader: {}", shard.shard(), e.getMessage());
      }
    }
  }

  private List<String> holders(ShardReplica shard) {
    ClusterMap map = catalog.state().map();
    return shard.shard() < map.getShardsCount()
        ? map.getShards(shard.shard()).getReplicasList()
        : List.of();
  }

  private void prepare(RaftGroupId group, List<Server> members, Predicate<Server> isReachable)
      throws IOException {
    List<String> now = groups.members(group);
    for (Server member : members) {
      if (!now.contains(member.getId())) {
        if (!isReachable.test(member)) {
          throw new IOException("waits for server " + member.getId());
        }
        groups.prepare(group, member);
      }
    }
  }

  /** A leader remains a member as long as it leads. */
  private List<Server> withMe(List<Server> members) {
    if (!ids(members).contains(me.getId())) {
      members.add(me);
    }
    return members;
  }

  private static List<Server> servers(ClusterMap map, List<String> ids) {
    return new ArrayList<>(
        map.getServersList().stream().filter(server -> ids.contains(server.getId())).toList());
  }

  private static List<String> ids(List<Server> servers) {
    return servers.stream().map(Server::getId).sorted().toList();
  }
}
