package io.tensorhold.client;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.TransferFuture;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The steps of a worker that are under way, and whether the last one has failed. Thread-safe.
 *
 * <p>Each step passes through {@link #make}, and has failed unless it ends well.
 */
final class StepProgress {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);

  /** One attempt at a step. The monitor of its progress guards it. */
  final class Attempt {
    private final long number;
    private final CallerMemory memory;
    private final Supplier<@Nullable TransferFuture<?>> told;

    /** Its position among all attempts of the worker. */
    private final long position = ++attempts;

    /** The attempts after it, up to this position, were sent ahead of it. */
    private long lastAhead = position;

    final PushMessage.Repetition repetition;
    private @Nullable Consumer<Throwable> messages;
    private @Nullable Throwable givenUp;

    private Attempt(long number, CallerMemory memory, Supplier<@Nullable TransferFuture<?>> told) {
      this.number = number;
      this.told = told;
      this.memory = memory;
      this.repetition =
          number > sent
              ? PushMessage.Repetition.NONE
              : new PushMessage.Repetition(position, number < sent, !isAwaited(number));
      sent = Math.max(sent, number);
    }

    boolean isFirst() {
      return position == 1;
    }

    /** Has the next attempt depend on this one, unless this was cancelled, given up or replaced. */
    private void precede(Attempt next) {
      if (lastAhead == next.position - 1
          && number < next.number
          && givenUp == null
          && !memory.closed()) {
        lastAhead = next.position;
      }
    }

    /** Sets what ends its messages; it runs at once if the attempt was given up. */
    void attend(Consumer<Throwable> end) {
      Throwable why;
      synchronized (StepProgress.this) {
        messages = end;
        why = givenUp;
      }
      if (why != null) {
        end.accept(why);
      }
    }

    private void giveUp(Throwable why) {
      Consumer<Throwable> end;
      synchronized (StepProgress.this) {
        givenUp = why;
        end = messages;
      }
      if (end != null) {
        end.accept(why);
      }
    }

    /**
     * Notes that the worker takes no part in the step any more. If it may make the step again,
     * those that it has sent ahead end first: they would say that it has gone on.
     */
    void failed(Throwable why) {
      TensorholdException known = TensorholdException.of(why);
      if (!known.reason().equals("STEP_CLOSED")) {
        TensorholdException last =
            new TensorholdException(
                "CANCELLED",
                "step %d, which is before this one, has failed: send that again, or this one to go on without it (%s)"
                    .formatted(number, known.getMessage()));
        List<Attempt> ahead;
        synchronized (StepProgress.this) {
          ahead = ahead();
          if (givenUp == null && underWay.contains(this) && !memory.closed()) {
            Failure failure = new Failure(last, known.reason().equals("STEP_FAILED"));
            failure.attempts.add(this);
            failure.attempts.addAll(ahead);
            unreported.put(this, failure);
          }
        }
        ahead.reversed().forEach(other -> other.giveUp(last));
      }
      end();
    }

    /** The attempts that depend on this one and are not given up, in the order of sending. */
    private List<Attempt> ahead() {
      return underWay.stream()
          .filter(other -> other.position > position && other.position <= lastAhead)
          .filter(other -> other.givenUp == null)
          .toList();
    }

    private void end() {
      synchronized (StepProgress.this) {
        underWay.remove(this);
        lastAhead = position;
      }
    }

    /** The lowest step that the worker takes part in; 0: none. */
    long lowest() {
      synchronized (StepProgress.this) {
        return underWay.stream().mapToLong(other -> other.number).min().orElse(0);
      }
    }
  }

  /** The failure of an attempt, and those that are cancelled because of it. */
  private static final class Failure {
    /** A caller that has looked at none of so many futures is taken never to look. */
    private static final int MOST_UNSEEN = 256;

    final Throwable ofLater;
    final List<Attempt> attempts = new ArrayList<>();
    boolean flushed;

    /** Whether another rank's clock has caused it, so that no check before a step can find it. */
    private final boolean timed;

    Failure(Throwable ofLater, boolean timed) {
      this.ofLater = ofLater;
      this.timed = timed;
    }

    /** Whether a later step goes on without the failed one. A stage may have seen it in vain. */
    boolean isLeftFor(long later) {
      boolean reported = flushed || isReported();
      if (reported && timed) {
        logger.warn(
            "step {} has failed, and step {} is sent instead: other ranks make it without this one. To repeat it, wait for its future before the next step",
            attempts.getFirst().number,
            later);
      }
      return reported;
    }

    private boolean isReported() {
      if (!timed) {
        TransferFuture<?> own = attempts.getFirst().told.get();
        return own != null && own.isDone();
      }
      return attempts.size() > MOST_UNSEEN
          || attempts.stream()
              .map(one -> one.told.get())
              .anyMatch(told -> told != null && told.isDone() && told.seen());
    }
  }

  private final Set<Attempt> underWay = new LinkedHashSet<>();

  /**
   * Attempts that have failed without their caller knowing. Later steps end meanwhile: they are
   * still sent ahead, and don't mean that the worker goes on.
   */
  private final Map<Attempt, Failure> unreported = new LinkedHashMap<>();

  private long attempts;

  /** The highest step that has had an attempt. */
  private long sent;

  /** The highest step that was made, be it without this rank. */
  private long made;

  /** The highest step that has failed. */
  private long failed;

  /**
   * Does the work of a step.
   *
   * @param memory of its gradients, which the caller takes back when it cancels the step
   * @param told the caller's future; null until it has one
   */
  CompletableFuture<PushResult> make(
      long number,
      CallerMemory memory,
      Supplier<@Nullable TransferFuture<?>> told,
      Function<Attempt, CompletableFuture<PushResult>> work) {
    cancelled(number).forEach(former -> former.giveUp(PushStream.cancelled()));
    Attempt attempt;
    synchronized (this) {
      attempt = new Attempt(number, memory, told);
      unreported.keySet().removeIf(one -> one.number >= number);
      unreported.values().removeIf(failure -> failure.isLeftFor(number));
      attempt.givenUp =
          unreported.values().stream().map(one -> one.ofLater).findFirst().orElse(null);
      unreported.values().forEach(failure -> failure.attempts.add(attempt));
      underWay.forEach(earlier -> earlier.precede(attempt));
      underWay.add(attempt);
    }
    CompletableFuture<PushResult> result;
    try {
      result = work.apply(attempt);
    } catch (RuntimeException | Error e) {
      ended(attempt, e);
      synchronized (this) {
        unreported.remove(attempt);
      }
      throw e;
    }
    return result.whenComplete((done, failure) -> ended(attempt, failure));
  }

  /** Notes that the caller was told of the failures so far. */
  synchronized void reported() {
    unreported.values().forEach(failure -> failure.flushed = true);
  }

  private synchronized boolean isAwaited(long number) {
    return underWay.stream().anyMatch(other -> other.number == number && other.givenUp == null);
  }

  /** Attempts at a step that its caller has cancelled, and whose messages wait for answers. */
  private synchronized List<Attempt> cancelled(long number) {
    return underWay.stream()
        .filter(other -> other.number == number && other.memory.closed())
        .toList();
  }

  /** Whether an earlier step was cancelled, and has messages that have not ended. */
  synchronized boolean followsCancelled(long number) {
    return underWay.stream().anyMatch(other -> other.number < number && other.memory.closed());
  }

  /** Whether a step has failed, and neither it nor a later one was made. */
  synchronized boolean followsFailed() {
    return failed > made;
  }

  /**
   * Whether an earlier step is being repeated. A shard that got a later one first could not tell
   * that it has made it with this rank, and its STEP_CLOSED would withdraw it from the others.
   */
  synchronized boolean followsRepetition(long number) {
    return underWay.stream()
        .filter(other -> other.number < number && other.givenUp == null && !other.memory.closed())
        .anyMatch(other -> other.repetition.attempt() != 0);
  }

  private void ended(Attempt attempt, @Nullable Throwable failure) {
    synchronized (this) {
      if (failure == null || TensorholdException.of(failure).reason().equals("STEP_CLOSED")) {
        made = Math.max(made, attempt.number);
      } else {
        failed = Math.max(failed, attempt.number);
      }
    }
    if (failure == null) {
      attempt.end();
    } else {
      attempt.failed(failure); // its messages may not have said so yet
    }
  }

  /**
   * The lowest step under way if the worker has left out the one before it; 0: it has not. What was
   * sent ahead of the last that was made doesn't tell the servers, and they would wait for it.
   */
  synchronized long afterGap() {
    long lowest = underWay.stream().mapToLong(attempt -> attempt.number).min().orElse(0);
    return lowest > made + 1 ? lowest : 0;
  }

  /** The highest step that was made or is under way; 0: none. */
  synchronized long highest() {
    return underWay.stream().mapToLong(attempt -> attempt.number).reduce(made, Math::max);
  }

  /** Counts the steps up to one as made, however their messages end. */
  synchronized void madeWithoutAnswer(long number) {
    made = Math.max(made, number);
    underWay.removeIf(attempt -> attempt.number <= number);
  }

  /** Whether all steps have ended, and none has failed that was not made later. */
  synchronized boolean finished() {
    return underWay.isEmpty() && failed <= made;
  }
}
