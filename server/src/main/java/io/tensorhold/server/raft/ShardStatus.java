package io.tensorhold.server.raft;

import java.util.List;

/**
 * The status of a shard on a server that holds it.
 *
 * @param members ids of its voters; empty while they are being changed
 * @param done names of the tasks for all shards that are done on this one
 * @param bytes that the replica takes on disk, with its log
 * @param joining whether its own log does not name it as a voter yet, so that it may lack data
 * @param changing the voters before and after a change that is under way, also while new ones are
 *     still copied to; it needs a majority of each
 */
public record ShardStatus(
    int shard,
    boolean leads,
    List<String> members,
    List<String> done,
    long bytes,
    boolean joining,
    List<List<String>> changing) {}
