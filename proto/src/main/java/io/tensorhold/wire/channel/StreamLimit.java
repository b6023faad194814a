package io.tensorhold.wire.channel;

import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.handler.codec.http2.Http2ConnectionAdapter;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.netty.handler.codec.http2.Http2Exception;
import io.netty.handler.codec.http2.Http2FrameListener;
import io.netty.handler.codec.http2.Http2FrameListenerDecorator;
import io.netty.handler.codec.http2.Http2Headers;
import io.netty.handler.codec.http2.Http2Stream;
import io.netty.util.AsciiString;
import io.netty.util.internal.logging.InternalLogger;
import io.netty.util.internal.logging.InternalLoggerFactory;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * Bounds the heap of a server's HTTP/2 streams, whatever has become of their calls. gRPC keeps the
 * stream of a refused call until the client has ended its side and read the answer.
 *
 * <p>Past the limit, the address with the most streams loses its connection with the most.
 */
final class StreamLimit {
  private static final InternalLogger log = InternalLoggerFactory.getInstance(StreamLimit.class);
  private static final long QUIET_NANOS = TimeUnit.SECONDS.toNanos(1);

  /** Headers that gRPC keeps with a stream or repeats in an error, beside the pseudo-headers. */
  private static final List<AsciiString> KEPT =
      Stream.of("host", "content-type", "grpc-encoding", "grpc-accept-encoding")
          .map(AsciiString::cached)
          .toList();

  /** Of all these together, so that streams take about the same heap. */
  private static final int KEPT_BYTES = 512;

  private final long most;
  private final Set<Connection> open = new HashSet<>();
  private long all;
  private long logged = System.nanoTime() - QUIET_NANOS;

  StreamLimit(long most) {
    this.most = most;
  }

  /** Attaches to a connection that has received nothing yet. */
  synchronized void watch(Http2ConnectionHandler http2, Channel channel) {
    Connection connection = new Connection(http2.decoder().frameListener(), channel);
    open.add(connection);
    channel.closeFuture().addListener(_ -> forget(connection));
    http2.decoder().frameListener(connection);
    http2
        .connection()
        .addListener(
            new Http2ConnectionAdapter() {
              @Override
              public void onStreamAdded(Http2Stream stream) {
                count(connection, 1);
              }

              @Override
              public void onStreamRemoved(Http2Stream stream) {
                count(connection, -1);
              }
            });
  }

  private synchronized void count(Connection connection, int more) {
    if (!open.contains(connection)) {
      return;
    }
    connection.streams += more;
    all += more;
    if (all > most) {
      end(largest(), "streams of all clients, most of them of this address", all, most);
    }
  }

  private Connection largest() {
    Map<Object, Integer> byAddress = new HashMap<>();
    open.forEach(one -> byAddress.merge(one.address, one.streams, Integer::sum));
    return Collections.max(
        open,
        Comparator.comparingInt((Connection one) -> byAddress.getOrDefault(one.address, 0))
            .thenComparingInt(one -> one.streams));
  }

  private synchronized void forget(Connection connection) {
    if (open.remove(connection)) {
      all -= connection.streams;
    }
  }

  private synchronized boolean isOpen(Connection connection) {
    return open.contains(connection);
  }

  private synchronized void end(Connection connection, String what, long value, long limit) {
    forget(connection);
    ConnectionLimit.close(connection.channel);
    if (System.nanoTime() - logged >= QUIET_NANOS) {
      logged = System.nanoTime();
      log.warn(
          "a connection from {} is ended: {}: value={} limit={}",
          connection.address,
          what,
          value,
          limit);
    }
  }

  private static int keptBytes(Http2Headers headers) {
    int bytes = length(headers.authority()) + length(headers.path()) + length(headers.method());
    for (AsciiString name : KEPT) {
      for (CharSequence value : headers.getAll(name)) {
        bytes += value.length();
      }
    }
    return bytes;
  }

  private static int length(@Nullable CharSequence value) {
    return value == null ? 0 : value.length();
  }

  /** Passes frames on to gRPC; no new call once the connection is being ended. */
  private final class Connection extends Http2FrameListenerDecorator {
    private final Channel channel;
    private final Object address;
    private int streams;

    Connection(Http2FrameListener grpc, Channel channel) {
      super(grpc);
      this.channel = channel;
      this.address = ConnectionLimit.addressOf(channel);
    }

    /** Netty's decoder calls this one also for frames without a priority. */
    @Override
    public void onHeadersRead(
        ChannelHandlerContext context,
        int stream,
        Http2Headers headers,
        int dependency,
        short weight,
        boolean exclusive,
        int padding,
        boolean last)
        throws Http2Exception {
      int bytes = keptBytes(headers);
      if (bytes > KEPT_BYTES) {
        end(this, "bytes of a call's authority, method and encodings", bytes, KEPT_BYTES);
      } else if (isOpen(this)) {
        super.onHeadersRead(context, stream, headers, dependency, weight, exclusive, padding, last);
      }
    }
  }
}
