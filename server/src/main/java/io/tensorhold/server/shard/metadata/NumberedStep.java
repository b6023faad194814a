package io.tensorhold.server.shard.metadata;

/**
 * An incomplete step of which a shard knows messages by their numbers alone, as release 0.2 did.
 * Nothing tells which blocks they had.
 *
 * @param parts number of the messages that it was cut into
 */
public record NumberedStep(long step, int parts) {}
