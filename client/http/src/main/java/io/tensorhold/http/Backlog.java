package io.tensorhold.http;

import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelInboundHandlerAdapter;
import io.netty.handler.codec.http.DefaultHttpContent;
import io.netty.handler.codec.http.DefaultHttpHeaders;
import io.netty.handler.codec.http.HttpContent;
import io.netty.handler.codec.http.HttpDecoderConfig;
import io.netty.handler.codec.http.HttpHeaders;
import io.netty.handler.codec.http.HttpHeadersFactory;
import io.netty.handler.codec.http.HttpRequest;
import io.netty.handler.codec.http.HttpServerCodec;
import io.netty.handler.codec.http.LastHttpContent;
import io.netty.handler.codec.http.TooLongHttpHeaderException;
import io.netty.util.ReferenceCountUtil;
import org.jspecify.annotations.Nullable;

/**
 * Bounds the objects that a connection has decoded, and {@link Requests} has not taken yet. Limits
 * in bytes don't: five bytes of a header, a chunk or a pipelined request become a hundred of the
 * heap, before any token is looked at. So a head has a limited number of headers, small chunks are
 * joined, and a connection with too many waiting requests is closed. Belongs to the event loop.
 */
final class Backlog extends ChannelInboundHandlerAdapter {
  /** Of the first line of a request, and of its headers. */
  private static final int HEAD_BYTES = 16 << 10;

  private static final int MAX_HEADERS = 100;

  /** Headers and parts of bodies that wait; a head counts as four. */
  private static final int MAX_WAITING = 256;

  /** Smaller parts of a body are joined, so that one read is far below {@link #MAX_WAITING}. */
  private static final int SMALL_BYTES = 2 << 10;

  private static final HttpHeadersFactory HEADERS =
      new HttpHeadersFactory() {
        @Override
        public HttpHeaders newHeaders() {
          return new DefaultHttpHeaders() {
            @Override
            public HttpHeaders add(CharSequence name, Object value) {
              if (size() >= MAX_HEADERS) {
                throw new TooLongHttpHeaderException("headers: limit=" + MAX_HEADERS);
              }
              return super.add(name, value);
            }
          };
        }

        @Override
        public HttpHeaders newEmptyHeaders() {
          return newHeaders();
        }
      };

  private @Nullable ByteBuf joined;
  private int waiting;

  /** Once a part was dropped, nothing behind it is passed on. */
  private boolean overrun;

  /** The codec that stands before this handler. */
  static HttpServerCodec codec() {
    return new HttpServerCodec(
        new HttpDecoderConfig()
            .setMaxInitialLineLength(HEAD_BYTES)
            .setMaxHeaderSize(HEAD_BYTES)
            .setMaxChunkSize(ReadSize.MAX_BYTES)
            .setHeadersFactory(HEADERS)
            .setTrailersFactory(HEADERS));
  }

  private static int weight(Object decoded) {
    return switch (decoded) {
      case HttpRequest head -> 4 + head.headers().size();
      case LastHttpContent last -> 1 + last.trailingHeaders().size();
      default -> 1;
    };
  }

  /** An object waits no more. */
  void taken(Object decoded) {
    waiting -= weight(decoded);
  }

  @Override
  public void channelRead(ChannelHandlerContext context, Object decoded) {
    if (decoded instanceof HttpContent part
        && !(part instanceof LastHttpContent)
        && part.content().readableBytes() < SMALL_BYTES) {
      ByteBuf some = joined == null ? Unpooled.buffer() : joined;
      joined = some.writeBytes(part.content());
      part.release();
      if (some.readableBytes() >= SMALL_BYTES) {
        passJoined(context);
      }
    } else {
      passJoined(context);
      pass(context, decoded);
    }
  }

  @Override
  public void channelReadComplete(ChannelHandlerContext context) {
    passJoined(context);
    context.fireChannelReadComplete();
  }

  private void passJoined(ChannelHandlerContext context) {
    ByteBuf some = joined;
    if (some != null) {
      joined = null;
      pass(context, new DefaultHttpContent(some));
    }
  }

  private void pass(ChannelHandlerContext context, Object decoded) {
    waiting += weight(decoded);
    overrun |= waiting > MAX_WAITING;
    if (overrun) {
      ReferenceCountUtil.release(decoded);
      var _ = context.close();
    } else {
      context.fireChannelRead(decoded);
    }
  }
}
