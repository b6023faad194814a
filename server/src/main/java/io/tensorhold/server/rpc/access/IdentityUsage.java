package io.tensorhold.server.rpc.access;

import com.google.protobuf.MessageLite;
import io.grpc.MethodDescriptor.MethodType;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRowsHeader;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.CallerLimits;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.wire.frame.Frame;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * What the clients of one identity take of this server, and how much they may.
 *
 * <p>A rate allows a second's worth at once. What goes beyond it is paid afterwards: the next call
 * or message waits until the average is right again. So calls that come one after another are
 * slowed down, and only many at once, or large ones, are refused.
 */
final class IdentityUsage {
  private static final long SECOND = TimeUnit.SECONDS.toNanos(1);

  /** Longest wait of a call before it begins. */
  private static final long CALL_WAIT = SECOND;

  /** Longest wait of a stream for its next message, in which earlier ones are answered. */
  private static final long STREAM_WAIT = 5 * SECOND;

  /** Pause before the bytes in flight are looked at again. */
  private static final long LOOK = SECOND / 100;

  /** Requests or bytes beyond a number in a second. */
  private final class Rate {
    private final String name;

    /** Time until which what was taken is paid for, by the clock of {@link System#nanoTime}. */
    private final AtomicLong paidUntil = new AtomicLong(System.nanoTime());

    private volatile long perSecond;

    Rate(String name) {
      this.name = name;
    }

    /**
     * Sets the rate; 0: none. A higher one pays the debt sooner; a lower one does not add to it.
     */
    void set(long limit) {
      double left = limit == 0 ? 0 : Math.min(1, (double) perSecond / limit);
      perSecond = limit;
      if (left < 1) {
        long now = System.nanoTime();
        var _ = paidUntil.updateAndGet(until -> now + (long) (left * Math.max(until - now, 0)));
      }
    }

    void take(long count) {
      long limit = perSecond;
      if (limit > 0) {
        long now = System.nanoTime();
        long cost = (long) Math.min(1e15, 1e9 * count / limit);
        var _ =
            paidUntil.accumulateAndGet(
                cost, (until, more) -> now + Math.max(until - now, 0) + more);
      }
    }

    /** Nanoseconds until the next turn. */
    long due() {
      return perSecond == 0 ? 0 : Math.max(0, paidUntil.get() - System.nanoTime() - SECOND);
    }

    /** What was taken in the last second, and before it without being paid for. */
    long taken() {
      return (long) (Math.max(0, paidUntil.get() - System.nanoTime()) / 1e9 * perSecond);
    }

    /** The refusal of what would have to wait for longer than so; null: it need not. */
    @Nullable Refusal beyond(long wait) {
      return due() > wait ? refusal(name, taken(), perSecond) : null;
    }
  }

  /** Bytes in flight of some of the calls. */
  private final class InFlight implements CallerLimits {
    private final AtomicLong bytes = new AtomicLong();

    @Override
    public void addInFlight(long more) {
      bytes.addAndGet(more);
    }

    @Override
    public boolean mustWait(Runnable then) {
      long wait = due();
      if (wait > 0) {
        later(Math.min(wait, SECOND), then); // the rate may be raised meanwhile
      }
      return wait > 0;
    }
  }

  private final String identity;
  private final ScheduledExecutorService timer;
  private final Rate requests = new Rate("requests-per-second");
  private final Rate bytes = new Rate("bytes-per-second");
  private final InFlight answers = new InFlight();
  private final InFlight streams = new InFlight();
  private volatile long mostInFlight;
  private volatile boolean limited;

  IdentityUsage(String identity, ScheduledExecutorService timer) {
    this.identity = identity;
    this.timer = timer;
  }

  void limit(IdentityLimits limits) {
    requests.set(limits.getRequestsPerSecond());
    bytes.set(limits.getBytesPerSecond());
    mostInFlight = limits.getBytesInFlight();
    limited = requests.perSecond > 0 || bytes.perSecond > 0 || mostInFlight > 0;
  }

