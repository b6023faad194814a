package io.tensorhold.server.training;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.ModelSizes;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.ShardHash;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntFunction;
import java.util.stream.Collectors;

/**
 * The sealing of versions on the shards that this server leads, in three phases: prepare, hold the
 * pushes to the model, and, once every shard holds them, seal and release them.
 */
public final class VersionSealer {
  private final ClusterLogs node;
  private final IntFunction<PushPipeline> shards;

  VersionSealer(ClusterLogs node, IntFunction<PushPipeline> shards) {
    this.node = node;
    this.shards = shards;
  }

  /**
   * A shard before any push is held.
   *
   * @param term for {@link #hold}
   * @param unheard sessions of the model's workers of which it has applied no push
   */
  public record Preparation(long term, Steps steps, Set<Long> unheard) {}

  /** Completes when a shard has applied the entries of former leaders. */
  public CompletableFuture<Preparation> prepare(long modelId, int shard) {
    long term = node.shard(shard).leadership().requireLeads().term();
    return node.shard(shard)
        .fence()
        .thenApplyAsync(_ -> preparation(modelId, shard, term), Thread::startVirtualThread);
  }

  private Preparation preparation(long modelId, int shard, long term) {
    ShardState state = node.shard(shard).state();
    Set<Long> unheard =
        node.catalog().state().workers(modelId).values().stream()
            .map(WorkerSession::getSession)
            .filter(session -> !state.knows(session))
            .collect(Collectors.toSet());
    Model model = unheard.isEmpty() ? null : node.catalogCache().model(modelId, true).model();
    if (model == null || !isTogether(model, shard)) {
      return new Preparation(term, Steps.NONE, unheard);
    }
    long begun = state.overlay().begunStep(ParameterIds.of(model).first());
    return new Preparation(term, steps(model, shard, begun), unheard);
  }

  /**
   * The steps of a BSP model on a shard.
   *
   * @param begun the latest of which it has applied a part
   * @param closed the latest that is complete; empty if the shard has no part of the model's steps
   */
  public record Steps(long begun, OptionalLong closed) {
    private static final Steps NONE = new Steps(0, OptionalLong.empty());
  }

  /**
   * Begins to hold the pushes to a model on a shard.
   *
   * @param term in which the shard was prepared
   */
  public Steps hold(Model model, int shard, long version, long term) {
    Leadership leadership = node.shard(shard).leadership();
    if (!leadership.leads() || leadership.term() != term) {
      throw leadership.notLeader();
    }
    boolean together = isTogether(model, shard);
    ParameterIds ids = ParameterIds.of(model);
    VersionChange seal = new VersionChange(kind(model), version, ids.first(), ids.last());
    Map<Long, ParameterRecord> records = node.catalogCache().model(model.getId(), true).records();
    long begun = shards.apply(shard).hold(model, records, term, seal, together);
    return together ? steps(model, shard, begun) : Steps.NONE;
  }

  private boolean isTogether(Model model, int shard) {
    return model.getSpec().getConsistency() == Consistency.BSP && stepsOn(model, shard);
  }

  private Steps steps(Model model, int shard, long begun) {
    ShardState state = node.shard(shard).state();
    long inherited = ForkedSteps.lastTogether(model, node.catalog().state(), state);
    if (inherited > 0 && begun <= inherited) { // a claim has closed them, and no worker sent them
      begun = Math.min(begun, model.getSpec().getMadeSteps(0));
    }
    long closed = state.overlay().closedStep(ParameterIds.of(model).first());
    return new Steps(begun, OptionalLong.of(closed));
  }

  /** In tables that evict rows by age, assigning what a row has makes it young again. */
  private VersionChange.Kind kind(Model model) {
    boolean evicting =
        model.getSpec().getParametersList().stream()
            .anyMatch(parameter -> parameter.getTable().getEviction().getTtlSeconds() != 0);
    int level = node.catalog().state().formatLevel();
    if (level >= FormatLevel.SEALED_COUNTERS) {
      return evicting
          ? VersionChange.Kind.SEAL_COUNTERS
          : VersionChange.Kind.SEAL_COUNTERS_COMPARING;
    }
    return evicting || level < FormatLevel.RELEASE_0_3
        ? VersionChange.Kind.SEAL
        : VersionChange.Kind.SEAL_COMPARING;
  }

  /**
   * Seals a version on a shard that holds its pushes, and releases them.
   *
   * @param step for a BSP model, the latest step of which any shard has applied a part
   * @param unfinished whether the version is sealed although that step is not complete
   * @return the index of the log entry that sealed it
   */
  public CompletableFuture<Long> seal(int shard, long version, long step, boolean unfinished) {
    var _ = node.shard(shard).leadership().requireLeads();
    return shards.apply(shard).seal(version, step, unfinished).thenApply(PushAck::logIndex);
  }

  /** Releases the pushes, if they are held. */
  public void release(int shard, long version) {
    shards.apply(shard).release(version);
  }

  /** Whether a shard has parts of a model's steps: if it holds a block, or the model has tables. */
  private boolean stepsOn(Model model, int shard) {
    for (ParameterSpec parameter : model.getSpec().getParametersList()) {
      if (parameter.hasTable()) {
        return true;
      }
      long id = parameter.getPlacedAs() == 0 ? parameter.getId() : parameter.getPlacedAs();
      for (int block = 0; block < ModelSizes.blocks(parameter); block++) {
        if (ShardHash.shard(id, block, node.shardCount()) == shard) {
          return true;
        }
      }
    }
    return false;
  }
}
