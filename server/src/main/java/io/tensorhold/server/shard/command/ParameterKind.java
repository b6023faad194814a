package io.tensorhold.server.shard.command;

/** What a parameter is: a dense tensor, or a table with its {@link TableSettings}. */
public sealed interface ParameterKind permits ParameterKind.Tensor, TableSettings {
  /** A dense tensor, which has no settings beyond those of every parameter. */
  enum Tensor implements ParameterKind {
    DENSE
  }
}
