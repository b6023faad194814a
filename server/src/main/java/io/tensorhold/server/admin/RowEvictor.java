package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Evicts rows of tables whose specifications ask for it, periodically, on the shards that this
 * server leads.
 *
 * <p>No other part reads a clock for that: the time, and every evicted row, are commands of the
 * log. A pass that is interrupted leaves the rest to the next one, here or on another leader.
 */
public final class RowEvictor implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(RowEvictor.class);

  /** Time for which a pass relies on this server's replica of the catalog. */
  private static final long CURRENT_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  private final ClusterLogs node;
  private final LeaderClock clock;
  private final BooleanSupplier diskFull;
  private volatile boolean closed;
  private long currentUntil = System.nanoTime();
  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          task -> {
            Thread thread = new Thread(task, "evictor");
            thread.setDaemon(true);
            return thread;
          });

  /**
   * Starts the evictor.
   *
   * @param intervalMillis between the end of a pass and the next one
   * @param diskFull whether writes are refused. Eviction is one: it copies rows for versions
   */
  public RowEvictor(
      ClusterLogs node,
      int intervalMillis,
      LongSupplier monotonicMillis,
      BooleanSupplier diskFull) {
    this.diskFull = diskFull;
    this.node = node;
    this.clock = new LeaderClock(monotonicMillis);
    var _ =
        loop.scheduleWithFixedDelay(
            this::run, intervalMillis, intervalMillis, TimeUnit.MILLISECONDS);
  }

  private void run() {
    List<StoredModel> models =
        node.catalog().state().ready().stream().filter(StoredModel::evicting).toList();
    for (int shard = 0; !models.isEmpty() && shard < node.shardCount() && !closed; shard++) {
      ShardLog one = node.shard(shard);
      attempt(one, "its rows", () -> evict(one, models));
    }
  }

  /** Logs a failure, which must not keep other tables and shards from their turn. */
  private static void attempt(ShardLog shard, String rows, Runnable eviction) {
    try {
      eviction.run();
    } catch (Refusal | CompletionException e) {
      log.info("shard {}: {} are evicted later: {}", shard.shard(), rows, e.getMessage());
    } catch (RuntimeException e) {
      log.error("shard {}: {} could not be evicted", shard.shard(), rows, e);
    }
  }

  /** The tables with an eviction, and those of their texts, which lose nothing but tombstones. */
  private static List<ParameterSpec> evicting(List<ParameterSpec> parameters) {
    List<ParameterSpec> tables = new ArrayList<>();
    Map<String, Long> ofTexts = new HashMap<>();
    for (ParameterSpec one : parameters) {
      if (one.getTable().hasEviction()) {
        tables.add(one);
        ofTexts.put(one.getName() + ".texts", one.getTable().getEviction().getTombstoneSeconds());
      }
    }
    for (ParameterSpec one : parameters) {
      Long seconds = ofTexts.get(one.getName());
      if (seconds != null && one.hasTable() && !one.getTable().hasEviction()) {
        ParameterSpec.Builder texts = one.toBuilder();
        texts.getTableBuilder().getEvictionBuilder().setTombstoneSeconds(seconds);
        tables.add(texts.build());
      }
    }
    return tables;
  }

  private void evict(ShardLog shard, List<StoredModel> models) {
    if (!shard.leadership().leads()) {
      return;
    }
    requireCurrentCatalog();
    long time = clock.read(shard, node.catalog().state().formatLevel());
    shard.append(LogEntry.of(EntryFormat.time(time))).join();
    long now = shard.state().rows().logTime(); // a reading that is far off does not count
    for (StoredModel model : models) {
      requireCurrentCatalog();
      boolean hiding = node.catalog().state().hidesRows(model);
      for (ParameterSpec table :
          model.inspect(one -> evicting(one.getSpec().getParametersList()))) {
        if (!paused(model.id()) && shard.leadership().leads()) {
          EvictionPass pass = new EvictionPass(shard, table, node.shardCount(), now, hiding);
          String rows = "the rows of table " + table.getId();
          attempt(shard, rows, () -> pass.run(() -> closed || paused(model.id())));
        }
      }
    }
  }

  /** Whether a model's rows are no longer to be evicted; polled during a pass. */
  private boolean paused(long id) {
    requireCurrentCatalog();
    StoredModel now = node.catalog().state().byId(id);
    return now == null || now.evictionPaused() || diskFull.getAsBoolean();
  }

  /** A server that was restarted or cut off may not know of a pause, or of a fork. */
  private void requireCurrentCatalog() {
    if (System.nanoTime() - currentUntil >= 0) {
      node.catalog().fence().join();
      currentUntil = System.nanoTime() + CURRENT_NANOS;
    }
  }

  @Override
  public void close() {
    closed = true;
    loop.shutdown();
    try {
      var _ = loop.awaitTermination(10, TimeUnit.SECONDS);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
