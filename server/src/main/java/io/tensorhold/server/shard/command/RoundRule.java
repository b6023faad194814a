package io.tensorhold.server.shard.command;

/**
 * How the blocks of a parameter of a QUORUM model merge the gradients of a round. When a round
 * closes is not part of it: the leader decides that, and logs it.
 *
 * @param dropsLate whether a late gradient is left out, instead of counting with a lower weight
 * @param byDirection whether norms and directions are averaged separately
 */
public record RoundRule(boolean dropsLate, boolean byDirection) {}
