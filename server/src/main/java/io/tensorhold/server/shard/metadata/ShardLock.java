package io.tensorhold.server.shard.metadata;

/**
 * The monitor of a shard's replica. The parts of the replica synchronize on it in their public
 * methods; all others run under it.
 */
public interface ShardLock {
  /**
   * Throws if the state can't be used: the replica was closed, or applying an entry has failed half
   * way. Such a state is neither read nor flushed; the replica is opened again from disk, and
   * replays its log from there.
   *
   * @throws io.tensorhold.server.base.Refusal UNAVAILABLE
   */
  void requireOpen();
}
