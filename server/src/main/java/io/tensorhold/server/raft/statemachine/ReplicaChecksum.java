package io.tensorhold.server.raft.statemachine;

/**
 * The checksum of a replica's state at a log index: equal on replicas whose state is equal.
 *
 * @param value 0 if rows have changed during the flush: each replica has other ones of those
 */
public record ReplicaChecksum(long index, long value) {}
