package io.tensorhold.client;

import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.TrainingGrpc;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * What the shards of a model have answered to a worker that joins. They take no pushes of its
 * rank's earlier sessions from then on.
 *
 * @param lastStep the step of the rank after which it goes on
 * @param terms of their leaders, by shard
 */
record RankClaim(long lastStep, Map<Integer, Long> terms) {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);
  private static final Duration CALL_DEADLINE = Duration.ofSeconds(5);

  /** Claims a rank that the catalog has given, and warns of what its worker may not expect. */
  static RankClaim make(ClusterConnection cluster, ModelHandle model, JoinModelResponse joined) {
    Map<Integer, ClaimRankResponse> claimed = claim(cluster, model, joined);
    long lastStep =
        Math.max(
            claimed.values().stream().mapToLong(ClaimRankResponse::getLastStep).min().orElse(0),
            TwoPhaseStep.lastPast(model, claimed.values()));
    warnOfClippedWeights(model.model().getSpec());
    warnOfLostPushes(cluster, model, claimed);
    warnOfMissedSteps(model, joined, lastStep);
    Map<Integer, Long> terms = new TreeMap<>();
    claimed.forEach((shard, answer) -> terms.put(shard, answer.getTerm()));
    return new RankClaim(lastStep, terms);
  }

  private static void warnOfMissedSteps(
      ModelHandle model, JoinModelResponse joined, long lastStep) {
    long before = joined.getFinishedStep();
    if ((before > 0 || joined.getFinishedAtStart()) && before < lastStep) {
      logger.warn(
          "steps {} to {} of model \"{}\" were made without rank {}, whose worker was closed. One that"
              + " stays open between epochs is waited for",
          before + 1,
          lastStep,
          model.model().getSpec().getName(),
          joined.getRank());
    }
  }

  private static void warnOfClippedWeights(ModelSpec spec) {
    for (ParameterSpec parameter : spec.getParametersList()) {
      OptimizerSpec optimizer =
          parameter.hasOptimizer() ? parameter.getOptimizer() : spec.getOptimizer();
      if (optimizer.getKind().equals("average")
          && (optimizer.getClipNorm() > 0 || optimizer.getClipValue() > 0)) {
        logger.warn(
            "model \"{}\" clips the weights that are sent for {} as if they were gradients: keep what has"
                + " the optimizer average in a model without clip_norm and clip_value",
            spec.getName(),
            parameter.getName());
        return;
      }
    }
  }

  /** Logs a loss that no checkpoint reports after the join. */
  private static void warnOfLostPushes(
      ClusterConnection cluster, ModelHandle model, Map<Integer, ClaimRankResponse> claimed) {
    List<Integer> lost =
        claimed.entrySet().stream()
            .filter(
                claim ->
                    cluster
                        .unsaved()
                        .anyBefore(model.id(), claim.getKey(), claim.getValue().getTerm()))
            .map(Map.Entry::getKey)
            .toList();
    if (!lost.isEmpty()) {
      logger.warn(
          "model \"{}\" may have lost this client's pushes since the last checkpoint: the leaders of"
              + " shards {} have changed. Go on after lastStep; repeat lost pushes that were no"
              + " steps, too. If a checkpoint or seal was cut short, some blocks have these already"
              + " and get them twice: roll back to a version for exact values",
          model.model().getSpec().getName(),
          lost);
    }
  }

  /** Claims the rank on every shard of the model; returns their answers. */
  private static Map<Integer, ClaimRankResponse> claim(
      ClusterConnection cluster, ModelHandle model, JoinModelResponse joined) {
    Map<Integer, CompletableFuture<ClaimRankResponse>> claims = new TreeMap<>();
    for (int shard : model.shards(cluster.map().getShardCount())) {
      ClaimRankRequest request =
          ClaimRankRequest.newBuilder()
              .setModelId(model.id())
              .setShard(shard)
              .setSession(joined.getSession())
              .setCatalogIndex(joined.getCatalogIndex())
              .build();
      claims.put(
          shard,
          CompletableFuture.supplyAsync(
              () ->
                  cluster.shardLeader(
                      shard,
                      TrainingGrpc::newBlockingStub,
                      CALL_DEADLINE,
                      stub -> stub.claimRank(request)),
              cluster.executor()));
    }
    Map<Integer, ClaimRankResponse> answers = new TreeMap<>();
    try {
      claims.forEach((shard, claim) -> answers.put(shard, claim.join()));
    } catch (CompletionException e) {
      throw Worker.explain(cluster, model, "rank %d can't begin".formatted(joined.getRank()), e);
    }
    return answers;
  }
}
