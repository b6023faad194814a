package io.tensorhold.server.raft;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.MembershipFile;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import org.apache.ratis.server.protocol.TermIndex;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Repair of shards whose database is damaged, from another server's snapshot, and restart of those
 * that Ratis has closed or whose log could not be written.
 *
 * <p>A damaged replica stops serving at once: it hands leadership over, and its log is quarantined
 * ({@link GroupLogs}). Its log and votes are whole, so it stays the same member of the group, and
 * continues with its own log once the snapshot has replaced the database. The snapshot holds the
 * log at least up to where that one begins. Any replica can provide it, because what is applied
 * anywhere is committed.
 *
 * <p>A replica whose log could not be written leaves its group until the disk has space, and then
 * continues from what is on disk. One without others stays, so that reads go on. Deletions don't
 * reach a replica that has left, so it is replaced by its leader's copy once that frees space.
 */
final class ReplicaRepair implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(ReplicaRepair.class);
  private static final long PERIOD_MILLIS = 500;
  private static final long HAND_OVER_MILLIS = 2000;

  /** Time after which a leader that can't apply entries gives way to other replicas. */
  private static final Duration STALL = Duration.ofSeconds(10);

  /** Time in which a replica that was removed from its group leaves this server. */
  private static final Duration LEAVING = Duration.ofSeconds(5);

  /** Checks between two questions of a stopped replica to its leader: five seconds. */
  private static final int ASKING_CHECKS = 10;

  /** Time after which a copy that was not resumed is not needed. */
  private static final Duration UNUSED = Duration.ofMinutes(1);

  private final Map<ShardReplica, Long> applied = new ConcurrentHashMap<>();
  private final AtomicLong checks = new AtomicLong();
  private final RaftNode raft;
  private final GroupLogs logs;
  private final List<ShardReplica> shards;
  private final ReplicaOpener opener;
  private final SnapshotFetcher fetcher;
  private final CatalogReplica catalog;
  private final BooleanSupplier diskFull;
  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("repair").daemon().factory());
  private final ExecutorService workers =
      Executors.newCachedThreadPool(Thread.ofPlatform().name("repair-", 0).daemon().factory());

  /** Shards that are being repaired. */
  private final Set<ShardReplica> busy = ConcurrentHashMap.newKeySet();

  /** Shards whose group was stopped here and has not started again yet. */
  private final Set<ShardReplica> stopped = ConcurrentHashMap.newKeySet();

  private final Map<ShardReplica, RestartBackoff> restarts = new ConcurrentHashMap<>();

  /** The last leader of each shard that was known as its group stopped here. */
  private final Map<ShardReplica, String> leaders = new ConcurrentHashMap<>();

  /** The last message about each shard that can't be repaired yet. */
  private final Map<ShardReplica, String> messages = new ConcurrentHashMap<>();

  ReplicaRepair(
      RaftNode raft,
      GroupLogs logs,
      List<ShardReplica> shards,
      SnapshotFetcher fetcher,
      CatalogReplica catalog,
      BooleanSupplier diskFull) {
    this.raft = raft;
    this.logs = logs;
    this.shards = shards;
    this.opener = new ReplicaOpener(raft, logs, shards);
    this.fetcher = fetcher;
    this.catalog = catalog;
    this.diskFull = diskFull;
  }

  /** Starts to look for damage periodically. */
  void start() {
    var _ = loop.scheduleWithFixedDelay(this::check, 0, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  /** Has the next check start a group that was stopped. */
  void restartSoon(ShardReplica shard) {
    stopped.add(shard);
  }

  /** Whether a replica is out of its group until it is repaired, or its disk has space. */
  boolean keepsOut(ShardReplica shard) {
    return (stopped.contains(shard) || isDamaged(shard)) && !raft.holds(shard.group());
  }

  /**
   * Ends the care for a replica that leaves this server. Its state machine is replaced only after
   * this, so that no check takes the new one for the replica that was stopped.
   */
  void forget(ShardReplica shard) {
    stopped.remove(shard);
    messages.remove(shard);
    fetcher.forget(shard.shard());
  }

  /** Begins the repairs that are due; returns whether any is under way. */
  boolean begin() {
    check();
    return !busy.isEmpty();
  }

  private void check() {
    if (raft.hasEnded()) {
      return; // no replica is at fault, and none can be restarted in this process
    }
    raft.failLostWrites();
    boolean asks = checks.incrementAndGet() % ASKING_CHECKS == 0;
    for (ShardReplica shard : shards) {
      if (!busy.contains(shard)) {
        try {
          ShardStateMachine machine = shard.stateMachine(); // first: see forget
          machine.snapshots().expire();
          if (!isDamaged(shard) && fetcher.mustReplace(shard.shard())) {
            machine.markDamaged(
                "it has fallen behind, and the disk has no space for a copy beside it");
          }
          if (isDamaged(shard) || (isStopped(shard) && !awaitsSpace(shard))) {
            busy.add(shard);
            workers.execute(() -> work(shard));
          } else if (asks && waits(shard)) {
            busy.add(shard);
            workers.execute(() -> giveWay(shard, machine));
          } else if (asks && followsLog(shard)) {
            shard.stateMachine().discardCopies(UNUSED);
          }
        } catch (IOException | RuntimeException e) {
          warn(shard, "shard %d: %s".formatted(shard.shard(), e.getMessage()), e);
        }
      }
    }
  }

  /** Whether a replica has applied entries since this was last asked: it needs no copy then. */
  private boolean followsLog(ShardReplica shard) {
    TermIndex now = shard.stateMachine().getLastAppliedTermIndex();
    Long before = now == null ? applied.remove(shard) : applied.put(shard, now.getIndex());
    return now != null && before != null && before < now.getIndex();
  }

  /** Lets others lead a replica that applies no more entries. Deletions don't reach it either. */
  private void giveWay(ShardReplica shard, ShardStateMachine machine) {
    try {
      handOver(shard);
      if (diskFull.getAsBoolean() || machine.flushLacksSpace()) {
        replaceIfSmaller(shard, machine);
      }
    } finally {
      busy.remove(shard);
    }
  }

  /** Has a replica that waits for space repaired, if its leader's copy is much smaller. */
  private void replaceIfSmaller(ShardReplica shard, ShardStateMachine machine) {
    for (String peer : catalog.peersOf(shard.shard())) {
      try {
        if (fetcher.freesSpace(shard.shard(), machine.files(), logs.bytes(shard.group()), peer)
            && isDispensable(shard)) {
          leaders.put(shard, peer);
          machine.markDamaged("its disk is full, and a copy of its leader's takes less space");
          return;
        }
      } catch (IOException silent) {
        log.debug("shard {}: server {}: {}", shard.shard(), peer, silent.getMessage());
      }
    }
  }

  /**
   * Whether a majority of the voters, or the other one of two, keep intact replicas without this
   * one. Of those that wait for space, each relies only on servers with later ids, so that they
   * take turns.
   */
  private boolean isDispensable(ShardReplica shard) throws IOException {
    MembershipFile members = MembershipFile.last(logs.of(shard.group()));
    String self = raft.self().toString();
    Set<String> others =
        new LinkedHashSet<>(members == null ? catalog.peersOf(shard.shard()) : members.voters());
    others.remove(self);
    int intact = 0;
    for (String other : others) {
      ReplicaCondition condition = fetcher.condition(shard.shard(), other);
      if (condition == ReplicaCondition.WORKS
          || (condition == ReplicaCondition.WAITS && other.compareTo(self) > 0)) {
        intact++;
      }
    }
    return intact >= Math.min(others.size(), (others.size() + 1) / 2 + 1);
  }

  ReplicaCondition condition(ShardReplica shard) {
    if (isDamaged(shard) || fetcher.lacksSpace(shard.shard()) || fetcher.isBehind(shard.shard())) {
      return ReplicaCondition.UNFIT;
    }
    if (waits(shard)) {
      return ReplicaCondition.WAITS;
    }
    return raft.holds(shard.group()) ? ReplicaCondition.WORKS : ReplicaCondition.UNFIT;
  }

  private boolean waits(ShardReplica shard) {
    return stopped.contains(shard) || isFullBesideOthers(shard);
  }

  private static boolean isFullBesideOthers(ShardReplica shard) {
    ShardStateMachine machine = shard.stateMachine();
    return (machine.isLogFull() || machine.isStalledFor(STALL)) && shard.members().size() > 1;
  }

  private static boolean isDamaged(ShardReplica shard) {
    return shard.stateMachine().damage() != null;
  }

  private boolean isStopped(ShardReplica shard) {
    return stopped.contains(shard)
        || holdsUpOthers(shard)
        || (shard.stateMachine().needsRestart() && raft.holds(shard.group()))
        || (raft.groups().isClosed(shard.group())
            && !(mayBeRemoved(shard) && diskFull.getAsBoolean())); // stopped, it could not leave
  }

  /**
   * Whether the group may have gone on without this replica, which Ratis then closes, too. The
   * placement alone does not tell: a shard needs the replicas that it moves from until the move
   * ends.
   */
  private boolean mayBeRemoved(ShardReplica shard) {
    return !catalog.isPlacedHere(shard.shard())
        && !shard.members().equals(List.of(raft.self().toString()));
  }

  /**
   * Whether this replica leads others, and its failing flushes keep it from applying entries. Its
   * group is restarted: one that was elected in this state can't transfer its leadership.
   */
  private boolean holdsUpOthers(ShardReplica shard) {
    return shard.stateMachine().isStalledFor(STALL)
        && raft.leadership(shard.group()).role().equals("leader")
        && shard.members().size() > 1;
  }

  /** Whether nothing is to be done before the disk has space: no other replica needs this one. */
  private boolean awaitsSpace(ShardReplica shard) {
    return diskFull.getAsBoolean() && raft.groups().membersIfHeld(shard.group()).size() <= 1;
  }

  /** Repairs one shard. Others don't wait for it: the download may be large or slow. */
  private void work(ShardReplica shard) {
    if (!isDamaged(shard)) {
      long backoff =
          restarts.computeIfAbsent(shard, one -> new RestartBackoff()).next(System.nanoTime());
      boolean mayLeave = raft.groups().isClosed(shard.group()) && mayBeRemoved(shard);
      LockSupport.parkNanos(mayLeave ? backoff + LEAVING.toNanos() : backoff);
    }
    shard.replacing.lock();
    try {
      if (Thread.currentThread().isInterrupted() || raft.hasEnded()) {
        return; // the server stops
      }
      if (isDamaged(shard)) {
        repair(shard);
      } else if (isStopped(shard) && !awaitsSpace(shard)) {
        restart(shard);
      }
    } catch (IOException | RuntimeException e) {
      String what = isDamaged(shard) ? "is not repaired" : "can't be restarted";
      warn(shard, "shard %d %s yet: %s".formatted(shard.shard(), what, e.getMessage()), e);
    } finally {
      shard.replacing.unlock();
      busy.remove(shard);
    }
  }

  private void warn(ShardReplica shard, String text, @Nullable Exception e) {
    if (!text.equals(messages.put(shard, text))) {
      log.warn(text, e);
    }
  }

  private void repair(ShardReplica shard) throws IOException {
    if (!catalog.isLoaded()) {
      return;
    }
    List<String> peers = peersOf(shard);
    if (peers.isEmpty() && shard.stateMachine().state() != null && opener.isOnlyReplica(shard)) {
      log.warn("shard {} has no other replica any more, and serves what is intact", shard.shard());
      stop(shard);
      resume(shard);
      return;
    }
    if (peers.isEmpty()) {
      warn(
          shard,
          ("shard %d has no other replica to be repaired from: stop the server and restore its data"
                  + " directory from a backup, or begin with an empty one and load the models again")
              .formatted(shard.shard()),
          null);
      return;
    }
    String leader = raft.leadership(shard.group()).leader();
    if (leader != null) {
      leaders.put(shard, leader);
    }
    // The only replica may have brought its damage along in a move. Quarantined at both ends, it
    // would never be served again, so the end that is to keep it stops only once it has a copy.
    boolean keepsShard = catalog.peersOf(shard.shard()).isEmpty();
    if (!keepsShard) {
      stop(shard);
    }
    try {
      fetch(
          shard,
          leaderFirst(peers, leaders.get(shard)),
          Math.max(0, logs.firstIndex(shard.group()) - 1),
          keepsShard || shard.stateMachine().isUnreadable());
    } catch (IOException e) {
      if (!shard.stateMachine().isUnreadable()) {
        throw e;
      }
      // The others may have lost their disks at the same time. Most of this one can be read.
      warn(shard, "shard %d goes on with what can be read of it: ".formatted(shard.shard()) + e, e);
      stop(shard);
      resume(shard);
      return;
    }
    stop(shard);
    shard.stateMachine().replaceDatabase();
    resume(shard);
    if (!isDamaged(shard)) {
      shard.stateMachine().deleteSpares(); // the former log may be what has filled the disk
      shard.stateMachine().endScan();
      messages.remove(shard);
      log.info("shard {} is repaired", shard.shard());
    }
  }

  /** The other servers on which a shard is placed, and the voters that it moves from. */
  List<String> peersOf(ShardReplica shard) throws IOException {
    Set<String> peers = new LinkedHashSet<>(catalog.peersOf(shard.shard()));
    MembershipFile members = null;
    try {
      members = MembershipFile.last(logs.of(shard.group()));
    } catch (IOException unreadable) {
      if (peers.isEmpty()) {
        throw unreadable;
      }
    }
    if (members != null) {
      peers.addAll(members.voters());
    }
    peers.remove(raft.self().toString());
    return List.copyOf(peers);
  }

  /** Opens the database with a new state machine, and restarts the group. */
  private void resume(ShardReplica shard) throws IOException {
    ShardStateMachine machine = shard.newStateMachine();
    stopped.add(shard);
    try {
      if (opener.open(machine, shard) && logs.isQuarantined(shard.group())) {
        logs.release(shard.group());
      }
    } catch (IOException | RuntimeException e) {
      machine.close();
      throw e;
    }
    shard.replace(machine);
    if (!isDamaged(shard)) {
      raft.groups().restart(shard.group());
      stopped.remove(shard);
    }
  }

  /**
   * Restarts a group that Ratis has closed, as it does after any unexpected failure, or whose log
   * has failed. While the disk is full it is only stopped.
   */
  private void restart(ShardReplica shard) throws IOException {
    boolean alone = raft.groups().membersIfHeld(shard.group()).size() == 1;
    handOver(shard);
    stopped.add(shard);
    raft.groups().stop(shard.group());
    shard.stateMachine().close();
    if (diskFull.getAsBoolean()) {
      logs.of(shard.group()).deleteSpares(); // a closed log does not give them up by itself
    }
    if (alone || !diskFull.getAsBoolean()) {
      log.warn("the group of shard {} has ended, and is restarted", shard.shard());
      logs.recover(shard.group());
      resume(shard);
    }
  }

  /** Stores the group's members as the source of a copy has them, or else as another peer does. */
  private void keepMembers(ShardReplica shard, String source) throws IOException {
    List<String> asked = new ArrayList<>(List.of(source));
    asked.addAll(leaderFirst(peersOf(shard), source));
    for (String peer : asked) {
      MembershipFile members;
      try {
        members = fetcher.members(shard.shard(), peer).checked();
      } catch (IOException e) { // older versions can't say
        log.warn("server {} names no members of shard {}: {}", peer, shard.shard(), e.getMessage());
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(PERIOD_MILLIS));
        continue;
      }
      members.keepForCopy(logs.of(shard.group()));
      return;
    }
    if (Thread.currentThread().isInterrupted()) {
      throw new IOException("the server stops");
    }
  }

  private void stop(ShardReplica shard) throws IOException {
    if (!logs.isQuarantined(shard.group())) {
      handOver(shard);
    }
    raft.groups().stop(shard.group());
    if (!logs.isQuarantined(shard.group()) && !shard.stateMachine().isUnreadable()) {
      if (StoreException.saysMissing(String.valueOf(shard.stateMachine().damage()))) {
        logs.quarantineUnopened(shard.group()); // the file may be back by the next start
      } else {
        logs.quarantine(shard.group());
      }
    }
    shard.stateMachine().close();
  }

  private void handOver(ShardReplica shard) {
    try {
      var _ = raft.groups().transferLeadership(shard.group(), HAND_OVER_MILLIS);
    } catch (IOException e) {
      log.info("shard {} stops without a successor: {}", shard.shard(), e.getMessage());
    }
  }

  /**
   * Only the leader's log surely follows a snapshot of its own. It purges what follows that of
   * another server while pushes go on, and one more copy would be needed.
   */
  static List<String> leaderFirst(List<String> peers, @Nullable String leader) {
    return peers.stream().sorted(Comparator.comparing(peer -> !peer.equals(leader))).toList();
  }

  /**
   * Fetches a snapshot from the first peer that has one.
   *
   * @param keepsDatabase whether the database stays even if the disk has no space for both
   */
  private void fetch(ShardReplica shard, List<String> peers, long minIndex, boolean keepsDatabase)
      throws IOException {
    IOException failure = new IOException("no other replica");
    for (String peer : peers) {
      try {
        DataFiles.Replica files = shard.stateMachine().files();
        if (keepsDatabase) {
          fetcher.fetch(shard.shard(), files, peer, minIndex, () -> keepMembers(shard, peer));
        } else {
          fetcher.replace(shard.shard(), files, peer, minIndex, () -> keepMembers(shard, peer));
        }
        return;
      } catch (IOException e) {
        failure = e;
      }
    }
    throw failure;
  }

  @Override
  public void close() {
    loop.shutdownNow();
    workers.shutdownNow();
    try {
      if (!workers.awaitTermination(10, TimeUnit.SECONDS)) {
        log.warn("a repair is still under way, and is resumed by the next start");
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
