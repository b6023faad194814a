package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.Refusal;

/**
 * Disk space for log entries that are not applied yet, shared by all shards of a server.
 *
 * <p>A push of a few bytes can change many blocks, and an entry that is logged must be applied and
 * flushed before any later one, even a deletion.
 */
public interface DiskClaims {
  /**
   * Claims the most that an entry can take.
   *
   * @throws Refusal DISK_FULL, to be retried
   */
  void claim(long bytes);

  /** Ends a claim: its entry is applied, or has failed. */
  void release(long bytes);
}
