package io.tensorhold.client;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.GetSealedStepsRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.SealedSteps;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionsGrpc;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.SortedMap;
import java.util.TreeMap;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The last steps of a model's ranks in a version. */
final class SealedRanks {
  private static final Logger logger = LoggerFactory.getLogger(ModelVersions.class);
  private static final Duration CALL_DEADLINE = Duration.ofSeconds(5);

  /** Of a counter: u64 whole, u64 latest, u32 parts, u32 n; then n × (u32 part, i64 crc). */
  private static final int PART_BYTES = 12;

  private SealedRanks() {}

  /**
   * The last step of each rank that all shards had, from rank 0 on; one number for all ranks if the
   * model is BSP. Empty if there was no step. A restored model or a fork begins after the steps of
   * its specification, which a shard counts for a rank from its first worker on.
   */
  static List<Long> ask(ClusterConnection cluster, ModelHandle model, Version version) {
    ModelSpec spec = model.model().getSpec();
    boolean bsp = spec.getConsistency() == Consistency.BSP;
    List<SortedMap<Integer, Long>> shards = clocksOfShards(cluster, model, version);
    List<Long> begun = spec.getMadeStepsList();
    long together = Math.max(version.getStep(), begun.isEmpty() ? 0 : begun.getFirst());
    List<Long> steps = bsp ? List.of(together) : least(shards, begun);
    long twice =
        shards.stream()
            .flatMap(clocks -> clocks.entrySet().stream())
            .mapToLong(clock -> clock.getValue() - steps.get(bsp ? 0 : clock.getKey()))
            .max()
            .orElse(0);
    if (twice > 1) {
      logger.warn(
          "version {} of {} has up to {} steps on some shards that others lack. A fork, rollback or restored backup of it may give their blocks these steps twice: complete them in {} first, and seal it again",
          version.getName(),
          model.name(),
          twice,
          model.name());
    }
    return bsp && together == 0 ? List.of() : steps;
  }

  private static List<SortedMap<Integer, Long>> clocksOfShards(
      ClusterConnection cluster, ModelHandle model, Version version) {
    List<SortedMap<Integer, Long>> shards = new ArrayList<>();
    for (int shard : model.shards(cluster.map().getShardCount())) {
      GetSealedStepsRequest request =
          GetSealedStepsRequest.newBuilder()
              .setModelId(model.id())
              .setVersion(version.getId())
              .setShard(shard)
              .setCatalogIndex(model.model().getCatalogIndex())
              .build();
      SealedSteps sealed =
          cluster.shardLeader(
              shard,
              VersionsGrpc::newBlockingStub,
              CALL_DEADLINE,
              stub -> stub.getSealedSteps(request));
      shards.add(clocks(sealed.getSteps().asReadOnlyByteBuffer()));
    }
    return shards;
  }

  /** Of each rank, the step that all shards have; {@code begun} where one does not know it. */
  private static List<Long> least(List<SortedMap<Integer, Long>> shards, List<Long> begun) {
    int ranks = begun.size();
    for (SortedMap<Integer, Long> clocks : shards) {
      ranks = Math.max(ranks, clocks.isEmpty() ? 0 : clocks.lastKey() + 1);
    }
    List<Long> steps = new ArrayList<>();
    for (int rank = 0; rank < ranks; rank++) {
      int of = rank;
      long before = rank < begun.size() ? begun.get(rank) : 0;
      steps.add(
          shards.stream()
              .mapToLong(clocks -> clocks.getOrDefault(of, before))
              .min()
              .orElse(before));
    }
    return steps;
  }

  /** The steps of a model as a shard's state record holds them: see docs/formats.md. */
  static SortedMap<Integer, Long> clocks(ByteBuffer steps) {
    SortedMap<Integer, Long> clocks = new TreeMap<>();
    if (!steps.hasRemaining()) {
      return clocks;
    }
    readCounter(steps);
    for (int left = steps.getInt(); left > 0; left--) {
      int rank = steps.getInt();
      steps.getLong(); // the session that held it
      steps.getLong(); // steps of earlier sessions
      long base = steps.getLong();
      clocks.put(rank, Math.max(base, readCounter(steps)));
    }
    return clocks;
  }

  /** Reads a counter; returns its last whole step. */
  private static long readCounter(ByteBuffer steps) {
    long whole = steps.getLong();
    steps.getLong();
    steps.getInt();
    int parts = steps.getInt();
    steps.position(steps.position() + PART_BYTES * parts);
    return whole;
  }
}
