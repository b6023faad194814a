package io.tensorhold.client;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.proto.v1.WorkerSession;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;

/**
 * The live workers and the steps of models, from the servers that answered.
 *
 * @param sessions live workers; empty if the catalog's leader did not answer
 * @param shards steps on every shard whose leader answered
 */
public record TrainingView(List<WorkerSession> sessions, List<ShardSteps> shards) {
  private static final int SECONDS = 3;

  static TrainingView ask(ClusterConnection cluster, ClusterMap map, long modelId) {
    return ask(cluster, map, GetTrainingStatusRequest.newBuilder().setModelId(modelId).build());
  }

  /** The same with what the workers have reported. */
  static TrainingView withReports(ClusterConnection cluster, ClusterMap map, long modelId) {
    return ask(
        cluster,
        map,
        GetTrainingStatusRequest.newBuilder().setModelId(modelId).setReports(true).build());
  }

  private static TrainingView ask(
      ClusterConnection cluster, ClusterMap map, GetTrainingStatusRequest request) {
    List<WorkerSession> sessions = new ArrayList<>();
    List<ShardSteps> shards = new ArrayList<>();
    Collection<TrainingStatus> answers =
        cluster
            .callAll(
                map.getServersList(),
                server ->
                    TrainingGrpc.newBlockingStub(
                            cluster.server(server.getAddress()).heartbeatChannel())
                        .withDeadlineAfter(SECONDS, TimeUnit.SECONDS)
                        .getTrainingStatus(request))
            .values();
    for (TrainingStatus status : answers) {
      if (sessions.isEmpty()) {
        sessions.addAll(status.getSessionsList());
      }
      shards.addAll(status.getShardsList());
    }
    return new TrainingView(sessions, shards);
  }

  /** Whether the leaders of some shards have all answered about a model. */
  boolean knows(long modelId, Collection<Integer> wanted) {
    return shards.stream()
        .filter(shard -> shard.getModelId() == modelId)
        .map(ShardSteps::getShard)
        .toList()
        .containsAll(wanted);
  }

  /** The last step of a rank that all shards have which know the rank. */
  public long lastStep(long modelId, int rank) {
    return shards.stream()
        .filter(shard -> shard.getModelId() == modelId)
        .flatMap(shard -> shard.getRanksList().stream())
        .filter(steps -> steps.getRank() == rank)
        .mapToLong(steps -> steps.getLastStep())
        .min()
        .orElse(0);
  }

  /**
   * A line for each waiting step of a model: the missing ranks with the labels of their workers,
   * and the shards.
   */
  public List<String> waits(long modelId) {
    return waits(modelId, wait -> true);
  }

  /** The same for some of the waiting steps. */
  List<String> waits(long modelId, Predicate<StepWait> condition) {
    Map<Long, TreeSet<Integer>> missing = new TreeMap<>();
    Map<Long, TreeSet<Integer>> where = new TreeMap<>();
    Map<Long, Long> age = new TreeMap<>();
    Set<Long> dropped = new TreeSet<>();
    for (ShardSteps shard : shards) {
      for (StepWait wait :
          shard.getModelId() == modelId ? shard.getWaitsList() : List.<StepWait>of()) {
        if (!condition.test(wait)) {
          continue;
        }
        Set<Integer> ranks = missing.computeIfAbsent(wait.getStep(), s -> new TreeSet<>());
        if (wait.getForMemory()) {
          dropped.add(wait.getStep());
        } else {
          ranks.addAll(wait.getMissingList());
        }
        where.computeIfAbsent(wait.getStep(), s -> new TreeSet<>()).add(shard.getShard());
        age.merge(wait.getStep(), wait.getAgeMs(), Math::max);
      }
    }
    List<String> lines = new ArrayList<>();
    missing.forEach(
        (step, ranks) ->
            lines.add(
                "step %d waits since %d ms for %s on shard %s"
                    .formatted(
                        step,
                        age.get(step),
                        ranks.isEmpty()
                            ? dropped.contains(step) ? "space in training.bsp-buffer" : "the log"
                            : String.join(", ", ranks.stream().map(r -> who(modelId, r)).toList()),
                        Objects.requireNonNull(where.get(step))
                            .toString()
                            .replaceAll("[\\[\\]]", ""))));
    return lines;
  }

  /**
   * The step that a worker sends to meet the others: one that waits, or else the next one of the
   * worker that joined first. That is the same for all who begin together, whatever they made
   * before, and never a rank that is gone.
   */
  long dueStep(long modelId) {
    List<ShardSteps> ofModel =
        shards.stream().filter(shard -> shard.getModelId() == modelId).toList();
    OptionalLong waiting =
        ofModel.stream()
            .flatMap(shard -> shard.getWaitsList().stream())
            .mapToLong(StepWait::getStep)
            .max();
    long ofFirst =
        sessions.stream()
            .filter(session -> session.getModelId() == modelId)
            .min(Comparator.comparing(WorkerSession::getSession, Long::compareUnsigned))
            .map(first -> lastStep(modelId, first.getRank()))
            .orElse(0L);
    return waiting.orElse(ofFirst + 1);
  }

  /** Whether so many messages of a rank wait on the servers for ranks without a live session. */
  boolean waitsForAbsent(long modelId, int rank, int messages) {
    TreeSet<Integer> live = new TreeSet<>();
    sessions.stream()
        .filter(session -> session.getModelId() == modelId)
        .forEach(session -> live.add(session.getRank()));
    List<StepWait> waits =
        shards.stream()
            .filter(shard -> shard.getModelId() == modelId)
            .flatMap(shard -> shard.getWaitsList().stream())
            .filter(wait -> wait.getWaitingList().contains(rank))
            .toList();
    long first = waits.stream().mapToLong(StepWait::getStep).min().orElse(0);
    // A step that was sent ahead also waits for its own rank, to complete the one before.
    long waiting =
        waits.stream()
            .filter(
                wait ->
                    wait.getMissingList().stream()
                        .filter(live::contains)
                        .allMatch(one -> one == rank && wait.getStep() > first))
            .count();
    return !live.isEmpty() && messages > 0 && waiting >= messages;
  }

  private String who(long modelId, int rank) {
    for (WorkerSession session : sessions) {
      if (session.getModelId() == modelId && session.getRank() == rank) {
        return "rank %d (%s, heard of %d ms ago)"
            .formatted(rank, session.getLabel(), session.getHeartbeatAgeMs());
      }
    }
    return "rank %d (no live session)".formatted(rank);
  }
}
