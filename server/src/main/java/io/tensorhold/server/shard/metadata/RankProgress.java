package io.tensorhold.server.shard.metadata;

/**
 * Progress of a rank on a shard.
 *
 * @param session that holds it
 * @param step last complete step
 * @param clock position for the ranks that wait for it: {@code step}, or where the rank began
 */
public record RankProgress(long session, long step, long clock) {}
