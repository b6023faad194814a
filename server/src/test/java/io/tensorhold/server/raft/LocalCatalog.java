package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.lookup.CatalogCache;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** A catalog without other replicas, which this server leads, and whose log is not stored. */
public final class LocalCatalog implements CatalogLog {
  private final CatalogState state = new CatalogState();
  private long index;

  /** The logs of a server that has this catalog and no shards. */
  public ClusterLogs server(Server me) {
    return new Logs(this, me);
  }

  /** How long this server has led it. */
  public long millisLed = Long.MAX_VALUE;

  /** In which this server leads it. */
  public long term = 1;

  /** Its voters; empty for a server without a replica. */
  public List<String> members = List.of("s1");

  /** What each entry waits for before it is applied. */
  public Supplier<CompletableFuture<Void>> replication =
      () -> CompletableFuture.completedFuture(null);

  /** What a fence waits for. */
  public CompletableFuture<Void> fence = CompletableFuture.completedFuture(null);

  /** What {@link #until} returns. */
  public final CompletableFuture<Void> awaited = new CompletableFuture<>();

  /** How long no leader was heard. */
  public volatile Duration age = Duration.ZERO;

  @Override
  public Duration age() {
    return age;
  }

  @Override
  public CompletableFuture<CatalogReply> append(CatalogCommand command) {
    return replication
        .get()
        .thenApply(_ -> CatalogReplica.requireAccepted(state.apply(1, ++index, command)));
  }

  @Override
  public CompletableFuture<Void> fence() {
    return fence;
  }

  @Override
  public CompletableFuture<Void> until(BooleanSupplier condition) {
    return awaited;
  }

  @Override
  public List<String> members() {
    return members;
  }

  @Override
  public Leadership leadership() {
    return new Leadership(true, "s1", term, "leader");
  }

  @Override
  public long millisLed() {
    return millisLed;
  }

  @Override
  public CatalogState state() {
    return state;
  }

  private record Logs(CatalogLog catalog, Server me) implements ClusterLogs {
    @Override
    public CatalogCache catalogCache() {
      throw new UnsupportedOperationException();
    }

    @Override
    public ShardLog shard(int shard) {
      throw new UnsupportedOperationException();
    }

    @Override
    public int shardCount() {
      return 0;
    }

    @Override
    public String clusterId() {
      return "c";
    }

    @Override
    public List<Integer> moveLeaders(List<Integer> shards, Predicate<String> successors) {
      throw new UnsupportedOperationException();
    }

    @Override
    public ReplicaSpace space() {
      return new ReplicaSpace(0, 0);
    }

    @Override
    public long replicaBytes(int shard) {
      throw new UnsupportedOperationException();
    }

    @Override
    public List<ShardStatus> held() {
      return List.of();
    }
  }
}
