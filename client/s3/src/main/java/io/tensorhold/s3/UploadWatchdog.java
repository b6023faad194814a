package io.tensorhold.s3;

import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Supplier;
import software.amazon.awssdk.core.exception.AbortedException;
import software.amazon.awssdk.core.exception.ApiCallTimeoutException;

/**
 * A write timeout for the upload of one object. Sockets have none, and the SDK's timeouts are for
 * whole requests, which a slow link would exceed. The request runs in a virtual thread, since
 * interrupting one closes the socket that it is blocked on.
 */
final class UploadWatchdog {
  private final Duration timeout;
  private volatile long progressNanos;

  UploadWatchdog(Duration timeout) {
    this.timeout = timeout;
  }

  /** The buffer, or a copy of it if it is confined to the calling thread. */
  static ByteBuffer shared(ByteBuffer content) {
    return MemorySegment.ofBuffer(content).isAccessibleBy(Thread.ofVirtual().unstarted(() -> {}))
        ? content
        : ByteBuffer.allocate(content.remaining()).put(content.duplicate()).flip();
  }

  /** Restarts the timeout. Any thread may call this. */
  void progress() {
    progressNanos = System.nanoTime();
  }

  /**
   * Sends a request. Its body is no longer read once this returns or throws.
   *
   * @throws ApiCallTimeoutException if it has made no progress within the timeout
   */
  <T> T run(Supplier<T> request) {
    CompletableFuture<T> result = new CompletableFuture<>();
    progress();
    Thread sender =
        Thread.startVirtualThread(
            () -> {
              var _ = result.completeAsync(request, Runnable::run);
            });
    try {
      while (!sender.join(remaining())) {
        if (remaining().isNegative()) {
          throw ApiCallTimeoutException.builder()
              .message("the store has taken no data for %d s".formatted(timeout.toSeconds()))
              .build();
        }
      }
      return result.join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof RuntimeException cause ? cause : e;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw AbortedException.create("interrupted", e);
    } finally {
      sender.interrupt();
      var _ = result.exceptionally(_ -> null).join();
    }
  }

  private Duration remaining() {
    return timeout.minusNanos(System.nanoTime() - progressNanos);
  }
}
