package io.tensorhold.server.rpc.guard;

import io.grpc.ServerCall;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Parses the large requests of a call on other threads than the event loop. Later events of the
 * call run after them, each as a task of its own, so that other calls get their turns.
 */
final class LargeRequests<Q> extends ServerCall.Listener<ReceivedRequest<Q>> {
  private final ServerCall.Listener<ReceivedRequest<Q>> listener;
  private final Executor threads;
  private final Predicate<@Nullable Q> waits;
  private final Consumer<Throwable> fail;

  /** Completes when the last event that was given to other threads has run. */
  private final AtomicReference<CompletableFuture<?>> last =
      new AtomicReference<>(CompletableFuture.completedFuture(null));

  /**
   * A listener in front of another.
   *
   * @param waits whether the handling of a request may have to wait, as that of a large one does
   * @param fail ends the call: the transport does not see what fails on other threads
   */
  LargeRequests(
      ServerCall.Listener<ReceivedRequest<Q>> listener,
      Executor threads,
      Predicate<@Nullable Q> waits,
      Consumer<Throwable> fail) {
    this.fail = fail;
    this.listener = listener;
    this.waits = waits;
    this.threads = threads;
  }

  private void inTurn(Runnable event) {
    if (last.get().isDone()) {
      event.run();
    } else {
      offload(event);
    }
  }

  /** Later events run also if this one fails: they release what their requests have taken. */
  private void offload(Runnable event) {
    CompletableFuture<?> done = new CompletableFuture<>();
    Runnable task =
        () -> {
          try {
            event.run();
          } catch (RuntimeException | Error e) {
            fail.accept(e);
          } finally {
            done.complete(null);
          }
        };
    var _ = last.getAndSet(done).thenRun(() -> start(task));
  }

  private void start(Runnable task) {
    try {
      threads.execute(task);
    } catch (RuntimeException | OutOfMemoryError noThread) {
      fail.accept(new Refusal(Reason.UNAVAILABLE, "there is no thread for the request: try again"));
      task.run(); // the events of a call that has ended wait for nothing
    }
  }

  @Override
  public void onMessage(ReceivedRequest<Q> request) {
    Supplier<ReceivedRequest<Q>> unread = request.unread();
    if (unread != null) {
      offload(() -> listener.onMessage(unread.get()));
    } else if (waits.test(request.message())) {
      offload(() -> listener.onMessage(request));
    } else {
      inTurn(() -> listener.onMessage(request));
    }
  }

  @Override
  public void onHalfClose() {
    inTurn(listener::onHalfClose);
  }

  @Override
  public void onCancel() {
    inTurn(listener::onCancel);
  }

  @Override
  public void onComplete() {
    inTurn(listener::onComplete);
  }

  @Override
  public void onReady() {
    inTurn(listener::onReady);
  }
}
