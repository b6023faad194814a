package io.tensorhold.http;

import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelFutureListener;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.SimpleChannelInboundHandler;
import io.netty.handler.codec.http.DefaultFullHttpResponse;
import io.netty.handler.codec.http.HttpContent;
import io.netty.handler.codec.http.HttpObject;
import io.netty.handler.codec.http.HttpRequest;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.netty.handler.codec.http.HttpUtil;
import io.netty.handler.codec.http.HttpVersion;
import io.netty.handler.codec.http.LastHttpContent;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The requests of a connection. The next one is read when the one before it is answered, and a body
 * only when the answer needs it: what a client sends without being asked stays in its own memory.
 *
 * <p>Each request is answered in a thread of its own. The fields belong to the event loop.
 */
final class Requests extends SimpleChannelInboundHandler<HttpObject> {
  /** So much of a body is read at a time. */
  static final int PIECE_BYTES = 256 << 10;

  private static final Logger log = LoggerFactory.getLogger(Requests.class);

  /** For the head of a request, from the answer before it on. */
  private static final int HEAD_SECONDS = 60;

  /** For a piece of a body: some 13 KB a second. */
  private static final int PIECE_SECONDS = 20;

  /** For what is left of a body that nobody has read: closed at once, the answer could be lost. */
  private static final int REST_SECONDS = 5;

  private final HttpLimits limits;
  private final Backlog backlog;
  private final Predicate<Exchange> answer;
  private @Nullable Future<?> deadline;
  private @Nullable Body body;

  /** Whether a part of a request is waited for. */
  private boolean reading;

  /** Completes when the thread of the latest request has ended. */
  private CompletableFuture<?> idle = CompletableFuture.completedFuture(null);

  /**
   * A connection's requests.
   *
   * @param answer answers one; returns whether the connection can be used again
   */
  Requests(HttpLimits limits, Backlog backlog, Predicate<Exchange> answer) {
    this.limits = limits;
    this.backlog = backlog;
    this.answer = answer;
  }

  /**
   * The body of a request, which is read a piece at a time. While the thread of the request waits
   * for a piece, the event loop fills it.
   */
  static final class Body {
    private final ChannelHandlerContext context;
    private final HttpRequest request;
    private final Runnable more;
    private volatile boolean asked;

    /** The piece that is waited for, and what has come of it; null if none is. */
    private @Nullable CompletableFuture<ByteBuffer> wanted;

    private ByteBuffer piece = ByteBuffer.allocate(0);
    private boolean ended;

    private Body(ChannelHandlerContext context, HttpRequest request, Runnable more) {
      this.context = context;
      this.request = request;
      this.more = more;
    }

    /** Begins to read it; reads fail with {@link TooLargeException} beyond a number of bytes. */
    InputStream open(long maxBytes) {
      return new InputStream() {
        private ByteBuffer read = ByteBuffer.allocate(0);
        private long bytes;

        @Override
        public int read() throws IOException {
          byte[] one = new byte[1];
          return read(one, 0, 1) < 0 ? -1 : Byte.toUnsignedInt(one[0]);
        }

        @Override
        public int read(byte[] target, int offset, int length) throws IOException {
          if (!read.hasRemaining() && length > 0) {
            requireAllowed(HttpUtil.getContentLength(request, 0L));
            read = next(maxBytes);
            bytes += read.remaining();
            requireAllowed(bytes);
            if (!read.hasRemaining()) {
              return -1;
            }
          }
          int some = Math.min(length, read.remaining());
          read.get(target, offset, some);
          return some;
        }

        private void requireAllowed(long length) throws TooLargeException {
          if (length > maxBytes) {
            throw new TooLargeException(maxBytes);
          }
        }
      };
    }

    /** The next piece, which is empty at the end; the one before it is no longer used. */
    private ByteBuffer next(long maxBytes) throws IOException {
      boolean first = !asked;
      asked = true;
      CompletableFuture<ByteBuffer> coming = new CompletableFuture<>();
      context.executor().execute(() -> want(coming, first, maxBytes));
      try {
        return coming.get(PIECE_SECONDS, TimeUnit.SECONDS);
      } catch (InterruptedException | ExecutionException | TimeoutException e) {
        throw new IOException("the request's body has not come", e);
      }
    }

    /** Whether the client waits with it until it is asked for, and was not. */
    boolean isAwaited() {
      return !asked && HttpUtil.is100ContinueExpected(request);
    }

    private void want(CompletableFuture<ByteBuffer> coming, boolean first, long maxBytes) {
      if (first) {
        long length = Math.min(maxBytes, HttpUtil.getContentLength(request, maxBytes));
        int bytes = Math.clamp(length, 1, PIECE_BYTES);
        ReadSize.set(context.channel(), bytes);
        piece = ByteBuffer.allocate(bytes + ReadSize.MAX_BYTES);
        if (HttpUtil.is100ContinueExpected(request)) {
          var _ =
              context.writeAndFlush(
                  new DefaultFullHttpResponse(HttpVersion.HTTP_1_1, HttpResponseStatus.CONTINUE));
        }
      }
      if (ended) {
        piece = ByteBuffer.allocate(0); // the request may still wait for long
      }
      wanted = coming;
      piece.clear();
      if (!context.channel().isActive()) {
        fail("the client has gone");
      } else {
        goOn();
      }
    }

