package io.tensorhold.server.rpc.call;

import com.google.protobuf.Message;
import io.grpc.InternalMetadata;
import io.grpc.Metadata;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.wire.ParsedSize;
import io.tensorhold.wire.frame.Frame;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * One call's share of {@link OpenCalls}. A client can cancel a call at any time, but queued tasks
 * and asynchronous work still refer to it and its requests. So it counts from before it first waits
 * for a thread until its stream is closed and no such work is pending. Thread-safe.
 */
public final class CallHeap {
  /** Bounds the wait for a result: a method may abandon that of a cancelled call. */
  private static final int RESULT_SECONDS = 60;

  /** Overhead of a header's name or value. */
  private static final int ARRAY_BYTES = 32;

  /** Estimated heap of a parked virtual thread. */
  private static final int STACK_BYTES = 6 << 10;

  /** Smaller requests and headers take nothing of the heap for large ones. */
  public static final int SMALL_BYTES = 16 << 10;

  private final @Nullable OpenCalls open;
  private final Supplier<String> client;

  /** As how many calls it is counted. */
  private int counted;

  /** The part of {@link #counted} that ends with the stream. */
  private int ofMethod;

  /** Number of {@link #hold holds}. */
  private int pending;

  private boolean closed;
  private @Nullable Refusal refusal;
  private @Nullable Runnable whenIdle;

  /** With null for {@code open}, nothing is counted. */
  CallHeap(@Nullable OpenCalls open, Supplier<String> client) {
    this.open = open;
    this.client = client;
  }

  /**
   * Counts a new call with its metadata, and returns the executor of its events. One past the limit
   * is not queued: it begins at once, and {@link #begin} refuses it.
   */
  public synchronized Executor admit(Metadata headers, Executor threads) {
    long bytes = 1;
    for (byte[] text : InternalMetadata.serialize(headers)) {
      bytes += ARRAY_BYTES + text.length;
    }
    try {
      if (closed) {
        throw new Refusal(Reason.UNAVAILABLE, "the call was cancelled");
      }
      keep(bytes);
    } catch (Refusal why) {
      refusal = why;
      return Runnable::run;
    }
    hold();
    AtomicBoolean first = new AtomicBoolean(true); // the task that begins the call
    return task -> threads.execute(first.getAndSet(false) ? () -> runFirst(task) : task);
  }

  /**
   * Counts the call as one, without its metadata.
   *
   * @throws Refusal if its client has too many
   */
  public synchronized void begin() {
    if (refusal != null) {
      throw refusal;
    }
    if (counted == 0) {
      count(1);
    } else {
      uncount(counted - 1);
    }
  }

  /** The same for the heap of a request, until {@link #release} or the end of the call's work. */
  public synchronized void keep(long bytes) {
    count(OpenCalls.worth(bytes));
  }

  /** Heap of a push that waits: its thread, and a small header, which is otherwise not measured. */
  public static long ofWaiting(Frame<?> push) {
    Message header = push.header();
    return header.getSerializedSize() >= SMALL_BYTES
        ? STACK_BYTES
        : STACK_BYTES
            + ParsedSize.withContainers(header.getDescriptorForType()).of(header.toByteArray());
  }

  /** A request that was kept is answered. */
  public synchronized void release(long bytes) {
    uncount(Math.min(counted, OpenCalls.worth(bytes)));
  }

  /** Counts heap that a method drops when its stream is closed. */
  synchronized void keepWhileOpen(long bytes) {
    if (!closed) {
      keep(bytes);
      ofMethod += OpenCalls.worth(bytes);
    }
  }

  private void runFirst(Runnable task) {
    try {
      task.run();
    } finally {
      done();
    }
  }

  /** Keeps the call counted until a result is there. */
  public void holdUntil(CompletableFuture<?> result) {
    if (open != null && !result.isDone()) {
      hold();
      var _ =
          result.copy().orTimeout(RESULT_SECONDS, TimeUnit.SECONDS).whenComplete((_, _) -> done());
    }
  }

  /** Runs a short action as soon as no work is pending. Once for a call. */
  public synchronized void whenIdle(Runnable action) {
    whenIdle = action;
    settle();
  }

  synchronized void streamClosed() {
    closed = true;
    uncount(ofMethod);
    ofMethod = 0;
    settle();
  }

  /** Keeps the call counted until {@link #done}. */
  public synchronized void hold() {
    pending++;
  }

  /** Ends one hold. */
  public synchronized void done() {
    pending--;
    settle();
  }

  private void settle() {
    if (pending == 0 && whenIdle != null) {
      whenIdle.run();
      whenIdle = null;
    }
    if (isOver()) {
      uncount(counted);
    }
  }

  private boolean isOver() {
    return closed && pending == 0;
  }

  private void count(int calls) {
    if (open != null && !isOver() && calls > 0) {
      open.begin(client.get(), calls);
      counted += calls;
    }
  }

  private void uncount(int calls) {
    if (open != null && calls > 0) {
      open.end(client.get(), calls);
      counted -= calls;
    }
  }
}
