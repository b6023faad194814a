package io.tensorhold.wire.channel;

import io.netty.buffer.ByteBufHolder;
import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelOutboundHandlerAdapter;
import io.netty.channel.ChannelPromise;
import io.netty.util.internal.logging.InternalLogger;
import io.netty.util.internal.logging.InternalLoggerFactory;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Bounds the memory of small messages that a server has yet to send, whatever their method. Methods
 * reserve memory for large messages, but small ones must not wait behind those, and a client can
 * leave them unread on thousands of streams.
 *
 * <p>Past the limit, the address with the most loses its connection with the most. Thread-safe.
 */
final class UnsentLimit {
  private static final InternalLogger log = InternalLoggerFactory.getInstance(UnsentLimit.class);
  private static final long QUIET_NANOS = TimeUnit.SECONDS.toNanos(1);

  /** A larger buffer counts as this size: its method has reserved the memory. */
  private static final int SMALL_BYTES = 64 << 10;

  /** Upper bound of the heap that the transport takes for a queued buffer. */
  private static final int OBJECT_BYTES = 1 << 10;

  private final long most;
  private final AtomicLong all = new AtomicLong();
  private final Set<Connection> open = new HashSet<>();
  private long logged = System.nanoTime() - QUIET_NANOS;

  UnsentLimit(long most) {
    this.most = most;
  }

  /** Attaches to a connection that has no calls yet, by the context of its HTTP/2 handler. */
  synchronized void watch(ChannelHandlerContext http2) {
    Connection connection = new Connection(http2.channel());
    open.add(connection);
    http2.pipeline().addAfter(http2.name(), null, connection);
    http2.channel().closeFuture().addListener(_ -> forget(connection));
  }

  private synchronized void forget(Connection connection) {
    open.remove(connection);
    connection.stopCounting();
  }

  private synchronized void endLargest() {
    long bytes = all.get();
    if (bytes <= most) {
      return;
    }
    Map<Object, Long> byAddress = new HashMap<>();
    open.forEach(one -> byAddress.merge(one.address, one.bytes(), Long::sum));
    Connection largest =
        Collections.max(
            open,
            Comparator.comparingLong((Connection one) -> byAddress.getOrDefault(one.address, 0L))
                .thenComparingLong(Connection::bytes));
    forget(largest);
    ConnectionLimit.close(largest.channel);
    if (System.nanoTime() - logged >= QUIET_NANOS) {
      logged = System.nanoTime();
      log.warn(
          "a connection from {} is ended: bytes of unread small answers of all clients, most of"
              + " them of this address: value={} limit={}",
          largest.address,
          bytes,
          most);
    }
  }

  /** Counts gRPC's data frames until they are written to the socket or dropped. */
  private final class Connection extends ChannelOutboundHandlerAdapter {
    private final Channel channel;
    private final Object address;
    private long bytes;
    private boolean counted = true;

    Connection(Channel channel) {
      this.channel = channel;
      this.address = ConnectionLimit.addressOf(channel);
    }

    @Override
    public void write(ChannelHandlerContext next, Object message, ChannelPromise written) {
      if (message instanceof ByteBufHolder frame) {
        int size = OBJECT_BYTES + Math.min(SMALL_BYTES, frame.content().capacity());
        count(size);
        written.addListener(_ -> count(-size));
        if (all.get() > most) {
          endLargest();
        }
      }
      var _ = next.write(message, written);
    }

    private synchronized void count(long more) {
      if (counted) {
        bytes += more;
        all.addAndGet(more);
      }
    }

    synchronized long bytes() {
      return bytes;
    }

    synchronized void stopCounting() {
      count(-bytes);
      counted = false;
    }
  }
}