    private void add(HttpContent part) {
      ended = part instanceof LastHttpContent;
      if (part.decoderResult().isFailure()) {
        fail("the body is cut off or damaged");
        var _ = context.close();
      } else if (wanted != null) {
        piece.put(part.content().nioBuffer());
        goOn();
      }
    }

    private void goOn() {
      CompletableFuture<ByteBuffer> waiting = wanted;
      if (waiting != null && (ended || piece.remaining() <= ReadSize.MAX_BYTES)) {
        wanted = null;
        waiting.complete(piece.flip());
      } else {
        more.run();
      }
    }

    private void fail(String why) {
      if (wanted != null) {
        wanted.completeExceptionally(new IOException(why));
        wanted = null;
      }
    }
  }

  /** A body beyond its limit. */
  static final class TooLargeException extends IOException {
    private static final long serialVersionUID = 1;

    TooLargeException(long maxBytes) {
      super("bytes of a body: allowed=" + maxBytes);
    }
  }

  @Override
  public void channelActive(ChannelHandlerContext context) {
    next(context);
  }

  private void next(ChannelHandlerContext context) {
    body = null;
    ReadSize.set(context.channel(), 0);
    within(context, HEAD_SECONDS);
    read(context);
  }

  private void read(ChannelHandlerContext context) {
    reading = true;
    context.read();
  }

  /** What was read may have been a part of a head, or of the handshake of TLS. */
  @Override
  public void channelReadComplete(ChannelHandlerContext context) {
    if (reading) {
      context.read();
    }
  }

  private void within(ChannelHandlerContext context, int seconds) {
    Runnable close =
        () -> {
          var _ = context.close();
        };
    deadline = context.executor().schedule(close, seconds, TimeUnit.SECONDS);
  }

  private void inTime() {
    if (deadline != null) {
      var _ = deadline.cancel(false);
      deadline = null;
    }
  }

  @Override
  protected void channelRead0(ChannelHandlerContext context, HttpObject read) {
    reading = false;
    backlog.taken(read);
    Body present = body;
    if (read instanceof HttpRequest request) {
      inTime();
      begin(context, request);
    } else if (read instanceof HttpContent part && present != null) {
      present.add(part);
      if (deadline != null) { // answered
        skip(context, present);
      }
    }
  }

  private void begin(ChannelHandlerContext context, HttpRequest request) {
    Body its = new Body(context, request, () -> read(context));
    body = its;
    Exchange exchange;
    try {
      exchange = new Exchange(context.channel(), request, its, limits);
    } catch (IllegalArgumentException e) {
      var _ =
          context
              .writeAndFlush(
                  new DefaultFullHttpResponse(HttpVersion.HTTP_1_1, HttpResponseStatus.BAD_REQUEST))
              .addListener(ChannelFutureListener.CLOSE);
      return;
    }
    CompletableFuture<Void> ended = new CompletableFuture<>();
    idle = ended;
    Thread.ofVirtual()
        .name("http")
        .start(
            () -> {
              try {
                boolean again = answer.test(exchange);
                ChannelFuture taken = exchange.taken();
                context.executor().execute(() -> awaitTaken(context, its, taken, again));
              } catch (RuntimeException | Error e) { // nothing else would ever close it
                exceptionCaught(context, e);
              } finally {
                ended.complete(null);
              }
            });
  }

  /** Runs a task as soon as no request is being answered. */
  void whenIdle(Runnable task) {
    var _ = idle.thenRun(task);
  }

  /** From here on, the connection keeps only the request's head and the answer's bytes. */
  private void awaitTaken(
      ChannelHandlerContext context, Body its, ChannelFuture taken, boolean again) {
    its.wanted = null;
    its.piece = ByteBuffer.allocate(0);
    var _ = taken.addListener(done -> answered(context, its, again && done.isSuccess()));
  }

  private void answered(ChannelHandlerContext context, Body its, boolean again) {
    if (!again) {
      var _ = context.close();
      return;
    }
    within(context, REST_SECONDS);
    skip(context, its);
  }

  /** Reads on to the end of a body that is not needed. */
  private void skip(ChannelHandlerContext context, Body its) {
    if (its.ended) {
      inTime();
      next(context);
    } else {
      read(context);
    }
  }

  @Override
  public void channelInactive(ChannelHandlerContext context) {
    inTime();
    Body present = body;
    if (present != null) {
      present.fail("the client has gone");
    }
  }

  @Override
  public void exceptionCaught(ChannelHandlerContext context, Throwable cause) {
    // Anybody can fail a handshake, at any rate. Netty wraps that in a DecoderException.
    if (cause instanceof IOException || cause.getCause() instanceof SSLException) {
      log.debug("HTTP connection from {} ends", context.channel().remoteAddress(), cause);
    } else {
      log.warn("HTTP from {}: {}", context.channel().remoteAddress(), cause.toString());
    }
    var _ = context.close();
  }
}
