package io.tensorhold.server.raft.ratis;

/**
 * A leader's search for the last entry that a follower has in common with it. Thread-safe.
 *
 * <p>Ratis goes back by one entry for each refusal, and forward again for each late one. After ten
 * it pauses each time, here for a tenth of an election timeout, so a former leader would wait that
 * long for each of its uncommitted entries. This search takes strides that double. To go back too
 * far is harmless: a follower takes entries that it has, or says where its committed ones end.
 */
final class MatchSearch {
  private long matchAtStart = Long.MIN_VALUE;
  private long probe;
  private long stride;

  /**
   * The index to send next after a refusal.
   *
   * @param sent first index of the refused request; negative for a heartbeat, or one that was given
   *     up
   * @param proposed where the refusal says to go on
   * @param match the last index that the follower has acknowledged
   * @param logStart first index of the leader's log
   */
  synchronized long next(long sent, long proposed, long match, long logStart) {
    if (match != matchAtStart || (sent >= 0 && proposed > sent)) {
      matchAtStart = match;
      probe = proposed;
      stride = 1;
    } else if (proposed == probe - 1) {
      // No stride passes the start of the log: only the follower can tell that it needs a copy.
      probe = Math.min(proposed, Math.max(probe - stride, Math.max(match, logStart) + 1));
      stride = Math.min(2 * stride, Integer.MAX_VALUE);
    } else {
      probe = Math.min(probe, proposed);
    }
    return probe;
  }
}
