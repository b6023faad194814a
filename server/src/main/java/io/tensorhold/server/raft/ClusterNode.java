package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.log.ExternalPayloads;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.LogHeap;
import io.tensorhold.server.raft.ratis.RecipientInterceptor.Misaddressed;
import io.tensorhold.server.raft.snapshot.PeerReplicas;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import io.tensorhold.server.raft.statemachine.CatalogStateMachine;
import io.tensorhold.server.raft.statemachine.FlushPolicy;
import io.tensorhold.server.raft.statemachine.MemoryBudget;
import io.tensorhold.server.raft.statemachine.MergeScheduler;
import io.tensorhold.server.raft.statemachine.ShardResources;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.IntConsumer;
import java.util.function.Predicate;
import java.util.function.ToLongFunction;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.statemachine.StateMachine;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** This server's replicas of the catalog and of the shards, with all that keeps them running. */
public final class ClusterNode implements ClusterLogs, AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(ClusterNode.class);

  /** An eighth of the memory is for blocks that reads and flushes hold outside the caches. */
  private static final int HELD_SHARE = 8;

  private static final long HAND_OVER_MILLIS = 2000;

  private final String clusterId;
  private final Server me;
  private final RaftNode raft;
  private final CatalogReplica catalog;
  private final CatalogCache catalogCache;
  private final LostMajorities majorities;
  private final HangingLogs hangingLogs;
  private final HangingReplicas hangingReplicas;
  private final CatalogReopener reopener;
  private final List<ShardReplica> shards = new ArrayList<>();
  private final Map<RaftGroupId, ShardReplica> shardsByGroup = new HashMap<>();
  private final SnapshotFetcher fetcher;
  private final MemoryBudget memory;
  private final GroupLogs logs;
  private final LeftReplicas left;
  private final ReplicaRepair repair;
  private final ReplicaRemoval removal;
  private final ConsistencyChecker checker;
  private final LocalReplicas replicas;
  private final MembershipReconciler reconciler;
  private final ExecutorService flusher = thread("flush");
  private final DurationHistogram flushDurations = new DurationHistogram();
  private final ExecutorService merger = thread("merge");
  private final ExecutorService background = thread("background");
  private final ExecutorService sweeper = thread("sweep");

  /**
   * The replicas in a data directory, not started yet.
   *
   * @param memoryBudget bytes for the blocks and rows of all shards together
   * @param catalogMemory bytes of the heap that the catalog may take while this server leads it
   * @param peers provide replicas that the log can't bring up to date
   * @param tls identity of this server to the others; null for no TLS
   */
  public ClusterNode(
      String clusterId,
      int shardCount,
      Server me,
      InetSocketAddress raftListen,
      DataFiles files,
      long memoryBudget,
      long catalogMemory,
      RocksDbResources rocks,
      RaftSettings settings,
      PeerReplicas peers,
      DiskRoom disk,
      @Nullable TlsIdentity tls)
      throws IOException {
    this.clusterId = clusterId;
    this.me = me;
    long heapBytes = Runtime.getRuntime().maxMemory();
    this.raft =
        new RaftNode(
            settings,
            me.getId(),
            raftListen,
            files,
            LogHeap.segmentBytes(heapBytes, shardCount),
            this::machineOf,
            this::isOfCluster,
            tls);
    this.catalog =
        new CatalogReplica(raft, RaftGroups.catalogId(clusterId), me.getId(), catalogMemory);
    this.catalogCache = new CatalogCache(catalog);
    this.majorities = new LostMajorities(raft);
    this.hangingLogs = new HangingLogs(raft);
    this.hangingReplicas = new HangingReplicas(raft);
    this.fetcher =
        new SnapshotFetcher(
            peers,
            catalog::addressOf,
            () -> disk.forDatabases().getAsLong() - promisedBytes(),
            SnapshotFetcher.STALL_TIMEOUT);
    this.logs = new GroupLogs(files);
    this.left = new LeftReplicas(logs);
    this.reopener =
        new CatalogReopener(
            raft,
            catalog.group(),
            logs,
            () ->
                new CatalogStateMachine(
                    files.catalog(), catalog.state(), fetcher, catalog::onChange),
            disk.exhausted());
    this.memory =
        new MemoryBudget(memoryBudget - memoryBudget / HELD_SHARE, shardCount, this::memoryUsage);
    LogHeap heap = new LogHeap(heapBytes, memory::shards);
    ShardResources resources =
        new ShardResources(
            rocks,
            memory,
            heap,
            new FlushPolicy(settings.flushLogBytes(), settings.keepLogBytes(), disk.forLogs()),
            flusher,
            flushDurations,
            new MergeScheduler(merger, MergeScheduler.SLOWDOWN, disk.forDatabases()),
            background,
            sweeper,
            fetcher,
            () ->
                new ExternalPayloads(
                    settings.fsync(), settings.fsyncInterval(), settings.externalPayloads(), heap));
    for (int i = 0; i < shardCount; i++) {
      int shard = i;
      RaftGroupId group = RaftGroups.shardId(clusterId, shard);
      shards.add(
          new ShardReplica(
              raft,
              shard,
              group,
              () ->
                  new ShardStateMachine(
                      shard,
                      files.shard(shard),
                      resources,
                      () -> raft.purgeLog(group),
                      damage -> hasPeers(shard, group))));
      shardsByGroup.put(group, shards.getLast());
    }
    this.repair = new ReplicaRepair(raft, logs, shards, fetcher, catalog, disk.exhausted());
    this.removal = new ReplicaRemoval(raft, logs, left, repair);
    this.checker =
        new ConsistencyChecker(me.getId(), shards, peers, catalog, settings.compareInterval());
    this.replicas =
        new LocalReplicas(
            raft, catalog, reopener, shards, logs, checker, new CommitRecovery(raft, fetcher));
    this.reconciler = new MembershipReconciler(raft, me, catalog, shards);
  }

  private static ExecutorService thread(String name) {
    return Executors.newSingleThreadExecutor(Thread.ofPlatform().name(name).daemon().factory());
  }

  /** Whether another server holds the shard, as its own log says or else the catalog. */
  private boolean hasPeers(int shard, RaftGroupId group) {
    List<String> members = raft.groups().membersIfHeld(group);
    if (!members.isEmpty()) {
      return !members.equals(List.of(me.getId())); // one that joins is not among them yet
    }
    try {
      return !repair.peersOf(shards.get(shard)).isEmpty();
    } catch (IOException unreadable) {
      return false;
    }
  }

  /** The state machine of a group that Ratis starts, which first reads the group's directory. */
  private StateMachine machineOf(RaftGroupId group) {
    try {
      left.replace(group);
      logs.deleteWithoutMembers(group);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    if (group.equals(catalog.group())) {
      return reopener.startable();
    }
    ShardReplica shard = shardsByGroup.get(group);
    if (shard == null) {
      throw new IllegalArgumentException("no group of this cluster: " + group);
    }
    return shard.startable();
  }

  private boolean isOfCluster(RaftGroupId group) {
    return group.equals(catalog.group()) || shardsByGroup.containsKey(group);
  }

  private long[] memoryUsage() {
    return shards.stream()
        .mapToLong(one -> raft.holds(one.group()) ? one.stateMachine().memoryBytes() : -1)
        .toArray();
  }

  /** Whether the catalog places a shard on this server; true before it is loaded. */
  public boolean isPlacedHere(int shard) {
    return catalog.isPlacedHere(shard);
  }

  /** Starts the replicas that are on disk. */
  public void start() throws IOException {
    for (ShardReplica shard : shards) {
      left.recover(shard.group(), logs.files().shard(shard.shard()).directory());
    }
    logs.recover();
    logs.deleteWithoutMembers();
    new MembershipRecovery(logs, catalog.group(), me).run(reopener.stateMachine());
    logs.requireSegments(catalog.group(), "the catalog", me.getId());
    for (ShardReplica shard : shards) {
      logs.requireSegments(shard.group(), "shard " + shard.shard(), me.getId());
      logs.requireReplica(shard.group(), shard.shard(), me.getId());
    }
    new ReplicaOpener(raft, logs, shards).inspect();
    reopener.inspect();
    raft.start();
    repair.start();
    reopener.start();
    checker.start();
  }

  /**
   * Gives a new server the present Raft addresses of members. Ratis keeps the first that it learns
   * of each, and old entries may name one that the founder had while it was alone.
   */
  public void introduce(List<Server> members) {
    raft.server().getServerRpc().addRaftPeers(members.stream().map(RaftGroups::peer).toList());
  }

  /** This server's Raft address among the catalog's members, unless it is their only voter. */
  public Optional<String> knownRaftAddress() {
    return Optional.ofNullable(raft.holds(catalog.group()) ? raft.division(catalog.group()) : null)
        .filter(member -> !catalog.members().equals(List.of(me.getId())))
        .map(
            member ->
                member
                    .getRaftConf()
                    .getPeer(raft.self(), RaftPeerRole.FOLLOWER, RaftPeerRole.LISTENER))
        .map(RaftPeer::getAddress);
  }

  /** Completes with the first message from another cluster that has a server at this address. */
  public CompletableFuture<Misaddressed> misaddressed() {
    return raft.misaddressed();
  }

  /** This server's replicas, for other servers to download and compare. */
  public LocalReplicas replicas() {
    return replicas;
  }

  /**
   * Creates a cluster whose only server is this one, or completes what a killed process began. If
   * this is the cluster's only server, it also updates its address, and raises the cluster's format
   * level if an earlier release created it.
   *
   * @param secret what this server knows of the cluster's secret; it says which level it accepts
   */
  public void createCluster(int replication, ClusterSecret secret) throws IOException {
    new ClusterCreation(clusterId, me, raft, catalog, shards, logs).run(replication, secret);
  }

  /**
   * Checks, before {@link #start}, that the server that has created the cluster still has the
   * catalog. It would create an empty one, whose models get the ids, and so the blocks, of the
   * former ones.
   */
  public void requireCatalogLog() throws IOException {
    RaftGroupId group = catalog.group();
    boolean saved = Files.exists(logs.files().catalog().snapshot());
    if (!(logs.hasSegments(group) || (saved && logs.exists(group)))) {
      throw new IOException(
          "the log of the catalog is gone from %s: restore the data directory from a backup. If other servers have replicas of all it held, delete %s and start it with --join HOST:PORT"
              .formatted(logs.of(group).directory(), logs.files().logs()));
    }
  }

  /** Whether this server holds no catalog, or is the only voter of its group. */
  public boolean isAlone() throws IOException {
    return !isCatalogMember() || raft.groups().members(catalog.group()).equals(List.of(me.getId()));
  }

  /** Whether this server holds a replica of the catalog. */
  public boolean isCatalogMember() {
    return raft.holds(catalog.group());
  }

  /** Whether Ratis has closed itself: this process can't serve any more, and another one can. */
  public boolean hasEnded() {
    return raft.hasEnded();
  }

  /** Whether this server's replica of the catalog has ended, which nothing restarts. */
  public boolean hasLostCatalog() {
    return reopener.stateMachine().isHalfChanged();
  }

  /**
   * Steps down where no majority answers this server, or its disk hangs. Called every second, by
   * one thread.
   */
  public void checkLeaderships() {
    checkLeadership(catalog.group(), "catalog");
    shards.forEach(shard -> checkLeadership(shard.group(), "shard " + shard.shard()));
    shards.forEach(hangingReplicas::check);
  }

  private void checkLeadership(RaftGroupId group, String name) {
    majorities.check(group, name);
    hangingReplicas.checkBeside(group, name);
    hangingLogs.check(group, name);
  }

  /** Notes whether the catalog has a leader; see {@link CatalogLog#age}. Called every second. */
  public void listenToCatalog() {
    catalog.listen();
  }

  /** Seconds in which no leader of the catalog was heard here, by {@link #listenToCatalog}. */
  public int secondsWithoutCatalog() {
    return catalog.silentSeconds();
  }

  /**
   * Waits until this server leads the groups that have no other member, or a shard is stuck. The
   * only server of a cluster, whichever has created that, may have other addresses now.
   */
  public void awaitLeadingAlone() throws IOException {
    try {
      for (ShardReplica shard : shards) {
        if (raft.holds(shard.group())) {
          raft.groups().awaitLeadingAlone(shard.group(), "shard " + shard.shard());
        }
      }
    } catch (IOException stuck) { // the others have had that time, too
      log.error("the server starts without waiting for its shards: {}", stuck.getMessage());
    }
    if (isCatalogMember()) {
      raft.groups().awaitLeadingAlone(catalog.group(), "the catalog");
      if (isAlone() && catalog.state().map().getServersCount() == 1) {
        ClusterCreation.recordAddresses(catalog, me);
      }
    }
  }

  /** Frees the disk space that is kept for the logs to come, soon. */
  public void deleteSpares() {
    shards.forEach(shard -> shard.stateMachine().deleteSpares());
  }

  /** Gives up the scans for checksums, which keep deleted files, perhaps for hours. */
  public void endScans() {
    shards.forEach(shard -> shard.stateMachine().endScan());
  }

  /** Disk space that freeing overwritten data needs; shards do that one at a time. */
  public long spaceForRewrite() {
    return shards.stream()
        .mapToLong(
            shard -> shard.stateMachine().measure(store -> store.compactions().wantedSpace()))
        .max()
        .orElse(0);
  }

  /** Transfers all leadership of this server, so that pushes hardly wait when it stops. */
  public void handOver() {
    reconciler.handOver(any -> true, any -> true, false, HAND_OVER_MILLIS);
  }

  /**
   * Transfers all leadership of this server, which refuses writes, for which there is a successor.
   *
   * @param successors ids of servers that may lead
   */
  public void handOverAtOnce(Predicate<String> successors) {
    reconciler.handOver(successors, any -> true, true, HAND_OVER_MILLIS);
  }

  @Override
  public List<Integer> moveLeaders(List<Integer> shards, Predicate<String> successors) {
    reconciler.handOver(
        successors, group -> shards.isEmpty() || shards.contains(group), false, HAND_OVER_MILLIS);
    return held().stream()
        .filter(ShardStatus::leads)
        .map(ShardStatus::shard)
        .filter(shard -> shards.isEmpty() || shards.contains(shard))
        .toList();
  }

  /** Sets what runs on a shard before its leadership is transferred, in a move or at the end. */
  public void beforeHandOver(IntConsumer work) {
    reconciler.beforeHandOver(work);
  }

  /**
   * Reconciles the members of the groups that this server leads with the placement in the catalog.
   * What can't be done now is left for the next call.
   *
   * @param isReachable servers that are not get no replicas, and nothing waits for them
   * @param hasSpace ids of servers that can take writes; leadership moves to no others
   * @return failures by group
   */
  public Map<String, String> align(Predicate<Server> isReachable, Predicate<String> hasSpace) {
    memory.divide();
    shards.forEach(shard -> shard.stateMachine().tend());
    try {
      left.delete();
    } catch (IOException e) {
      // told when the replica left; the next call tries again
    }
    return reconciler.align(isReachable, hasSpace);
  }

  @Override
  public ReplicaSpace space() {
    return new ReplicaSpace(fetcher.freeSpace(), fetcher.missingSpace());
  }

  /** Whether this server's replica of a shard needs a copy for which its disk has no space. */
  public boolean lacksSpace(int shard) {
    return fetcher.lacksSpace(shard);
  }

  @Override
  public long replicaBytes(int shard) {
    ShardReplica replica = shards.get(shard);
    try {
      return replica.stateMachine().measure(ShardStore::bytes) + logs.bytes(replica.group());
    } catch (IOException unreadable) {
      return replica.stateMachine().measure(ShardStore::bytes);
    }
  }

  public ReplicaCondition condition(int shard) {
    return repair.condition(shards.get(shard));
  }

  /** What the database of a shard takes once it is flushed. */
  public long copyBytes(int shard) {
    ShardStateMachine machine = shards.get(shard).stateMachine();
    return machine.measure(ShardStore::bytes) + machine.unwrittenBytes();
  }

  @Override
  public List<ShardStatus> held() {
    return shards.stream().filter(shard -> raft.holds(shard.group())).map(this::statusOf).toList();
  }

  private ShardStatus statusOf(ShardReplica shard) {
    // First: a change that ends meanwhile is then in the members.
    List<List<String>> changing = raft.groups().changing(shard.group());
    return new ShardStatus(
        shard.shard(),
        shard.leadership().leads(),
        raft.groups().committedMembers(shard.group()),
        List.of(),
        0,
        !shard.members().contains(raft.self().toString()),
        changing);
  }

  @Override
  public List<Integer> stopped() {
    return shards.stream().filter(repair::keepsOut).map(ShardReplica::shard).toList();
  }

  /** The shards that have files here and that this server does not lead, running or not. */
  public List<Integer> notLed() {
    return shards.stream().filter(removal::isCandidate).map(ShardReplica::shard).toList();
  }

  /** See {@link ReplicaRemoval#run}. */
  public void leave(int shard, long applied) throws IOException {
    removal.run(shards.get(shard), applied);
  }

  /** Index of the last entry that a shard has applied here, also if it is stopped. */
  public long applied(int shard) {
    return ReplicaRemoval.applied(shards.get(shard));
  }

  /** Ratis's part in the group of a shard; for tests. */
  RaftServer.Division member(int shard) throws IOException {
    return raft.server().getDivision(shards.get(shard).group());
  }

  /** The same for the catalog. */
  RaftServer.Division catalogMember() throws IOException {
    return raft.server().getDivision(catalog.group());
  }

  ReplicaRepair repair() {
    return repair;
  }

  /** Ends all groups together, as Ratis does after some failures; for tests. */
  void endRaft() throws IOException {
    raft.server().close();
  }

  /**
   * Flushes every shard, so that the next start has little to replay. One that can't be flushed
   * keeps its log.
   */
  public void flush() {
    for (ShardReplica shard : shards) {
      if (raft.holds(shard.group())) {
        try {
          shard.stateMachine().flush();
        } catch (RuntimeException e) {
          log.warn("shard {} is not flushed: the next start replays its log", shard.shard(), e);
        }
      }
    }
  }

  @Override
  public CatalogLog catalog() {
    return catalog;
  }

  @Override
  public CatalogCache catalogCache() {
    return catalogCache;
  }

  @Override
  public ShardLog shard(int shard) {
    return shards.get(shard);
  }

  @Override
  public int shardCount() {
    return shards.size();
  }

  @Override
  public String clusterId() {
    return clusterId;
  }

  @Override
  public Server me() {
    return me;
  }

  /** Bytes of the databases on disk. */
  public long storedBytes() {
    return measure(ShardStore::bytes);
  }

  /** A figure of all databases together. */
  public long measure(ToLongFunction<ShardStore> figure) {
    return shards.stream().mapToLong(shard -> shard.stateMachine().measure(figure)).sum();
  }

  /** How the replicas of the shards that this server leads keep up, by shard. */
  public Map<Integer, ReplicationStatus> replication() {
    Map<Integer, ReplicationStatus> led = new HashMap<>();
    for (ShardReplica shard : shards) {
      ReplicationStatus replication = raft.groups().replication(shard.group());
      if (replication != null) {
        led.put(shard.shard(), replication);
      }
    }
    return led;
  }

  /** Durations of the flushes since the start. */
  public DurationHistogram flushDurations() {
    return flushDurations;
  }

  /** Whether the last flush of a shard has failed for a lack of space. */
  public boolean flushLacksSpace() {
    return shards.stream().anyMatch(shard -> shard.stateMachine().flushLacksSpace());
  }

  /** Shards whose last flush failed. */
  public long failingFlushes() {
    return shards.stream().filter(shard -> shard.stateMachine().isFlushFailing()).count();
  }

  @Override
  public void close() throws IOException {
    checker.close();
    background.shutdownNow();
    sweeper.shutdownNow();
    merger.shutdownNow(); // a merge that runs ends when its database is closed
    repair.close();
    hangingReplicas.close();
    reopener.close();
    fetcher.close();
    try {
      raft.close();
    } finally {
      closeShards();
    }
  }

  private void closeShards() throws IOException {
    flusher.shutdown();
    try {
      if (!flusher.awaitTermination(60, TimeUnit.SECONDS)) {
        throw new IOException("a flush did not end within 60 s");
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
    for (ShardReplica shard : shards) {
      shard.stateMachine().close();
    }
  }
}
