package io.tensorhold.server.rpc.pull;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PullRowsHeader;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.FrameWindow;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ResponseMemory;
import io.tensorhold.server.rpc.call.SendWindow;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.server.rpc.check.RowChecks;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.BiFunction;
import org.jspecify.annotations.Nullable;

/**
 * A stream of pulls, of blocks or of rows, that are answered in any order, by their ids. It reads
 * the next request while fewer than {@value #IN_FLIGHT} are in flight and the client reads the
 * responses; past that, HTTP/2's flow control stops it. A response is made when its {@link
 * FrameWindow} has space for it.
 *
 * <p>The connection's event loop calls the methods of {@link StreamObserver}. It answers a small
 * request that came alone, which saves waking two threads, while that is quick: it serves other
 * streams and connections too. Whether a shard or the disk will keep it waiting can't be seen
 * beforehand. So after a slow response other threads make the next {@value #BACKOFF}, as they do
 * wherever several requests are in flight.
 *
 * @param <Q> requests
 * @param <H> headers of the responses
 */
public final class PullStream<Q, H extends Message> implements StreamObserver<Q> {
  private static final int IN_FLIGHT = 16;

  /** Time of a response past which it counts as slow. */
  private static final long QUICK_NANOS = 3_000_000;

  /** Largest response that the event loop makes. */
  private static final long QUICK_BYTES = 1 << 20;

  /** Requests that other threads answer after a slow response. */
  static final int BACKOFF = 100;

  private final BiFunction<Q, Boolean, Pull<H>> pulls;
  private final DurationHistogram durations;
  private final Errors errors;
  private final Executor threads;
  private final FrameWindow<H> window;

  /** Checked requests that wait for space in the window. */
  private final Deque<Pull<H>> waiting = new ArrayDeque<>();

  private int inFlight;
  private int backoff;
  private boolean requested;
  private boolean halfClosed;
  private boolean ended;

  /**
   * A stream of pulls.
   *
   * @param pulls makes one of a request, given whether no other is in flight
   * @param durations of the pulls until they are answered
   */
  PullStream(
      Errors errors,
      ResponseMemory memory,
      BiFunction<Q, Boolean, Pull<H>> pulls,
      DurationHistogram durations,
      StreamObserver<Frame<H>> out) {
    this.pulls = pulls;
    this.durations = durations;
    this.errors = errors;
    this.threads = memory.threads();
    window = new FrameWindow<>(out, memory, errors, this::resume, this::end);
  }

  /** Begins a stream of pulls of blocks, each answered in one message. */
  public static StreamObserver<PullRequest> ofBlocks(
      ServiceContext server, BlockChecks checks, StreamObserver<Frame<PullHeader>> out) {
    return begin(
        server, (q, alone) -> new BlockPull(server, checks, q), DataMethods.PULL_EACH, out);
  }

  /** Begins a stream of pulls of rows. */
  public static StreamObserver<PullRowsRequest> ofRows(
      ServiceContext server, RowChecks checks, StreamObserver<Frame<PullRowsHeader>> out) {
    return begin(
        server, (q, alone) -> new RowPull(server, checks, q, alone), DataMethods.PULL_ROWS, out);
  }

  private static <Q, H extends Message> StreamObserver<Q> begin(
      ServiceContext server,
      BiFunction<Q, Boolean, Pull<H>> pulls,
      MethodDescriptor<?, ?> method,
      StreamObserver<Frame<H>> out) {
    DurationHistogram durations = server.traffic().durations(method.getFullMethodName());
    PullStream<Q, H> stream =
        new PullStream<>(server.errors(), server.responses(), pulls, durations, out);
    stream.requestNext();
    return stream;
  }

  private void end() {
    synchronized (this) {
      ended = true;
    }
    synchronized (waiting) {
      waiting.clear(); // they count no more, and the client may keep its side of the stream open
    }
  }

  private void resume() {
    answerWaiting();
    requestNext();
  }

