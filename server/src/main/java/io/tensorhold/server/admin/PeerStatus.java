package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.raft.ReplicaSpace;
import io.tensorhold.server.raft.ShardStatus;
import java.util.List;

/**
 * A server's report of its shards.
 *
 * @param server who has answered, with the addresses that it has now
 * @param formatLevel the highest {@link io.tensorhold.server.catalog.FormatLevel} that it lets the
 *     cluster have
 * @param diskFull whether its disk is too full for writes
 * @param withoutCatalog whether it has no replica of the catalog that runs and hears from a leader
 */
public record PeerStatus(
    Server server,
    List<ShardStatus> shards,
    int formatLevel,
    boolean diskFull,
    ReplicaSpace space,
    boolean withoutCatalog) {}
