package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Initializer;

/**
 * Settings that distinguish a table from a tensor.
 *
 * @param dim number of elements of a row
 * @param initializer of rows that no push has reached
 * @param seed of the initializer, for the whole table
 * @param admission policy for creating rows
 */
public record TableSettings(int dim, Initializer initializer, long seed, Admission admission)
    implements ParameterKind {
  /** A table that admits every row. */
  public TableSettings(int dim, Initializer initializer, long seed) {
    this(dim, initializer, seed, Admission.ALL);
  }
}
