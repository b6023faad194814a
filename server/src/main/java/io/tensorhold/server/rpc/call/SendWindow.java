package io.tensorhold.server.rpc.call;

import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.StreamObserver;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.wire.WireLimits;
import java.time.Duration;

/**
 * Flow control for the responses of one call: they are made only as fast as the client reads them.
 * For every method that sends more than one small message; {@link FrameWindow} is for payloads.
 *
 * <p>The caller {@link #reserve reserves} the memory of a message before it makes it, then {@link
 * #send sends} it. If the window is full, the {@code onSpace} callback runs when it may try again.
 * It may run on an event loop and must only schedule work. It runs at most once for each failed
 * attempt, so a sender that stops at a failure and is resumed by the callback needs no lock.
 *
 * <p>At most {@link #AHEAD_BYTES} and a message are unsent, and {@link ResponseMemory} bounds the
 * unsent bytes of all calls together. A response of which nothing is read for too long is ended.
 *
 * <p>What the transport has copied counts as unsent until it is ready for more, which it is again
 * when less than {@link #READY_BYTES} are left.
 *
 * @param <M> messages
 */
public class SendWindow<M> {
  /** Unsent bytes past which no further message is made. */
  public static final long AHEAD_BYTES = WireLimits.READY_BYTES;

  /** Bytes that need no claim: small responses never wait for the memory of large ones. */
  public static final int READY_BYTES = 64 << 10;

  private final ServerCallStreamObserver<M> out;
  private final ResponseMemory memory;
  private final Errors errors;
  private final Runnable onSpace;
  private final Runnable onEnd;
  private final Call call = Call.current();

  /** Locked while a message is handed to the transport, which may copy it. */
  private final Object sending = new Object();

  /** Bytes that were reserved or sent, and that the transport has not released. */
  private long unsent;

  /** The part of them that the transport has copied. */
  private long copied;

  private long claimed;

  /** Whether others have waited for memory beside its claim, which then admits no more. */
  private boolean turnOver;

  /** Whether a claim is in the memory's queue. */
  private boolean queued;

  /** Whether {@code onSpace} is to run. */
  private boolean wanted;

  /** Whether there is nothing to send for now. */
  private boolean idle = true;

  private boolean completing;
  private boolean ended;
  private boolean closed;
  private long movedAt;

  /**
   * The window of a call that has just begun.
   *
   * @param onSpace runs when {@link #reserve} or {@link #hasLess} may succeed after it has failed
   * @param onEnd runs when the call has ended before it was completed: nothing can be sent any more
   */
  @SuppressWarnings("this-escape") // callbacks run after the constructor
  public SendWindow(
      StreamObserver<M> out,
      ResponseMemory memory,
      Errors errors,
      Runnable onSpace,
      Runnable onEnd) {
    this.out = (ServerCallStreamObserver<M>) out;
    this.memory = memory;
    this.errors = errors;
    this.onSpace = onSpace;
    this.onEnd = onEnd;
    this.movedAt = memory.now();
    this.out.disableAutoRequest();
    this.out.setOnReadyThreshold(READY_BYTES);
    this.out.setOnReadyHandler(this::moved);
    this.out.setOnCancelHandler(this::close);
    this.out.setOnCloseHandler(this::close);
    memory.add(this);
  }

  ResponseMemory.Share share() {
    return call.connection().answers;
  }

  /** Counts bytes for the caller's limit: unacknowledged pushes, unread answers. */
  public void addInFlight(long more) {
    call.addInFlight(more);
  }

  /** Whether nothing can be sent any more: work for the client can stop. */
  public synchronized boolean ended() {
    return ended;
  }

  /** Requests the next message of the client, if the call has not ended. */
  public void request() {
    if (!ended()) {
      out.request(1);
    }
  }

  /** Whether fewer bytes than these are unsent; false: {@code onSpace} runs later. */
  public synchronized boolean hasLess(long bytes) {
    forgetCopied();
    wanted |= unsent >= bytes;
    return unsent < bytes && !ended;
  }

  /**
   * Reserves memory for a message; false: {@code onSpace} runs when it may succeed.
   *
   * @param bytes about as many as the message will have
   */
  public synchronized boolean reserve(long bytes) {
    boolean space = hasSpace(bytes);
    if (space) {
      add(bytes);
    }
    return space;
  }

  /** The same for a caller that makes one message at a time: nobody else can take the space. */
  public synchronized boolean hasSpace(long bytes) {
    if (ended) {
      return false;
    }
    idle = false;
    forgetCopied();
    boolean throttled = call.mustWait(this::wake);
    if (throttled && memory.contested()) {
      freeClaim(); // or other callers would wait for this one's rate
    }
    if (throttled || !fits(bytes)) {
      wanted = true;
      return false;
    }
    return true;
  }

  private void add(long bytes) {
    if (unsent == 0) {
      movedAt = memory.now();
    }
    unsent += bytes;
  }

