package io.tensorhold.server.raft;

import io.tensorhold.server.raft.snapshot.PeerReplicas;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Periodic comparison of the replicas of the shards that this server leads.
 *
 * <p>The same log gives the same bytes, so the checksums of all replicas are equal at any index.
 * The leader chooses one with a COMPARE entry, and asks every member for its checksum there. If a
 * majority agrees, it tells a member that differs. That one asks the others itself, and if a
 * majority does have another checksum, it is repaired like a damaged one ({@link ReplicaRepair}).
 * The leader comes last, since it hands over its leadership for that. Without a majority nobody
 * knows which replica is right: that is logged and reported.
 *
 * <p>A comparison lasts as long as a member computes its checksum, which takes hours for terabytes.
 * Another shard's begins only then, because a replica keeps all files of the index on disk until
 * they are read.
 */
final class ConsistencyChecker implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(ConsistencyChecker.class);

  /** How long other shards wait for the entry of one, which may wait for a flush of gigabytes. */
  private static final long APPEND_SECONDS = 30;

  /** Least time for a member to apply the entry and to begin. */
  private static final long BEGIN_NANOS = Duration.ofSeconds(10).toNanos();

  /** A comparison under way. */
  private static final class Round {
    private final long index;
    private final long started = System.nanoTime();

    /** By server. */
    private final Map<String, Long> checksums = new TreeMap<>();

    /** Whether a member computes its checksum, or may be about to. */
    private boolean computing = true;

    Round(long index) {
      this.index = index;
    }
  }

  private final String self;
  private final List<ShardReplica> shards;
  private final PeerReplicas peers;
  private final CatalogReplica catalog;
  private final Duration interval;
  private final Map<ShardReplica, Round> rounds = new HashMap<>();

  /** The indexes of entries that are not applied yet. */
  private final Map<ShardReplica, CompletableFuture<Long>> appended = new HashMap<>();

  /** When the last comparison of each shard ended. */
  private final Map<ShardReplica, Long> ended = new HashMap<>();

  private final Set<ShardReplica> verifying = ConcurrentHashMap.newKeySet();
  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("compare").daemon().factory());

  /**
   * A checker that is not started.
   *
   * @param interval time between comparisons of a shard. A member that has no checksum after as
   *     long, and computes none, is left out: it was down at the index, or fetched since
   */
  ConsistencyChecker(
      String self,
      List<ShardReplica> shards,
      PeerReplicas peers,
      CatalogReplica catalog,
      Duration interval) {
    this.self = self;
    this.shards = shards;
    this.peers = peers;
    this.catalog = catalog;
    this.interval = interval;
    shards.forEach(shard -> ended.put(shard, System.nanoTime()));
  }

  /** Starts to compare; does nothing if the interval is zero. */
  void start() {
    if (!interval.isZero()) {
      long period = Math.clamp(interval.toMillis() / 4, 100, 1000);
      var _ = loop.scheduleWithFixedDelay(this::check, period, period, TimeUnit.MILLISECONDS);
    }
  }

  private void check() {
    List<ShardReplica> longestAgo = new ArrayList<>(shards);
    longestAgo.sort((a, b) -> Long.signum(ended.get(a) - ended.get(b)));
    for (ShardReplica shard : longestAgo) {
      try {
        check(shard);
      } catch (IOException | RuntimeException e) {
        log.info("the replicas of shard {} can't be compared: {}", shard.shard(), e.getMessage());
        end(shard);
      }
    }
  }

  private void end(ShardReplica shard) {
    rounds.remove(shard);
    ended.put(shard, System.nanoTime());
  }

  private void check(ShardReplica shard) throws IOException {
    Round round = rounds.get(shard);
    if (!shard.leadership().leads()) {
      rounds.remove(shard);
      appended.remove(shard);
      shard.compared(-1, "");
    } else if (appended.containsKey(shard)) {
      beginIfApplied(shard);
    } else if (round != null) {
      gather(shard, round);
      boolean all = round.checksums.keySet().containsAll(shard.members());
      long waited = System.nanoTime() - round.started;
      if (all || (!round.computing && waited > Math.max(interval.toNanos(), BEGIN_NANOS))) {
        end(shard);
        conclude(shard, round);
      }
    } else if (System.nanoTime() - ended.get(shard) >= interval.toNanos()
        && rounds.values().stream().noneMatch(other -> other.computing)) {
      CompletableFuture<Long> index =
          shard.append(LogEntry.of(EntryFormat.compare())).thenApply(entry -> entry.index());
      appended.put(shard, index);
      var _ =
          index
              .handle((_, _) -> true)
              .completeOnTimeout(false, APPEND_SECONDS, TimeUnit.SECONDS)
              .join();
      beginIfApplied(shard);
    }
  }

  private void beginIfApplied(ShardReplica shard) {
    if (appended.get(shard).isDone()) {
      rounds.put(shard, new Round(appended.remove(shard).join()));
    }
  }

  /**
   * Compares this server's replica with the others in the background, after it was told that it
   * differs.
   *
   * @param index at which it has a checksum
   */
  void verify(ShardReplica shard, long index) {
    if (verifying.add(shard)) {
      loop.execute(
          () -> {
            try {
              Round round = new Round(index);
              gather(shard, round);
              var _ = shard.compare(index, majority(round.checksums, shard.members().size()));
            } finally {
              verifying.remove(shard);
            }
          });
    }
  }

  private void gather(ShardReplica shard, Round round) {
    boolean computing = false;
    for (String member : shard.members()) {
      if (!round.checksums.containsKey(member)) {
        try {
          compare(shard, member, round.index, OptionalLong.empty())
              .ifPresent(checksum -> round.checksums.put(member, checksum));
        } catch (PeerReplicas.ComputingException e) {
          computing = true;
        } catch (IOException e) {
          log.debug("server {} has no checksum yet: {}", member, e.getMessage());
        }
      }
    }
    round.computing = computing;
  }

  private OptionalLong compare(ShardReplica shard, String member, long index, OptionalLong agreed)
      throws IOException {
    if (member.equals(self)) {
      if (shard.stateMachine().checksums().isComputing(index)) {
        throw new PeerReplicas.ComputingException("this server is computing its checksum");
      }
      return shard.compare(index, agreed);
    }
    String address = catalog.addressOf(member);
    if (address == null) {
      throw new IOException("the address of server %s is unknown".formatted(member));
    }
    return peers.compare(address, shard.shard(), index, agreed);
  }

  private void conclude(ShardReplica shard, Round round) throws IOException {
    int members = shard.members().size();
    OptionalLong agreed = majority(round.checksums, members);
    if (agreed.isPresent()) {
      shard.compared(round.index, "");
      for (Map.Entry<String, Long> other : round.checksums.entrySet()) {
        if (other.getValue() != agreed.getAsLong() && !other.getKey().equals(self)) {
          log.warn(
              "server {}'s replica of shard {} differs from most at index {}: it is fetched again",
              other.getKey(),
              shard.shard(),
              round.index);
          var _ = compare(shard, other.getKey(), round.index, agreed);
        }
      }
      var _ = shard.compare(round.index, agreed);
    } else if (round.checksums.values().stream().distinct().count() > 1) {
      Map<String, String> sums = new TreeMap<>();
      round.checksums.forEach((server, sum) -> sums.put(server, Long.toHexString(sum)));
      String difference =
          "at index %d, checksums %s of %d replicas: remove the servers that are wrong, they can join again empty"
              .formatted(round.index, sums, members);
      shard.compared(-1, difference);
      log.error(
          "the replicas of shard {} differ, and no majority agrees: {}", shard.shard(), difference);
    } else {
      log.info(
          "shard {}: only {} of {} replicas have a checksum at index {}",
          shard.shard(),
          round.checksums.size(),
          members,
          round.index);
    }
  }

  /** The checksum that more than half of all members have. */
  static OptionalLong majority(Map<String, Long> checksums, int members) {
    Map<Long, Integer> votes = new HashMap<>();
    checksums.values().forEach(checksum -> votes.merge(checksum, 1, Integer::sum));
    return votes.entrySet().stream()
        .filter(vote -> 2 * vote.getValue() > members)
        .mapToLong(Map.Entry::getKey)
        .findFirst();
  }

  @Override
  public void close() {
    loop.shutdownNow();
  }
}