  /** Requests the next message if the window has space for its response. */
  private void requestNext() {
    synchronized (this) {
      if (requested
          || ended
          || halfClosed
          || inFlight >= IN_FLIGHT
          || !window.hasLess(SendWindow.AHEAD_BYTES)) {
        return;
      }
      requested = true;
    }
    window.request();
  }

  @Override
  public void onNext(Q request) {
    boolean alone;
    boolean here;
    synchronized (this) {
      requested = false;
      alone = inFlight == 0;
      inFlight++;
      here = alone && backoff == 0;
      backoff -= backoff > 0 ? 1 : 0;
    }
    Pull<H> pull = pulls.apply(request, alone);
    CompletableFuture<Void> caughtUp = pull.caughtUp();
    if (!caughtUp.isDone()) {
      var _ = caughtUp.whenCompleteAsync((done, failure) -> check(pull, failure, false), threads);
    } else if (here && pull.small()) {
      long started = System.nanoTime();
      check(pull, null, true);
      if (System.nanoTime() - started > QUICK_NANOS) {
        synchronized (this) {
          backoff = BACKOFF;
        }
      }
    } else {
      threads.execute(() -> check(pull, null, false));
    }
    requestNext();
  }

  /**
   * Checks a request, and answers it as soon as that may be done.
   *
   * @param here whether this is the event loop
   */
  private void check(Pull<H> pull, @Nullable Throwable unknown, boolean here) {
    if (unknown != null) {
      refuse(pull, unknown);
      return;
    }
    CompletableFuture<Void> fresh;
    boolean quick;
    try {
      fresh = pull.fresh();
      quick = !here || pull.bytes() <= QUICK_BYTES;
    } catch (RuntimeException | Error e) {
      refuse(pull, e);
      return;
    }
    if (fresh.isDone() && !fresh.isCompletedExceptionally() && quick) {
      if (here) {
        pull.readInOneThread();
      }
      answerInTurn(pull);
    } else {
      var _ =
          fresh.whenCompleteAsync(
              (done, failure) -> {
                if (failure == null) {
                  answerInTurn(pull);
                } else {
                  refuse(pull, failure);
                }
              },
              threads);
    }
  }

  /** Answers a request if the window has space, else when it has. */
  private void answerInTurn(Pull<H> pull) {
    long bytes = pull.bytes();
    synchronized (waiting) { // the window can't call for the next before it is there
      if (!waiting.isEmpty() || !window.reserve(bytes)) {
        if (!window.ended()) {
          waiting.add(pull);
        }
        return;
      }
    }
    answer(pull, bytes);
  }

  private void answerWaiting() {
    while (true) {
      Pull<H> next;
      long bytes;
      synchronized (waiting) {
        next = waiting.peek();
        bytes = next == null ? 0 : next.bytes();
        if (next == null || !window.reserve(bytes)) {
          return;
        }
        waiting.remove();
      }
      threads.execute(() -> answer(next, bytes));
    }
  }

  private void answer(Pull<H> pull, long reserved) {
    Response<H> answer;
    try {
      answer = pull.response();
    } catch (RuntimeException | Error e) {
      answer = Response.of(pull.refusal(errors.status(e)));
    }
    send(pull, answer, reserved);
  }

  private void refuse(Pull<H> pull, Throwable failure) {
    send(pull, Response.of(pull.refusal(errors.status(failure))), 0);
  }

  private void send(Pull<H> pull, Response<H> answer, long reserved) {
    durations.recordSince(pull.begun());
    window.send(answer, reserved);
    synchronized (this) {
      inFlight--;
    }
    synchronized (waiting) { // other requests in flight may wait for anything, and for long
      if (waiting.isEmpty()) {
        window.rest();
      }
    }
    completeIfOver();
    requestNext();
  }

  private void completeIfOver() {
    synchronized (this) {
      if (!halfClosed || inFlight > 0 || ended) {
        return;
      }
      ended = true;
    }
    window.complete();
  }

  @Override
  public void onError(@Nullable Throwable gone) {
    end();
  }

  @Override
  public void onCompleted() {
    synchronized (this) {
      halfClosed = true;
    }
    completeIfOver();
  }
}
