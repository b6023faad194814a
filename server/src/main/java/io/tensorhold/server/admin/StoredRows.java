package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.OwnedModels;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.wire.RowShards;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Size of the rows in tables of identities that may store only so many bytes.
 *
 * <p>The catalog counts a model's tensors when it is created, but rows come with pushes. They are
 * spread evenly, so a server estimates all of them from those on its own shards. It does so every
 * few seconds, in a thread of its own, which may have to wait for a shard.
 */
public final class StoredRows implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(StoredRows.class);
  private static final int PAUSE_SECONDS = 2;

  /** What an identity stores, if that is beyond its limit. */
  private record Excess(String owner, long bytes, long limit) {}

  private final ClusterLogs node;
  private volatile Map<String, Long> byOwner = Map.of();
  private volatile Map<Long, Excess> byModel = Map.of();

  /** Of the last measurement; only the loop uses it. */
  private String lastFailure = "";

  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("stored-rows").daemon().factory());

  /** Begins to measure. */
  public StoredRows(ClusterLogs node) {
    this.node = node;
    var _ = loop.scheduleWithFixedDelay(this::tryMeasure, 0, PAUSE_SECONDS, TimeUnit.SECONDS);
  }

  /** An exception would end the loop; one that comes again and again is logged once. */
  private void tryMeasure() {
    String failure = "";
    try {
      measure();
    } catch (RuntimeException e) {
      failure = e.toString();
      if (!failure.equals(lastFailure)) {
        log.warn("rows are not counted for the limit of stored bytes: {}", failure);
      }
    }
    lastFailure = failure;
  }

  /** Bytes of each identity with a limit, as of the last measurement. */
  public Map<String, Long> byOwner() {
    return byOwner;
  }

  private void measure() {
    CatalogState catalog = node.catalog().state();
    AccessTable access = catalog.access();
    Map<String, Long> rows = new HashMap<>();
    Map<Long, String> owners = new HashMap<>();
    if (access.limited().stream().anyMatch(name -> limit(access, name) > 0)) {
      for (StoredModel model : catalog.all()) {
        if (model.tables()
            && model.state() != ModelState.DELETING
            && limit(access, model.owner()) > 0) {
          rows.merge(model.owner(), rowBytes(model), Long::sum);
          owners.put(model.id(), model.owner());
        }
      }
    }
    Map<String, OwnedModels.Total> tensors = rows.isEmpty() ? Map.of() : catalog.ownedModels();
    Map<Long, Excess> beyond = new HashMap<>();
    owners.forEach(
        (model, owner) -> {
          OwnedModels.Total total = tensors.get(owner);
          long bytes = rows.getOrDefault(owner, 0L) + (total == null ? 0 : total.bytes());
          if (bytes > limit(access, owner)) {
            beyond.put(model, new Excess(owner, bytes, limit(access, owner)));
          }
        });
    byOwner = rows;
    byModel = beyond;
  }

  private static long limit(AccessTable access, String owner) {
    return access.limits(owner).getStoredBytes();
  }

  private long rowBytes(StoredModel model) {
    long bytes = 0;
    try {
      CachedModel cached = node.catalogCache().model(model.id(), true);
      for (ParameterRecord parameter : cached.records().values()) {
        if (parameter.isTable()) {
          bytes += rowBytes(parameter, cached.rowShards(parameter.id(), node.shardCount()));
        }
      }
    } catch (Refusal deleted) {
      return 0;
    }
    return bytes;
  }

  private long rowBytes(ParameterRecord table, RowShards places) {
    long bytes = 0;
    int held = 0;
    for (int i = 0; i < places.spread(); i++) {
      try {
        int shard = (places.first() + i) % places.shards();
        bytes += node.shard(shard).state().rowBytes(table.id());
        held++;
      } catch (Refusal noReplica) {
        // The others stand for it.
      }
    }
    return held == 0 ? 0 : (long) ((double) bytes * places.spread() / held);
  }

  /**
   * Refuses rows for a model whose owner stores too much.
   *
   * @throws Refusal LIMIT
   */
  public void require(long model) {
    Excess excess = byModel.get(model);
    if (excess != null) {
      throw Refusal.limit(
          "stored-bytes",
          excess.bytes,
          excess.limit,
          "stored-bytes of %s with the rows of its tables: value=%%d limit=%%d; delete rows or models, or ask an operator for more (tensorhold access limit)"
              .formatted(excess.owner.replace("%", "%%")));
    }
  }

  @Override
  public void close() {
    loop.shutdownNow();
  }
}
