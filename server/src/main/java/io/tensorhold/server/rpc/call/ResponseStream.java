package io.tensorhold.server.rpc.call;

import com.google.protobuf.Message;
import io.grpc.stub.StreamObserver;
import io.tensorhold.wire.frame.Frame;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.function.BooleanSupplier;

/**
 * A response of many messages, written as a loop: wait for space, send a message.
 *
 * <p>The loop has a virtual thread, so a client that reads nothing costs little. Whatever reads the
 * store belongs on a platform thread: a call of RocksDB would block the carrier, which pushes need.
 *
 * @param <H> headers of the messages
 */
public final class ResponseStream<H extends Message> {
  private final Semaphore changes = new Semaphore(0);
  private final FrameWindow<H> window;

  /** The response of a call that has just begun. */
  public ResponseStream(StreamObserver<Frame<H>> out, ResponseMemory memory, Errors errors) {
    window = new FrameWindow<>(out, memory, errors, changes::release, changes::release);
  }

  /** Starts the loop. The call is completed when it returns, and fails with what it throws. */
  public void start(Runnable loop) {
    Thread.startVirtualThread(
        () -> {
          try {
            loop.run();
            window.complete();
          } catch (RuntimeException | Error e) {
            window.fail(e);
          }
        });
  }

  public FrameWindow<H> window() {
    return window;
  }

  /** Has the loop check again what it waits for. Thread-safe. */
  public void wake() {
    changes.release();
  }

  /**
   * Waits for a condition of the window, or for one whose changes call {@link #wake}.
   *
   * @throws CancellationException if the call has ended
   */
  public void await(BooleanSupplier condition) {
    while (true) {
      changes.drainPermits();
      if (window.ended()) {
        throw new CancellationException("the call has ended");
      }
      if (condition.getAsBoolean()) {
        return;
      }
      changes.acquireUninterruptibly();
    }
  }

  /** The same for a future, whose failure it throws. */
  public void await(CompletableFuture<?> future) {
    var _ = future.whenComplete((_, _) -> wake());
    await(future::isDone);
    future.join();
  }
}
