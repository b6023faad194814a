package io.tensorhold.client;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.MethodDescriptor;
import io.grpc.stub.ClientCallStreamObserver;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.client.internal.SharedSlots;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The pushes of one session to one shard by one method, in order, over one gRPC call at a time.
 *
 * <p>Messages are kept until they are acknowledged. When the call breaks, or the server answers
 * that it does not lead, all of them are sent again to the leader, in the same order and with the
 * same numbers: the shard knows which of them it has applied. A late acknowledgement of an earlier
 * call counts; a late refusal does not, since the message is on its way again. A server that is
 * short of memory asks for single messages again: these go before later ones, on the same call.
 *
 * <p>Pushes that bring values back take another method, and so another stream. The two streams of a
 * shard are {@link #pair paired}: neither sends a message before the other's earlier ones are
 * acknowledged.
 */
final class PushStream extends ReopenedStream<Frame<Message>, Object> {
  /** Detail of a refusal with which a server asks for a single message again. */
  private static final String SEND_AGAIN = "send-again";

  private static final CallOptions CALL =
      CallOptions.DEFAULT.withOnReadyThreshold(WireLimits.READY_BYTES);

  private final ClusterConnection cluster;
  private final int shard;
  private final MethodDescriptor<Frame<Message>, Object> method;
  private final LongSupplier ackedBelow;
  private final AbandonedPushes abandoned;
  private final TreeMap<Long, PushMessage> unacked = new TreeMap<>();

  /** Shared-memory slots of messages under way, by their numbers. */
  private final Map<Long, SharedSlots.Slot> slots = new HashMap<>();

  /** The highest number that was sent on this call. */
  private long sentUpTo;

  /** Numbers of messages below it that the server has asked for again. */
  private final TreeSet<Long> askedFor = new TreeSet<>();

  /** Messages that were sent on this call, and have ended without an answer. */
  private int unanswered;

  private boolean connecting;
  private boolean sending;
  private int attempt;
  private @Nullable ServerConnection leader;

  /** When the oldest message began to wait, or the last answer came. */
  private long progressAt;

  private boolean closed;
  private volatile @Nullable PushStream paired;

  /** The first message that the paired stream must not overtake. */
  private volatile long oldest = Long.MAX_VALUE;

  /**
   * A stream that connects when it gets its first message.
   *
   * @param method Push, PushPull or PushRows
   * @param ackedBelow all messages of the session with smaller numbers have ended
   * @param abandoned shared by the streams of the shard
   */
  @SuppressWarnings("unchecked") // headers and answers are those of the method
  PushStream(
      ClusterConnection cluster,
      int shard,
      MethodDescriptor<?, ?> method,
      LongSupplier ackedBelow,
      AbandonedPushes abandoned) {
    this.cluster = cluster;
    this.shard = shard;
    this.method = (MethodDescriptor<Frame<Message>, Object>) method;
    this.ackedBelow = ackedBelow;
    this.abandoned = abandoned;
  }

  /** Keeps the messages of two streams of one shard in a common order. */
  static void pair(PushStream one, PushStream other) {
    one.pairWith(other);
    other.pairWith(one);
  }

  private synchronized void pairWith(PushStream other) {
    paired = other;
    updateOldest();
  }

  private void updateOldest() {
    if (paired != null) {
      oldest =
          unacked.values().stream()
              .filter(message -> message.ordered)
              .mapToLong(PushMessage::seq)
              .findFirst()
              .orElse(Long.MAX_VALUE);
    }
  }

  /** Takes a message, which {@link #send} sends; false if the stream is closed. */
  synchronized boolean add(PushMessage message) {
    if (closed) {
      return false;
    }
    if (unacked.isEmpty()) {
      progressAt = System.nanoTime();
    }
    unacked.put(message.seq(), message);
    updateOldest();
    return true;
  }

  /** Sends what the transport takes now; one thread at a time, so that the order holds. */
  void send() {
    while (true) {
      PushMessage next;
      SharedSlots.Slot slot;
      ClientCallStreamObserver<Frame<Message>> out;
      synchronized (this) {
        if (sending || connecting || closed || unacked.isEmpty()) {
          return;
        }
        out = call;
        if (out == null || leader == null) {
          connecting = cluster.execute(this::connect);
          return;
        }
        next = next();
        if (next == null || !out.isReady() || mustWait(next.seq()) || abandoned.holdsBack(next)) {
          return;
        }
        slot = leader.slot(next.bytes, !slots.isEmpty());
        if (slot != null) {
          slots.put(next.seq(), slot);
        } else if (!askedFor.contains(next.seq())
            && SharedSlots.fits(next.bytes)
            && slotComesBack()) {
          return; // the next answer frees one, and waiting for it costs less than the socket
        }
        askedFor.remove(next.seq()); // it did not wait: the answers to all others may depend on it
        sentUpTo = Math.max(sentUpTo, next.seq());
        sending = true;
      }
      Throwable failure = send(out, next, slot);
      synchronized (this) {
        if (failure != null) {
          abandoned.abandon(next);
        }
        sending = false;
      }
      if (failure != null && remove(next.seq(), true) != null) {
        next.acknowledged.completeExceptionally(failure);
        if (paired != null) {
          cluster.later(this::sendBoth); // or the two would recurse for each cancelled message
        }
      }
    }
  }

  /** The message to be sent next on this call; null: none. */
  private synchronized @Nullable PushMessage next() {
    askedFor.retainAll(unacked.keySet());
    Map.Entry<Long, PushMessage> next = unacked.higherEntry(sentUpTo);
    return !askedFor.isEmpty()
        ? unacked.get(askedFor.getFirst())
        : next == null || isTooFarAhead(next.getValue()) ? null : next.getValue();
  }

  /**
   * Whether a message is of a BSP step that was sent ahead, and the server would not read it yet.
   * On the call it would block those that the server asks for again, and that all others wait for.
   */
  private boolean isTooFarAhead(PushMessage message) {
    return message.step.attempt() != null
        && unacked.size() > WireLimits.STREAM_PUSHES
        && message.step.step() > unacked.firstEntry().getValue().step.step()
        && unacked.headMap(message.seq()).size() >= WireLimits.STREAM_PUSHES;
  }

  /** Whether the paired stream has an earlier message that this one must not overtake. */
  private boolean mustWait(long seq) {
    PushStream other = paired;
    return other != null && other.oldest < seq;
  }

  /**
   * Whether an answer that frees a slot is expected soon. The answer to a step waits for other
   * ranks, which may wait for the messages behind it.
   */
  private boolean slotComesBack() {
    return slots.keySet().stream()
        .map(unacked::get)
        .anyMatch(holder -> holder != null && holder.ordered);
  }

  /** Hands a message to the transport; returns why it can't be sent at all, or null. */
  private @Nullable Throwable send(
      ClientCallStreamObserver<Frame<Message>> out,
      PushMessage message,
      SharedSlots.@Nullable Slot slot) {
    if (!message.memory.begin()) {
      return cancelled();
    }
    Frame<Message> frame;
    try {
      frame = message.frame(ackedBelow.getAsLong(), slot);
    } catch (RuntimeException | Error e) {
      message.memory.end();
      return e;
    }
    try (frame) {
      out.onNext(frame);
    } catch (IllegalStateException callEnded) {
      // Its observer is told, and connects again.
    }
    return null;
  }

  /** Why a push ends whose caller has taken its memory back. */
  static TensorholdException cancelled() {
    return new TensorholdException("CANCELLED", "the push was cancelled");
  }

  private void connect() {
    ServerConnection server = null;
    try {
      long deadline = cluster.deadlineNanos();
      if (attempt > 0) {
        cluster.pause(attempt - 1, deadline);
        cluster.refresh(deadline);
      }
      attempt++;
      server = cluster.leader(shard);
    } catch (RuntimeException | Error e) {
      failExpired(TensorholdException.of(e));
    }
    synchronized (this) {
      connecting = false;
      if (closed || unacked.isEmpty()) {
        return;
      }
      if (server == null) {
        connecting = cluster.execute(this::connect);
        return;
      }
      sentUpTo = 0;
      unanswered = 0;
      askedFor.clear();
      leader = server;
      progressAt = System.nanoTime();
      open(server, method, CALL, this::send);
    }
    send();
  }

  @Override
  @SuppressWarnings("unchecked") // the other answers are those of PushPull
  void answered(int from, Object answer) {
    if (answer instanceof PushResponse ack) {
      answered(from, ack, null);
      return;
    }
    try (Frame<PushPullHeader> frame = (Frame<PushPullHeader>) answer) {
      if (frame.header().getInRoom() == 0) {
        answered(from, frame.header().getAck(), frame);
      } else {
        answeredInSlot(from, frame.header());
      }
    }
  }

  /** Ends a message whose values have replaced its payload in shared memory. */
  private void answeredInSlot(int from, PushPullHeader header) {
    PushMessage message;
    SharedSlots.Slot slot;
    synchronized (this) {
      slot = from == generation ? slots.remove(header.getAck().getSeq()) : null;
      if (slot == null) {
        return; // lost with its call; the message is on its way again
      }
      attempt = 0;
      progressAt = System.nanoTime();
      message = remove(header.getAck().getSeq(), false);
    }
    try (var values =
        Frame.lying(header, slot.memory().asSlice(0, header.getInRoom()), slot::free)) {
      if (message != null) {
        message.end(header.getAck(), null, values);
      }
    }
    sendBoth();
  }

  private void answered(int from, PushResponse ack, @Nullable Frame<PushPullHeader> values) {
    TensorholdException refusal = ack.hasError() ? TensorholdException.of(ack.getError()) : null;
    if (refusal != null && refusal.details().containsKey(SEND_AGAIN)) {
      sendAgain(from, ack.getSeq());
      return;
    }
    if (refusal != null && refusal.retryable()) {
      broken(from, refusal);
      return;
    }
    PushMessage message;
    synchronized (this) {
      if (refusal != null && from != generation) {
        return;
      }
      attempt = 0;
      progressAt = System.nanoTime();
      message = remove(ack.getSeq(), from == generation);
    }
    sendBoth();
    if (message != null) {
      message.end(ack, refusal, values);
    }
  }

  /** Sends a message again whose payload the server has dropped. */
  private void sendAgain(int from, long seq) {
    synchronized (this) {
      if (from != generation) {
        return; // it is on its way again
      }
      attempt = 0;
      progressAt = System.nanoTime();
      freeSlot(seq);
      askedFor.add(seq);
    }
    send();
  }

  private synchronized void freeSlot(long seq) {
    SharedSlots.Slot slot = slots.remove(seq);
    if (slot != null) {
      slot.free();
    }
  }

  /** Removes a message that has ended; its slot is free if the server will not read it. */
  private synchronized @Nullable PushMessage remove(long seq, boolean slotIsFree) {
    if (slotIsFree) {
      freeSlot(seq);
    }
    PushMessage message = unacked.remove(seq);
    updateOldest();
    return message;
  }

  /** Sends what waited here or in the paired stream. */
  private void sendBoth() {
    send();
    PushStream other = paired;
    if (other != null) {
      other.send();
    }
  }

  /** Gives up a call; what was sent on it is sent again, unless it can never succeed. */
  @Override
  void broken(int which, TensorholdException why) {
    List<PushMessage> failed = new ArrayList<>();
    synchronized (this) {
      if (which != generation || closed) {
        return;
      }
      cancelCall(why.getMessage());
      if (!why.retryable() && !why.reason().equals("INTERNAL")) {
        failed.addAll(unacked.values());
        failed.forEach(abandoned::abandon);
        unacked.clear();
        updateOldest();
      }
    }
    failed.forEach(message -> message.acknowledged.completeExceptionally(why));
    failExpired(why);
    sendBoth();
  }

  /** Cancels the call; its slots are lost, since the server may still read them. */
  private synchronized void cancelCall(@Nullable String why) {
    slots.values().forEach(SharedSlots.Slot::lose);
    slots.clear();
    cancel(why);
  }

  /** Fails the messages whose deadline has passed; whether they were applied is not known. */
  void failExpired(TensorholdException why) {
    List<PushMessage> expired = new ArrayList<>();
    long now = System.nanoTime();
    synchronized (this) {
      unacked.values().removeIf(message -> message.expired(now) && expired.add(message));
      if (expired.isEmpty()) {
        return;
      }
      expired.forEach(abandoned::abandon);
      updateOldest();
      expired.forEach(this::leaveUnanswered);
    }
    for (PushMessage message : expired) {
      TensorholdException late =
          new TensorholdException(
              "DEADLINE_EXCEEDED",
              "push %d to shard %d was not acknowledged in time; it may have been applied: %s"
                  .formatted(message.seq(), shard, why.getMessage()));
      // On another thread: callbacks may take long, and other deadlines pass meanwhile.
      cluster.later(() -> message.acknowledged.completeExceptionally(late));
    }
    sendBoth();
  }

  /** Ends a message that its sender has given up, if it is here; it may still be applied. */
  void endGivenUp(PushMessage message) {
    synchronized (this) {
      if (!unacked.containsKey(message.seq())) {
        return;
      }
      abandoned.abandon(message);
      var _ = remove(message.seq(), false);
      leaveUnanswered(message);
    }
    message.acknowledged.completeExceptionally(message.givenUp);
    sendBoth();
  }

  /**
   * Leaves a leader that sends nothing if another one has taken its place: the connection to a
   * server that hangs or is cut off may stay open for as long as that lasts.
   */
  void leaveSilentLeader() {
    int silent;
    ServerConnection server;
    synchronized (this) {
      server = call == null || unacked.isEmpty() ? null : leader;
      long now = System.nanoTime();
      if (server == null || now - progressAt < SILENCE.toNanos()) {
        return;
      }
      silent = generation;
      progressAt = now;
    }
    cluster.later(
        () -> {
          if (cluster.cachedMap().hasOtherLeader(shard, server.address())) {
            broken(silent, replaced(server));
          }
        });
  }

  /**
   * Sends its messages again if some are of steps behind one that has failed: the server waits for
   * their worker in the failed step.
   */
  void renewSteps(long lowest) {
    int present;
    synchronized (this) {
      present = generation;
      if (unacked.values().stream().noneMatch(message -> message.namesStepBefore(lowest))) {
        return;
      }
    }
    broken(present, new TensorholdException("UNAVAILABLE", "a step before these has failed"));
  }

  /** Makes the transport release the memory of a push that its caller has cancelled. */
  void recall(CallerMemory memory) {
    synchronized (this) {
      unacked.values().stream()
          .filter(message -> message.memory == memory)
          .findFirst()
          .ifPresent(this::recall);
    }
    sendBoth(); // the others again, if that has ended the call
  }

  /** The server counts such a message for the call's window until it reads a later one. */
  private synchronized void leaveUnanswered(PushMessage message) {
    recall(message);
    if (call != null && message.seq() <= sentUpTo && ++unanswered >= WireLimits.STREAM_PUSHES / 2) {
      cancelCall("its pushes were given up");
    }
  }

  private synchronized void recall(PushMessage message) {
    if (leader != null && message.memory.inUse()) {
      if (message.seq() <= sentUpTo && call != null) {
        cancelCall("a push is cancelled");
      }
      leader.recall(message.memory);
    }
  }

  synchronized void stopSending() {
    closed = true;
  }

  /** Ends the stream, and fails what is not acknowledged. */
  void close(TensorholdException why) {
    List<PushMessage> left;
    synchronized (this) {
      closed = true;
      left = List.copyOf(unacked.values());
      unacked.clear();
      if (call != null && left.isEmpty() && !sending) {
        call.onCompleted();
        call = null;
      }
      cancelCall(why.getMessage());
      left.forEach(this::recall);
    }
    left.forEach(message -> message.acknowledged.completeExceptionally(why));
  }
}
