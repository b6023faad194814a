package io.tensorhold.client;

import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.client.internal.SharedSlots;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * The map of a cluster, merged from the answers of its servers: each shard has the leader of the
 * highest term that any of them saw. Thread-safe.
 */
final class CachedMap {
  static final int DEADLINE_SECONDS = 2;

  /** How long a search for new leaders waits for the other servers after the first has answered. */
  static final Duration REMAINING = Duration.ofMillis(250);

  /** Age up to which the map still tells whether a silent server was replaced. */
  private static final Duration RECENT = Duration.ofSeconds(1);

  private record Answer(
      String address, @Nullable ClusterMap map, @Nullable TensorholdException failure) {}

  /** The last query: when it began, and why it failed, if it did. */
  private record LastQuery(long began, @Nullable TensorholdException failure) {}

  private final List<String> seeds;
  private final Function<String, ServerConnection> servers;
  private final Executor executor;
  private final boolean sharesMemory = SharedSlots.WANTED.orElse(true);
  private final ReentrantLock querying = new ReentrantLock();
  private volatile LastQuery last = new LastQuery(System.nanoTime() - 1, null);
  private volatile @Nullable ClusterMap map;

  /**
   * No map yet.
   *
   * @param seeds addresses of some servers; the map names the others
   * @param servers the connection to an address
   */
  CachedMap(List<String> seeds, Function<String, ServerConnection> servers, Executor executor) {
    this.seeds = seeds;
    this.servers = servers;
    this.executor = executor;
  }

  /** The map; null before the first query. */
  @Nullable ClusterMap get() {
    return map;
  }

  /** Whether another server leads a shard now, by a map at most a second old. */
  boolean hasOtherLeader(int shard, String address) {
    ClusterMap recent = recent();
    return recent != null && isOther(recent, recent.getShards(shard), address);
  }

  /** Whether a shard has had another leader since a term, by a map at most a second old. */
  boolean hasLaterTerm(int shard, long term) {
    ClusterMap recent = recent();
    return recent != null && Long.compareUnsigned(recent.getShards(shard).getTerm(), term) > 0;
  }

  /** Whether other servers lead all shards, by a map at most a second old. */
  boolean leadsNothing(String address) {
    ClusterMap recent = recent();
    return recent != null
        && recent.getShardsList().stream().allMatch(shard -> isOther(recent, shard, address));
  }

  private static boolean isOther(ClusterMap map, Shard shard, String address) {
    String leader = address(map, shard.getLeader());
    return leader != null && !leader.equals(address);
  }

  /** The map, at most a second old if any server answers; null before the first query. */
  @Nullable ClusterMap recent() {
    if (System.nanoTime() - last.began > RECENT.toNanos()) {
      try {
        return query(REMAINING, System.nanoTime() + TimeUnit.SECONDS.toNanos(DEADLINE_SECONDS));
      } catch (TensorholdException noAnswer) {
        // Then no other leader is known.
      }
    }
    return map;
  }

  /** The address of a server; null if the map has no server of that id. */
  static @Nullable String address(ClusterMap map, String id) {
    for (Server server : map.getServersList()) {
      if (server.getId().equals(id)) {
        return server.getAddress();
      }
    }
    return null;
  }

  /** Addresses of all known servers. */
  Set<String> addresses() {
    Set<String> addresses = new LinkedHashSet<>();
    ClusterMap known = map;
    if (known != null) {
      known.getServersList().forEach(server -> addresses.add(server.getAddress()));
    }
    addresses.addAll(seeds);
    return addresses;
  }

  /**
   * Queries all servers, one query at a time: callers that arrive during one share the next.
   *
   * @param remaining how long to wait for the others after the first has answered, so that a server
   *     that hangs holds nobody up; the cached map stands in for their answers
   * @param deadline by the clock of {@link System#nanoTime}
   * @throws TensorholdException if no server answers: TLS_FAILED if that is the cause for any of
   *     them, a failure that may pass if there is one, else the last
   */
  ClusterMap query(Duration remaining, long deadline) {
    long came = System.nanoTime();
    lock(deadline);
    try {
      if (last.began - came < 0) {
        long began = System.nanoTime();
        try {
          map = queryAll(remaining, deadline);
          last = new LastQuery(began, null);
        } catch (TensorholdException e) {
          last = new LastQuery(began, e);
        }
      }
      if (last.failure != null) {
        throw last.failure;
      }
      return Objects.requireNonNull(map);
    } finally {
      querying.unlock();
    }
  }

  private void lock(long deadline) {
    try {
      if (!querying.tryLock(Math.max(0, deadline - System.nanoTime()), TimeUnit.NANOSECONDS)) {
        throw late();
      }
    } catch (InterruptedException e) {
      throw interrupted();
    }
  }

  private static TensorholdException late() {
    return new TensorholdException("UNAVAILABLE", "no answer came before the deadline");
  }

  private static TensorholdException interrupted() {
    Thread.currentThread().interrupt();
    return new TensorholdException("CANCELLED", "interrupted");
  }

