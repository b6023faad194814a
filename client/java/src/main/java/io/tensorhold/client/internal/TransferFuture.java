package io.tensorhold.client.internal;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.jspecify.annotations.Nullable;

/**
 * The future of a push or pull, as its caller gets it. Once it has ended, nothing reads or writes
 * the caller's memory, whether an answer, a deadline or the caller's cancellation ended it.
 *
 * <p>It records whether anybody has seen how it ended, so that unseen failures can be reported
 * later. Dependent stages count as seeing it; {@code allOf} only if it was called before the
 * failure.
 */
public final class TransferFuture<T> extends CompletableFuture<T> {
  private final CallerMemory memory;
  private final Runnable recall;
  private volatile boolean seen;
  private volatile boolean takenBack;

  /**
   * A future that {@link #end} ends.
   *
   * @param recall ends the remaining uses of the memory soon
   */
  public TransferFuture(CallerMemory memory, Runnable recall) {
    this.memory = memory;
    this.recall = recall;
  }

  /** A future that ends like the work, once the memory is free. */
  public static <T> TransferFuture<T> of(
      CompletableFuture<T> work, CallerMemory memory, Runnable recall, Executor later) {
    TransferFuture<T> future = new TransferFuture<>(memory, recall);
    var _ =
        work.whenComplete((done, failure) -> memory.close(() -> future.end(done, failure), later));
    return future;
  }

  /** Ends the future; the memory must be free. */
  public void end(@Nullable T value, @Nullable Throwable failure) {
    if (failure == null) {
      super.complete(value);
    } else if (!takenBack) { // or its caller ends it, and may have caused this failure
      if (getNumberOfDependents() > 0) {
        seen = true;
      }
      super.completeExceptionally(failure);
    }
  }

  /** Whether somebody has seen how it ended. */
  public boolean seen() {
    return seen;
  }

  /**
   * Whether its caller has ended it, or is about to: the transfer may fail for that before {@link
   * #isDone}, and the caller knows.
   */
  public boolean takenBack() {
    return takenBack;
  }

  private void look() {
    if (isDone()) {
      seen = true;
    }
  }

  private void takeBack() {
    if (isDone()) {
      return;
    }
    takenBack = true;
    CompletableFuture<Void> free = new CompletableFuture<>();
    memory.close(() -> free.complete(null), Runnable::run);
    if (!free.isDone()) {
      recall.run();
      free.join();
    }
  }

  @Override
  public boolean cancel(boolean mayInterruptIfRunning) {
    takeBack();
    return super.cancel(mayInterruptIfRunning);
  }

  @Override
  public boolean complete(T value) {
    takeBack();
    return super.complete(value);
  }

  @Override
  public boolean completeExceptionally(Throwable failure) {
    takeBack();
    return super.completeExceptionally(failure);
  }

  @Override
  public T join() {
    seen = true;
    return super.join();
  }

  @Override
  public T get() throws InterruptedException, ExecutionException {
    try {
      return super.get();
    } finally {
      look();
    }
  }

  @Override
  public T get(long timeout, TimeUnit unit)
      throws InterruptedException, ExecutionException, TimeoutException {
    try {
      return super.get(timeout, unit);
    } finally {
      look();
    }
  }

  @Override
  public T getNow(T absent) {
    look();
    return super.getNow(absent);
  }

  @Override
  public Throwable exceptionNow() {
    look();
    return super.exceptionNow();
  }

  @Override
  public boolean isCompletedExceptionally() {
    look();
    return super.isCompletedExceptionally();
  }

  /** Is called for every stage that depends on this one. */
  @Override
  public <U> CompletableFuture<U> newIncompleteFuture() {
    seen = true;
    return new CompletableFuture<>();
  }

  @Override
  public CompletableFuture<T> toCompletableFuture() {
    seen = true;
    return this;
  }

  @Override
  public CompletionStage<T> minimalCompletionStage() {
    seen = true;
    return super.minimalCompletionStage();
  }
}
