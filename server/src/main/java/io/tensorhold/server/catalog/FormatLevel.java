package io.tensorhold.server.catalog;

import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.util.Optional;
import java.util.stream.Stream;

/**
 * Format levels of a cluster: which releases must be able to read what its servers write to logs,
 * snapshots and databases.
 *
 * <p>The catalog holds the level. A cluster starts at the {@link #LATEST} of the release that
 * creates it. When all servers have been upgraded, the catalog's leader raises it. It never falls,
 * and servers of releases that don't know it are refused from then on. A data directory's format is
 * the level, too.
 *
 * <p>A release that writes something new adds a level, and writes it only at that level.
 */
public final class FormatLevel {
  /** The first release, commit 03ca252, may run on some servers. */
  public static final int RELEASE_0_1 = 1;

  /** Release 0.2, commit 41c9fb85, may run on some servers; the cluster has a secret. */
  public static final int RELEASE_0_2 = 2;

  /**
   * All servers run release 0.3 or a later one. Logs know a step's gradients by their blocks and
   * rows; a seal says that assigning what a block has is no change; versions have tags, and models
   * that are being loaded have versions; models can be renamed, and are deleted by their ids; any
   * new one replaces what a killed load has left; grants can be to back up, which release 0.2 would
   * take for more.
   */
  public static final int RELEASE_0_3 = 3;

  /**
   * All servers know QUORUM models: the rounds in their blocks, records and log entries; and
   * sparse_adam.
   */
  public static final int ROUNDS = 4;

  /** The same level: models have editions, and versions have commits. */
  public static final int EDITIONS = ROUNDS;

  /**
   * All servers can restore the optimizer slots alone of any block, not only of one with rounds.
   */
  public static final int SLOTS = 5;

  /**
   * The first entry says where the ids of models begin. That differs from cluster to cluster, so
   * that a client which outlives one does not reach other models by its ids in the next.
   */
  public static final int MODEL_IDS = 6;

  /** All servers know seals that keep only the counters of a model's steps. */
  public static final int SEALED_COUNTERS = 7;

  /** The versions of backups take no number, by which users choose those that they keep. */
  public static final int BACKUP_NUMBERS = 8;

  /** No leader logs its wall clock, so the time by which rows age may fall behind that. */
  public static final int LEADER_TIME = 9;

  /** All servers refuse a join that is to replace a session which has a successor. */
  public static final int REJOINS = 10;

  /**
   * A worker that replaces its own session keeps its count of epochs, and a server that replaces a
   * drained one is drained.
   */
  public static final int SUCCESSORS = 11;

  /** The highest that this release knows. */
  public static final int LATEST = SUCCESSORS;

  private FormatLevel() {}

  /** The first part of a model's specification that needs the level {@link #ROUNDS}. */
  static Optional<String> newInLevel4(ModelSpec spec) {
    if (spec.hasQuorum()) {
      return Optional.of("the consistency QUORUM");
    }
    return Stream.concat(
            Stream.of(spec.getOptimizer()),
            spec.getParametersList().stream().map(ParameterSpec::getOptimizer))
        .filter(optimizer -> optimizer.getKind().equals("sparse_adam"))
        .map(optimizer -> "the optimizer " + optimizer.getKind())
        .findFirst();
  }
}
