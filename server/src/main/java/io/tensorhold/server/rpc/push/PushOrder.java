package io.tensorhold.server.rpc.push;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.Code;
import com.google.rpc.ErrorInfo;
import com.google.rpc.Status;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongConsumer;
import org.jspecify.annotations.Nullable;

/**
 * Keeps the pushes of a stream in order when one of them is refused and will be retried.
 *
 * <p>A client retries a push that was refused with UNAVAILABLE or NOT_LEADER. By then it has sent
 * others; if they were applied, they would overtake it. So those to the same shard are refused too,
 * until the client retries the first one or raises {@code acked_below} past it. A push that is
 * refused for good holds up none, and neither does a gradient that the server asks for again: steps
 * are put in order where ranks wait for each other.
 */
final class PushOrder {
  /** Sources with a push to be retried; a stream of an SDK has one source. */
  private static final int MAX_SOURCES = 1024;

  /** Sources whose heap is reserved at a time, and that heap. */
  private static final int BATCH_SOURCES = 32;

  private static final int BATCH_BYTES = 3 << 10;

  private final LongConsumer heap;

  /** Sources that there is heap for; the first few are a part of the call's own. */
  private int capacity = 4;

  /** Whether a refusal was not recorded: any unknown source may then have a push to be retried. */
  private boolean overflowed;

  /** The lowest sequence number that is to be retried. */
  private final Map<Source, Long> retried = new HashMap<>();

  /** The latest refusal whose response is postponed. */
  private @Nullable Postponed postponed;

  private record Postponed(Source source, CompletableFuture<?> end) {}

  /** Pushes whose order matters: those of one session to one shard. */
  private record Source(long session, int shard) {}

  /**
   * The order of a new stream.
   *
   * @param heap reserves bytes until the stream ends, or throws a {@link Refusal}
   */
  PushOrder(LongConsumer heap) {
    this.heap = heap;
  }

  /**
   * Checks that no earlier push of the session to the shard waits for its retry.
   *
   * @throws Refusal UNAVAILABLE if one does
   */
  synchronized void require(long session, int shard, long seq, long ackedBelow) {
    Source source = new Source(session, shard);
    Long first = retried.get(source);
    if (first == null && overflowed) {
      throw new Refusal(
          Reason.UNAVAILABLE, "pushes of many sessions on this stream were refused: open another");
    }
    if (first == null || seq < first) {
      return;
    }
    if (seq > first && ackedBelow <= first) {
      throw new Refusal(
              Reason.UNAVAILABLE,
              "push %d of this stream was refused and has to be retried before push %d"
                  .formatted(first, seq))
          .lastingUntil(
              postponed != null && postponed.source.equals(source) ? postponed.end : null);
    }
    retried.remove(source);
  }

  /** Records a refusal before its response is sent. */
  void refused(long session, int shard, long seq, Status error) {
    if (retryable(error)) {
      add(new Source(session, shard), seq);
    }
  }

  /** Records a retryable refusal that lasts until {@code end}, as those behind it then do. */
  synchronized void postpone(long session, int shard, long seq, CompletableFuture<?> end) {
    postponed = new Postponed(new Source(session, shard), end);
    add(postponed.source, seq);
  }

  private synchronized void add(Source source, long seq) {
    if (retried.containsKey(source) || (!overflowed && makeSpace())) {
      retried.merge(source, seq, Math::min);
    } else {
      overflowed = true;
    }
  }

  /** Reserves heap for another source if need be; false if there is no space for one. */
  private boolean makeSpace() {
    if (retried.size() == capacity && capacity < MAX_SOURCES) {
      try {
        heap.accept(BATCH_BYTES);
      } catch (Refusal full) {
        return false;
      }
      capacity = Math.min(MAX_SOURCES, capacity + BATCH_SOURCES);
    }
    return retried.size() < capacity;
  }

  private static boolean retryable(Status error) {
    for (Any detail : error.getDetailsList()) {
      if (detail.is(ErrorInfo.class)) {
        try {
          ErrorInfo info = detail.unpack(ErrorInfo.class);
          String reason = info.getReason();
          return !info.containsMetadata(ClientPush.SEND_AGAIN)
              && (reason.equals(Reason.UNAVAILABLE.name())
                  || reason.equals(Reason.NOT_LEADER.name())
                  || reason.equals(Reason.REPLICA_STALE.name()));
        } catch (InvalidProtocolBufferException e) {
          break;
        }
      }
    }
    return error.getCode() == Code.UNAVAILABLE_VALUE;
  }
}
