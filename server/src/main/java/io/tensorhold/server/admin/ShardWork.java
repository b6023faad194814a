package io.tensorhold.server.admin;

import io.tensorhold.server.raft.ShardLog;
import java.util.function.LongConsumer;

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

  /**
   * Does it on a shard that this server leads.
   *
   * @param space called before each entry with the bytes that it may add; throws if they don't fit
   */
  void work(ShardLog shard, LongConsumer space);
}
