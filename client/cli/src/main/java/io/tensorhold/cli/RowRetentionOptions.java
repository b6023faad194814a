package io.tensorhold.cli;

import io.tensorhold.proto.v1.TableSpec;
import picocli.CommandLine.Option;

/** The options that say how rows of a table come and go; the server checks them. */
final class RowRetentionOptions {
  @Option(
      names = "--admit-probability",
      paramLabel = "P",
      description = "With which a gradient creates the row of a key that has none.")
  private double probability;

  @Option(
      names = "--admit-count",
      paramLabel = "N",
      description = "Gradients of a key that must have come lately before its row is created.")
  private int count;

  @Option(
      names = "--admit-window",
      paramLabel = "N",
      description =
          "Gradients of rows after which a shard halves its counts: a power of two (default:"
              + " 65536).")
  private int window;

  @Option(
      names = "--evict-after",
      paramLabel = "SECONDS",
      description = "Evict rows that were not pushed to for so long.")
  private long ttlSeconds;

  @Option(
      names = "--evict-below-norm",
      paramLabel = "NORM",
      description = "Evict rows whose weights have a smaller L2 norm.")
  private double minNorm;

  @Option(
      names = "--max-rows",
      paramLabel = "N",
      description = "Evict what is over, the rows with the fewest steps first.")
  private long maxRows;

  @Option(names = "--keep-rows", paramLabel = "N", description = "Never evict below so many rows.")
  private long keepRows;

  @Option(
      names = "--tell-evictions",
      paramLabel = "SECONDS",
      description = "How long followers are told of an eviction (default: a day).")
  private long tombstoneSeconds;

  /** Sets what was asked for. */
  void addTo(TableSpec.Builder table) {
    if (probability != 0 || count != 0 || window != 0) {
      table.getAdmissionBuilder().setProbability(probability).setCount(count).setWindow(window);
    }
    if (ttlSeconds != 0 || minNorm != 0 || maxRows != 0 || keepRows != 0 || tombstoneSeconds != 0) {
      table
          .getEvictionBuilder()
          .setTtlSeconds(ttlSeconds)
          .setMinNorm(minNorm)
          .setMaxRows(maxRows)
          .setKeepRows(keepRows)
          .setTombstoneSeconds(tombstoneSeconds);
    }
  }
}
