package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ReplicaStatus;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FreeSpace;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ConsistencyStatus;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.statemachine.ReplicaChecksum;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.function.BooleanSupplier;
import java.util.function.LongConsumer;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import java.util.stream.Stream;

/** One server's figures, measured when asked. */
public final class ServerReport {
  private final ClusterNode node;
  private final DataFiles files;
  private final FreeSpace free;
  private final long memoryBudget;
  private final TrafficCounters traffic;
  private final BooleanSupplier diskFull;
  private final LongSupplier waitedMillis;
  private final Supplier<String> exposed;
  private final long started = System.nanoTime();

  /**
   * A report on what the node holds under the data directory.
   *
   * @param waitedMillis that pushes have waited for other workers
   * @param exposed what protects the server too little; empty: nothing does
   */
  public ServerReport(
      ClusterNode node,
      DataFiles files,
      FreeSpace free,
      long memoryBudget,
      TrafficCounters traffic,
      BooleanSupplier diskFull,
      LongSupplier waitedMillis,
      Supplier<String> exposed) {
    this.node = node;
    this.files = files;
    this.free = free;
    this.memoryBudget = memoryBudget;
    this.traffic = traffic;
    this.diskFull = diskFull;
    this.waitedMillis = waitedMillis;
    this.exposed = exposed;
  }

  /** The figures of the server; with checksums, every block is read. */
  public ServerStatus status(boolean checksums) {
    long memory = 0;
    long rowsRead = 0;
    long rowsFromDisk = 0;
    long refetched = 0;
    ServerStatus.Builder status =
        ServerStatus.newBuilder()
            .setServer(node.me())
            .setVersion(version())
            .setUptimeSeconds((System.nanoTime() - started) / 1_000_000_000L)
            .setResidentBytes(residentBytes())
            .setMemoryTierBudget(memoryBudget)
            .setDiskFreeBytes(free.least())
            .setLogBytes(logBytes())
            .setRocksdbBytes(node.storedBytes())
            .setDiskFull(diskFull.getAsBoolean())
            .setExposed(exposed.get())
            .setCatalogBytes(node.catalog().state().heldBytes())
            .setCatalogLimit(node.catalog().memoryLimit())
            .setStepWaitMs(waitedMillis.getAsLong())
            .setPulledBytes(traffic.pulled())
            .setFollowerPulledBytes(traffic.pulledFromFollowers())
            .setPushedBytes(traffic.pushed())
            .setPushedDecodedBytes(traffic.decoded());
    for (int shard = 0; shard < node.shardCount(); shard++) {
      Leadership leadership = node.shard(shard).leadership();
      ReplicaStatus.Builder replica =
          ReplicaStatus.newBuilder()
              .setShard(shard)
              .setRole(node.lacksSpace(shard) ? "failed" : leadership.role())
              .setTerm(leadership.term())
              .addAllMembers(node.shard(shard).members());
      ConsistencyStatus comparison = node.shard(shard).comparison();
      refetched += comparison.refetched();
      replica
          .setComparedIndex(Math.max(0, comparison.index()))
          .setDifference(comparison.difference())
          .addAllDamagedFiles(node.shard(shard).damagedFiles());
      try {
        ShardState state = node.shard(shard).state();
        memory += state.memoryBytes();
        rowsRead += state.rows().rowsRead();
        rowsFromDisk += state.rows().rowsFromDisk();
        ReplicaChecksum checksum = checksums ? node.shard(shard).checksum() : null;
        synchronized (state) {
          replica
              .setAppliedIndex(state.appliedIndex())
              .setFlushedIndex(state.flushedIndex())
              .setMemoryBytes(state.memoryBytes())
              .setDirtyBytes(state.dirtyBytes());
        }
        if (checksum != null) {
          replica.setAppliedIndex(checksum.index()).setChecksum(checksum.value());
        }
        status.addReplicas(replica);
      } catch (StoreException damaged) {
        status.addReplicas(replica.setRole("failed"));
      } catch (Refusal starting) {
        if (!leadership.equals(Leadership.NONE)) {
          status.addReplicas(replica);
        }
      }
    }
    Leadership catalog = node.catalog().leadership();
    return status
        .setMemoryTierBytes(memory)
        .setRowsRead(rowsRead)
        .setRowsFromDisk(rowsFromDisk)
        .setReplicasRefetched(refetched)
        .setCatalog(
            ReplicaStatus.newBuilder()
                .setRole(catalog.role())
                .setTerm(catalog.term())
                .addAllMembers(node.catalog().members())
                .setAppliedIndex(node.catalog().state().appliedIndex()))
        .build();
  }

  /**
   * The figures of one model on this server.
   *
   * @param heap is told the bytes that the task will keep, and throws if they are too many
   */
  public ModelUsage measure(long modelId, LongConsumer heap) {
    StoredModel model = node.catalog().state().byId(modelId);
    if (model == null) {
      throw new Refusal(Reason.MODEL_UNKNOWN, "no model has the id " + RefusedModel.shown(modelId))
          .with("model", RefusedModel.shown(modelId));
    }
    heap.accept(ModelUsage.PARAMETER_BYTES * model.parameters());
    return new ModelUsage(node, model.ids(), logBytes());
  }

  /** Bytes of all logs on disk, of the entries beside them too. */
  public long logBytes() {
    long bytes = 0;
    try (Stream<Path> all = Files.walk(files.logs())) {
      for (Path file : all.toList()) {
        if (GroupLog.isSegment(file)) {
          bytes += sizeOf(file);
        }
      }
    } catch (IOException | java.io.UncheckedIOException e) {
      return bytes;
    }
    return bytes;
  }

  private static long sizeOf(Path file) throws IOException {
    try {
      return Files.size(file);
    } catch (NoSuchFileException purgedMeanwhile) {
      return 0;
    }
  }

  /** Resident memory of this process; 0 where the system does not tell. */
  public static long residentBytes() {
    try (Stream<String> lines = Files.lines(Path.of("/proc/self/status"))) {
      return lines
          .filter(line -> line.startsWith("VmRSS:"))
          .mapToLong(line -> Long.parseLong(line.replaceAll("[^0-9]", "")) * 1024)
          .findFirst()
          .orElse(0);
    } catch (IOException e) {
      return 0;
    }
  }

  /** The release that this is, which only its jar knows. */
  private static String version() {
    String version = ServerReport.class.getPackage().getImplementationVersion();
    return version == null ? "development" : version;
  }
}
