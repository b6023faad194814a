package io.tensorhold.server.training.sink;

/** The totals of a checkpoint. */
public record Checkpointed(long logIndex, int blocks, long bytes) {}
