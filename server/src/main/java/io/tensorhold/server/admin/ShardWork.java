package io.tensorhold.server.admin;

import io.tensorhold.server.raft.ShardLog;

/** Work that follows from the catalog, for the leader of each shard. Harmless to repeat. */
interface ShardWork {
  /** Name of the work, the same on all servers. */
  String name();

  /** What it does, for people. */
  default String describe() {
    return name();
  }

  /** Whether a shard has done it. */
  boolean done(ShardLog shard);

  /** Does it on a shard that this server leads. */
  void work(ShardLog shard, Space space);

  /** The disk, for work that adds to it. */
  interface Space {
    /** See {@link FullDisk#admit}. */
    Runnable admit(long entryBytes);
  }
}