  private boolean fits(long bytes) {
    long after = unsent + bytes;
    if (after <= Math.max(turnOver ? 0 : claimed, READY_BYTES)) {
      return true;
    }
    if (queued || unsent >= AHEAD_BYTES) {
      return false;
    }
    boolean granted;
    if (unsent > 0) { // something will be released, and call for the next message
      granted = !turnOver && memory.claimAhead(this, after - claimed);
    } else {
      granted = memory.claim(this, after, claimed, turnOver);
      turnOver = false;
      claimed = 0;
      queued = !granted;
    }
    claimed += granted ? after - claimed : 0;
    return granted;
  }

  /** A queued claim was granted. */
  void granted(long bytes) {
    synchronized (this) {
      queued = false;
      if (closed) {
        memory.free(this, bytes);
        return;
      }
      claimed += bytes;
    }
    wake();
  }

  /**
   * Sends a message that the transport copies.
   *
   * @param reserved for it; 0: it is small, or {@link #hasSpace} was true
   */
  public void send(M message, long bytes, long reserved) {
    begin(bytes, reserved);
    handOver(message);
    copied(bytes);
  }

  /** Counts a message that is about to be sent. */
  synchronized void begin(long bytes, long reserved) {
    forgetCopied();
    add(bytes - reserved);
  }

  /** Gives a message to the transport, unless the call has ended. */
  void handOver(M message) {
    synchronized (sending) {
      if (!ended()) {
        out.onNext(message);
      }
    }
  }

  /** The transport has copied a message of so many bytes, which may be fewer than reserved. */
  void copied(long bytes) {
    boolean next;
    synchronized (this) {
      copied += bytes;
      next = wanted;
    }
    if (next) { // a transport that stays ready never reports that it is
      wake();
    }
  }

  /** The transport has released so many bytes, or they are not sent after all. */
  public void released(long bytes) {
    synchronized (this) {
      unsent -= bytes;
      movedAt = memory.now();
    }
    wake();
  }

  /** The transport is ready for more. */
  private void moved() {
    synchronized (this) {
      movedAt = memory.now();
    }
    wake();
  }

  private void forgetCopied() {
    if (copied > 0 && out.isReady()) {
      unsent -= copied;
      copied = 0;
    }
  }

  private void wake() {
    boolean complete;
    boolean next;
    boolean over;
    synchronized (this) {
      forgetCopied();
      complete = completing && unsent == 0 && !ended;
      ended |= complete;
      over = ended && unsent == 0;
      next = wanted && !ended;
      wanted = false;
      if (idle) {
        freeClaim();
      }
    }
    if (complete) {
      synchronized (sending) {
        out.onCompleted();
      }
    }
    if (over) {
      memory.remove(this);
    } else if (next) {
      onSpace.run();
    }
  }

  /** There is nothing to send for now: the claim is given back. */
  public synchronized void rest() {
    idle = true;
    forgetCopied();
    freeClaim();
  }

  /** Has the next message wait behind other connections. */
  synchronized void endTurn() {
    turnOver = claimed > 0;
  }

  private void freeClaim() {
    if (claimed > 0 && (unsent <= READY_BYTES || closed)) {
      memory.free(this, claimed);
      turnOver = false;
      claimed = 0;
    }
  }

  /** Ends the call once the client has taken all messages, so that until then it can be ended. */
  public void complete() {
    synchronized (this) {
      completing = true;
      idle = true;
    }
    wake();
  }

  /** Ends the call with an error, behind the messages that were sent. */
  public void fail(Throwable failure) {
    synchronized (this) {
      if (ended) {
        return;
      }
      ended = true;
      idle = true;
    }
    synchronized (sending) {
      out.onError(errors.exception(failure));
    }
    onEnd.run();
    wake();
  }

  /** The transport has closed the call, and holds nothing of it. */
  private void close() {
    boolean first;
    synchronized (this) {
      first = !ended;
      ended = true;
      closed = true;
      freeClaim();
    }
    memory.remove(this);
    if (first) {
      onEnd.run();
    }
  }

  /**
   * Ends the call if its client has read nothing for so long.
   *
   * @param atOnce whether others wait for its memory: then what was sent is dropped too
   */
  void endIfUnread(Duration limit, boolean atOnce) {
    boolean first;
    synchronized (this) {
      forgetCopied();
      if (unsent == 0 || memory.now() - movedAt < limit.toNanos()) {
        return;
      }
      first = !ended;
      movedAt = memory.now();
    }
    Refusal why = unread(limit);
    if (first) {
      fail(why);
    }
    if (!first || atOnce) {
      call.reset(why.text());
      close();
    }
  }

  private static Refusal unread(Duration limit) {
    return new Refusal(
            Reason.UNAVAILABLE,
            "nothing of this answer was read for %d s: ask again, and read it as it comes"
                .formatted(limit.toSeconds()))
        .with("limit-name", "unread-seconds")
        .with("limit", limit.toSeconds());
  }
}
