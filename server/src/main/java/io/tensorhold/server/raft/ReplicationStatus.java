package io.tensorhold.server.raft;

/**
 * How the replicas of a shard keep up with its leader, as the leader sees it.
 *
 * @param live replicas that respond, the leader's included
 * @param lag committed entries that the slowest of them lacks
 */
public record ReplicationStatus(int live, long lag) {}
