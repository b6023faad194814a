package io.tensorhold.http;

import io.tensorhold.client.internal.AnswerGate;
import java.io.IOException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * Bounds the heap of commits: those that read or build large descriptions, lists of versions or
 * headers run one at a time. It counts what a {@link Lookup} counts, but takes no share of that
 * budget, since a commit can write for longer than a lookup may wait.
 *
 * <p>A commit takes the turn when it turns out to be large. If the turn is taken, the commit fails,
 * waits without a lock or an answer, and starts again. From its first change on nothing is refused:
 * later answers repeat what it has read or built before. Thread-safe.
 */
final class CommitGate extends AnswerGate {
  /**
   * Limit of all answers of a small commit; that of each is {@link Lookup#FREE_BYTES}. A commit
   * lists the versions several times, and keeps few of these lists.
   */
  static final int SUM_BYTES = 4 * Lookup.FREE_BYTES;

  /** One attempt at a commit. */
  interface Attempt<T> {
    T run() throws IOException;
  }

  /** A condition that throws unless it holds. */
  interface Check {
    void run() throws IOException;
  }

  private final Semaphore turn;
  private long counted;
  private boolean held;
  private boolean refused;
  private boolean changing;

  private CommitGate(Semaphore turn) {
    this.turn = turn;
  }

  /**
   * Runs an attempt, at most twice. It must only read before its first change of the cluster.
   *
   * @param turn the one permit that all large commits share
   * @param awaited throws if the commit is to wait no longer
   */
  static <T> T run(Semaphore turn, Check awaited, Attempt<T> attempt)
      throws IOException, InterruptedException {
    CommitGate gate = new CommitGate(turn);
    ScopedValue.Carrier gated = ScopedValue.where(PRESENT, gate);
    try {
      try {
        return gated.call(attempt::run);
      } catch (RuntimeException e) {
        if (!gate.isRefused()) {
          throw e;
        }
      }
      while (!turn.tryAcquire(1, TimeUnit.SECONDS)) {
        awaited.run();
      }
      gate.admitAll();
      return gated.call(attempt::run);
    } finally {
      gate.release();
    }
  }

  private synchronized boolean isRefused() {
    return refused;
  }

  private synchronized void admitAll() {
    held = true;
    refused = false;
  }

  private synchronized void release() {
    if (held) {
      turn.release();
    }
  }

  @Override
  public synchronized boolean admitsCall(String method) {
    changing |= !refused && !Lookup.onlyReads(method);
    return !refused;
  }

  @Override
  public synchronized boolean admitsAnswer(int bytes) {
    counted += bytes;
    if (!held && !refused && !changing && (bytes > Lookup.FREE_BYTES || counted > SUM_BYTES)) {
      held = !turn.hasQueuedThreads() && turn.tryAcquire();
      refused = !held;
    }
    return !refused;
  }
}