  /** What is taken now, of what is counted here. */
  IdentityLimits taken() {
    return IdentityLimits.newBuilder()
        .setRequestsPerSecond(requests.taken())
        .setBytesPerSecond(bytes.taken())
        .setBytesInFlight(inFlight())
        .build();
  }

  /** Whether there is anything to wait for. */
  boolean limited() {
    return limited;
  }

  /** Clients repeat what ended with this. */
  private Refusal refusal(String name, long value, long limit) {
    return Refusal.limit(
            name,
            value,
            limit,
            "%s of %s on this server: value=%%d limit=%%d; try again in a moment, with less at once"
                .formatted(name, identity.replace("%", "%%")))
        .with("retry", true);
  }

  private @Nullable Refusal beyond(long wait) {
    Refusal why = requests.beyond(wait);
    return why == null ? bytes.beyond(wait) : why;
  }

  /** What a call counts its bytes in flight by. */
  CallerLimits of(MethodType type) {
    return type == MethodType.SERVER_STREAMING ? answers : streams;
  }

  /**
   * Counts a call that begins. Pushes in flight refuse none: they may wait for what other ranks
   * push after it.
   *
   * @throws Refusal LIMIT if it would have to wait for too long
   */
  void begin(MethodType type) {
    Refusal why = beyond(CALL_WAIT);
    long unread = answers.bytes.get();
    if (why == null
        && type == MethodType.SERVER_STREAMING
        && mostInFlight > 0
        && unread >= mostInFlight) {
      why = refusal("bytes-in-flight", unread, mostInFlight);
    }
    if (why != null) {
      throw why;
    }
    if (type.clientSendsOneMessage()) {
      requests.take(1);
    }
  }

  void received(Object request, MethodType type) {
    bytes.take(sizeOf(request));
    if (!type.clientSendsOneMessage()) {
      requests.take(1);
    }
  }

  void sent(Object response) {
    bytes.take(sizeOf(response));
  }

  /** Bytes of a message with its payload, which may be in shared memory. */
  private static long sizeOf(Object message) {
    if (!(message instanceof Frame<?> frame)) {
      return ((MessageLite) message).getSerializedSize();
    }
    int shared =
        switch (frame.header()) {
          case PushHeader push -> push.getRoom().getBytes();
          case PushRowsHeader push -> push.getRoom().getBytes();
          case PushPullHeader updated -> updated.getInRoom();
          case PullHeader pull -> pull.getInRoom();
          case PullRowsHeader pull -> pull.getInRoom();
          default -> 0;
        };
    return frame.payloadBytes()
        + frame.header().getSerializedSize()
        + Integer.toUnsignedLong(shared);
  }

  private long inFlight() {
    return answers.bytes.get() + streams.bytes.get();
  }

  /** Nanoseconds until the rates allow more. */
  private long due() {
    return Math.max(requests.due(), bytes.due());
  }

  /**
   * Runs what asks for a call's next message when that is due.
   *
   * @param refused ends the call if it would have to wait for too long
   */
  void whenDue(Call call, Runnable next, Consumer<Refusal> refused) {
    long wait = due();
    if (wait == 0) {
      whenFree(call, next);
      return;
    }
    later(
        Math.min(wait, STREAM_WAIT),
        () -> {
          Refusal why = wait > STREAM_WAIT ? beyond(0) : null;
          if (why == null) {
            whenFree(call, next);
          } else {
            refused.accept(why);
          }
        });
  }

  /** A call with nothing in flight always goes on: others may wait for it, as the ranks of BSP. */
  private void whenFree(Call call, Runnable next) {
    if (mostInFlight > 0 && inFlight() >= mostInFlight && call.hasInFlight()) {
      later(LOOK, () -> whenFree(call, next));
    } else {
      next.run();
    }
  }

  private void later(long nanos, Runnable task) {
    var _ = timer.schedule(task, nanos, TimeUnit.NANOSECONDS);
  }
}