  private ClusterMap queryAll(Duration remaining, long deadline) {
    ClusterMap known = map;
    BlockingQueue<Answer> answers = new LinkedBlockingQueue<>();
    Set<String> addresses = addresses();
    try {
      for (String address : addresses) {
        executor.execute(() -> answers.add(answer(address)));
      }
    } catch (RejectedExecutionException closed) {
      throw new TensorholdException("CANCELLED", "the client is closed");
    }
    Map<String, ClusterMap> maps = new LinkedHashMap<>();
    TensorholdException failure = null;
    long until = deadline;
    for (int left = addresses.size(); left > 0; left--) {
      Answer next = next(answers, until);
      if (next == null && maps.isEmpty()) {
        throw late();
      }
      if (next == null) {
        ClusterMap merged = merged(maps, known);
        return known == null || !known.getClusterId().equals(merged.getClusterId())
            ? merged
            : merge(merged, withoutLostCatalog(known, merged));
      }
      if (next.map != null) {
        long now = System.nanoTime();
        until =
            maps.isEmpty() ? now + Math.min(remaining.toNanos(), Math.max(0, until - now)) : until;
        maps.put(next.address, next.map);
      } else if (next.failure != null
          && !tlsFailed(failure)
          && (failure == null || lasts(failure) || tlsFailed(next.failure))) {
        failure =
            tlsFailed(next.failure)
                ? new TensorholdException(
                    next.failure.reason(),
                    "TLS with %s: %s".formatted(next.address, next.failure.getMessage()))
                : next.failure;
      }
    }
    if (maps.isEmpty()) {
      throw failure == null
          ? new TensorholdException("UNAVAILABLE", "no server is known")
          : failure;
    }
    return merged(maps, known);
  }

  private static ClusterMap merged(Map<String, ClusterMap> answers, @Nullable ClusterMap known) {
    return MapChoice.ofOneCluster(answers, known).stream().reduce(CachedMap::merge).orElseThrow();
  }

  /** The next answer; null if it does not come in time. */
  private static @Nullable Answer next(BlockingQueue<Answer> answers, long until) {
    try {
      return answers.poll(until - System.nanoTime(), TimeUnit.NANOSECONDS);
    } catch (InterruptedException e) {
      throw interrupted();
    }
  }

  /** Whether the next attempt would fail alike: no server can have that address. */
  static boolean lasts(TensorholdException failure) {
    return failure.is(Reason.REQUEST_INVALID)
        || failure.is(Reason.INTERNAL)
        || failure.is(Reason.CLUSTER_MISMATCH)
        || tlsFailed(failure);
  }

  private static boolean tlsFailed(@Nullable TensorholdException failure) {
    return failure != null && failure.reason().equals(TensorholdException.TLS_FAILED);
  }

  private Answer answer(String address) {
    try {
      ServerConnection server = servers.apply(address);
      try {
        ClusterMap answer = answer(server.channel());
        server.tryLocal(answer, sharesMemory);
        String advertised = address(answer, answer.getAnsweredBy());
        if (server.isLocal() && advertised != null) { // calls go there, whatever the caller wrote
          servers.apply(advertised).tryLocal(answer, sharesMemory);
        }
        return new Answer(address, answer, null);
      } catch (StatusRuntimeException e) {
        if (server.dropLocal()) { // nothing answers on the local socket any more
          return new Answer(address, answer(server.tcpChannel()), null);
        }
        throw e;
      }
    } catch (Throwable e) { // also of a class that another version of a library lacks
      return new Answer(address, null, explain(address, e));
    }
  }

  private static TensorholdException explain(String address, Throwable failure) {
    Status status = Status.fromThrowable(failure);
    // Netty quotes the first bytes of what is no HTTP/2: these are "HTTP/".
    boolean http1 = String.valueOf(status.getCause()).contains("485454502f");
    if (status.getCode() == Status.Code.UNIMPLEMENTED || http1) {
      return new TensorholdException(
          "REQUEST_INVALID",
          "%s is no server's API: clients take what a server has as listen or advertise, not as raft.listen, http.listen or metrics.listen"
              .formatted(address));
    }
    if (status.getCause() instanceof UnknownHostException unknown
        && !String.valueOf(unknown.getMessage()).contains("Temporary")) {
      return new TensorholdException(
          "REQUEST_INVALID", "the host name of %s can't be resolved".formatted(address));
    }
    return TensorholdException.of(failure);
  }

  private static ClusterMap answer(ManagedChannel channel) {
    return ClusterGrpc.newBlockingStub(channel)
        .withDeadlineAfter(DEADLINE_SECONDS, TimeUnit.SECONDS)
        .getClusterMap(GetClusterMapRequest.getDefaultInstance());
  }

  /** The cached map, without the catalog's leader if a server says that it hears from none. */
  private static ClusterMap withoutLostCatalog(ClusterMap known, ClusterMap answer) {
    return answer.getAgeMs() == 0 ? known : known.toBuilder().clearCatalogLeader().build();
  }

  private static ClusterMap merge(ClusterMap one, ClusterMap answer) {
    boolean later = Long.compareUnsigned(answer.getEpoch(), one.getEpoch()) > 0;
    ClusterMap.Builder newer = (later ? answer : one).toBuilder();
    ClusterMap other = later ? one : answer;
    for (int i = 0; i < Math.min(newer.getShardsCount(), other.getShardsCount()); i++) {
      Shard seen = other.getShards(i);
      Shard mine = newer.getShards(i);
      boolean laterTerm = Long.compareUnsigned(seen.getTerm(), mine.getTerm()) > 0;
      boolean sameTermKnown = seen.getTerm() == mine.getTerm() && mine.getLeader().isEmpty();
      if (!seen.getLeader().isEmpty() && (laterTerm || sameTermKnown)) {
        newer.getShardsBuilder(i).setLeader(seen.getLeader()).setTerm(seen.getTerm());
      }
    }
    if (newer.getCatalogLeader().isEmpty()) {
      newer.setCatalogLeader(other.getCatalogLeader());
    }
    return newer.build();
  }
}
