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
import java.util.Map;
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

  /** A rank's last complete step on a shard, and the latest of which the shard has anything. */
  private record Clock(long whole, long begun) {}

  private SealedRanks() {}

  /**
   * The last step of each rank that all shards had, from rank 0 on; one number for all ranks if the
   * model is BSP. Empty if there was no step. A restored model or a fork begins after the steps of
   * its specification, which a shard counts for a rank from its first worker on.
   *
   * @param forFork whether a fork begins with them, and not a restored backup
   */
  static List<Long> ask(
      ClusterConnection cluster, ModelHandle model, Version version, boolean forFork) {
    ModelSpec spec = model.model().getSpec();
    boolean bsp = spec.getConsistency() == Consistency.BSP;
    List<SortedMap<Integer, Clock>> shards = clocksOfShards(cluster, model, version);
    List<Long> begun = spec.getMadeStepsList();
    long together = Math.max(version.getStep(), begun.isEmpty() ? 0 : begun.getFirst());
    List<Long> steps = bsp ? List.of(together) : least(shards, begun);
    // A shard of an ASP fork leaves out the step that it has whole.
    boolean leavesOut = forFork && spec.getConsistency() == Consistency.ASP;
    long twice = 0;
    for (SortedMap<Integer, Clock> clocks : shards) {
      for (Map.Entry<Integer, Clock> rank : clocks.entrySet()) {
        Clock clock = rank.getValue();
        long ahead = clock.begun - steps.get(bsp ? 0 : rank.getKey());
        if (ahead > 1 || !leavesOut || clock.begun > clock.whole) {
          twice = Math.max(twice, ahead);
        }
      }
    }
    if (twice > 0) {
      logger.warn(
          "version {} of {} has {} on some shards that others lack, so a fork, rollback or restored backup may give some blocks those gradients twice. For an exact one, seal when every rank has completed its steps",
          version.getName(),
          model.name(),
          twice == 1 ? "parts of a step" : "up to %d steps".formatted(twice));
    }
    return bsp && together == 0 ? List.of() : steps;
  }

  private static List<SortedMap<Integer, Clock>> clocksOfShards(
      ClusterConnection cluster, ModelHandle model, Version version) {
    List<SortedMap<Integer, Clock>> shards = new ArrayList<>();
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
  private static List<Long> least(List<SortedMap<Integer, Clock>> shards, List<Long> begun) {
    int ranks = begun.size();
    for (SortedMap<Integer, Clock> clocks : shards) {
      ranks = Math.max(ranks, clocks.isEmpty() ? 0 : clocks.lastKey() + 1);
    }
    List<Long> steps = new ArrayList<>();
    for (int rank = 0; rank < ranks; rank++) {
      int of = rank;
      long made = rank < begun.size() ? begun.get(rank) : 0;
      Clock before = new Clock(made, made);
      steps.add(
          shards.stream()
              .mapToLong(clocks -> clocks.getOrDefault(of, before).whole)
              .min()
              .orElse(made));
    }
    return steps;
  }

  /** The steps of a model as a shard's state record holds them: see docs/formats.md. */
  private static SortedMap<Integer, Clock> clocks(ByteBuffer steps) {
    SortedMap<Integer, Clock> clocks = new TreeMap<>();
    if (!steps.hasRemaining()) {
      return clocks;
    }
    long together = readCounter(steps).begun; // BSP: blocks count before their messages have ended
    for (int left = steps.getInt(); left > 0; left--) {
      int rank = steps.getInt();
      steps.getLong(); // the session that held it
      steps.getLong(); // steps of earlier sessions
      long base = steps.getLong();
      Clock own = readCounter(steps);
      long begun = Math.max(own.begun, together);
      clocks.put(rank, new Clock(Math.max(base, own.whole), Math.max(base, begun)));
    }
    return clocks;
  }

  private static Clock readCounter(ByteBuffer steps) {
    Clock clock = new Clock(steps.getLong(), steps.getLong());
    steps.getInt();
    int parts = steps.getInt();
    steps.position(steps.position() + PART_BYTES * parts);
    return clock;
  }
}
