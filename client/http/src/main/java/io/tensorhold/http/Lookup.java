package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.internal.AnswerGate;
import java.io.IOException;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;

/**
 * One request's share of the budget for large answers of the cluster, such as descriptions of
 * models and lists of versions. As objects they take up to twenty times their bytes, so the number
 * of requests alone does not bound the heap.
 *
 * <p>Every answer is counted before it is parsed. Beyond {@link #FREE_BYTES} in all, the lookup
 * needs a share. If there is none, the answer is dropped and the lookup fails; it then waits for a
 * share and starts again. So it waits without a lock, a turn, a share or an answer: there is no
 * deadlock, and small requests pass. Each new start has at least twice the share, and {@link
 * #FULL_BYTES} admit everything, so there are at most three.
 *
 * <p>A lookup that may have changed something can't start again, and waits where it is. Make
 * changes last, so that this stays rare. Thread-safe.
 */
final class Lookup extends AnswerGate {
  /** Answers up to this sum need no share: the description of some 2,000 tensors. */
  static final int FREE_BYTES = 128 << 10;

  /** The largest share. */
  static final int FULL_BYTES = 1 << 20;

  private static final int HEAP_PER_BYTE = 20;

  /** Longer than for other turns: large lookups of one address may run one after the other. */
  private static final int PATIENCE_SECONDS = 300;

  /** Methods that change nothing. */
  private static final Pattern READS = Pattern.compile("(Get|List|Describe|Measure).*|WhoAmI");

  /** What a request does with the answers of the cluster. */
  interface Work {
    void run() throws IOException;
  }

  private final Shares budget;
  private final Object holder;
  private final BooleanSupplier wanted;
  private long counted;
  private long held;
  private boolean refused;
  private boolean repeatable = true;
  private boolean ended;

  /**
   * A lookup of an address or identity.
   *
   * @param wanted whether its client still waits for the answer
   */
  Lookup(Shares budget, Object holder, BooleanSupplier wanted) {
    this.wanted = wanted;
    this.budget = budget;
    this.holder = holder;
  }

  /** Counts a description that came from a cache against this thread's lookup, if it has one. */
  static void count(ModelHandle cached) {
    count(cached.model().getSerializedSize());
  }

  /** Counts bytes of the heap as an answer whose objects would take as much. */
  static void countHeap(long bytes) {
    count((int) Math.min(FULL_BYTES, bytes / HEAP_PER_BYTE));
  }

  /** Counts bytes that become objects as an answer does, such as a file's header. */
  static void count(int bytes) {
    if (PRESENT.isBound() && !PRESENT.get().admitsAnswer(bytes)) {
      throw busy();
    }
  }

  /** Ends this thread's lookup if its client has gone: others may be waiting for its share. */
  static void requireWanted() {
    if (PRESENT.isBound() && PRESENT.get() instanceof Lookup own && !own.wanted.getAsBoolean()) {
      throw new TensorholdException("UNAVAILABLE", "the client has closed the connection");
    }
  }

  /** Whether a method changes nothing, by its name without the service. */
  static boolean onlyReads(String method) {
    return READS.matcher(method).matches();
  }

  /** Runs the work; false if it must run again after {@link #awaitShare}. */
  boolean attempt(Work work) throws IOException {
    try {
      return ScopedValue.where(PRESENT, this)
          .call(
              () -> {
                work.run();
                return true;
              });
    } catch (RuntimeException e) {
      synchronized (this) {
        if (!refused) {
          throw e;
        }
        if (!repeatable) {
          throw busy();
        }
        return false;
      }
    }
  }

  /** Gives back the share, and waits for a larger one. */
  synchronized void awaitShare() {
    long share = Math.min(FULL_BYTES, 2 * counted);
    release();
    if (!budget.await(holder, share, PATIENCE_SECONDS)) {
      throw busy();
    }
    held = share;
    counted = 0;
    refused = false;
  }

  /** Marks that the work has done something that can't be done twice. */
  synchronized void unrepeatable() {
    repeatable = false;
  }

  @Override
  public synchronized boolean admitsCall(String method) {
    if (!refused && !onlyReads(method)) {
      unrepeatable();
    }
    return !refused;
  }

  @Override
  public synchronized boolean admitsAnswer(int bytes) {
    counted += bytes;
    long more = Math.min(FULL_BYTES, counted) - held;
    if (!ended && !refused && counted > FREE_BYTES && more > 0) {
      refused = !budget.await(holder, more, repeatable ? 0 : PATIENCE_SECONDS);
      held += refused ? 0 : more;
    }
    return !refused;
  }

  /** Fails if an answer was dropped: the work may have caught that, and gone on without it. */
  synchronized void requireComplete() {
    if (refused) {
      throw busy();
    }
  }

  /** Gives back the share, and counts nothing from now on. */
  synchronized void end() {
    release();
    ended = true;
  }

  private void release() {
    if (held > 0) {
      budget.free(holder, held);
      held = 0;
    }
  }

  private static TensorholdException busy() {
    return new TensorholdException(
        "UNAVAILABLE",
        "too many requests for large models or lists are in progress: try again later, or raise"
            + " TENSORHOLD_HEAP of the server");
  }
}
