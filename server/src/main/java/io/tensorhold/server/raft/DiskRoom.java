package io.tensorhold.server.raft;

import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/**
 * What a server's disks have left for its replicas. Logs and databases may share one.
 *
 * @param exhausted whether there is no space to open a log; a replica whose log has failed waits
 *     for its end. It has to end before writes are accepted again: deletions free space. May be
 *     slow
 * @param forLogs bytes that are free beyond the reserve
 * @param forDatabases the same
 */
public record DiskRoom(
    BooleanSupplier exhausted, LongSupplier forLogs, LongSupplier forDatabases) {}
