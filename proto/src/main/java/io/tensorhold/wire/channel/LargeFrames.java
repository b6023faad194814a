package io.tensorhold.wire.channel;

import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelInboundHandlerAdapter;
import io.netty.handler.codec.ByteToMessageDecoder;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.netty.handler.codec.http2.Http2Settings;
import io.netty.handler.ssl.SslHandler;
import java.util.function.BiConsumer;

/**
 * Allows the peer to send HTTP/2 frames of {@value #MAX_FRAME_BYTES} bytes instead of 16 KiB, and
 * receives them without copying their parts together. gRPC has no option for either, so this
 * handler sends another SETTINGS frame when the first bytes arrive, and removes itself.
 */
final class LargeFrames extends ChannelInboundHandlerAdapter {
  static final int MAX_FRAME_BYTES = 256 << 10;

  private final BiConsumer<Http2ConnectionHandler, ChannelHandlerContext> next;
  private final boolean behindTls;

  private LargeFrames(
      BiConsumer<Http2ConnectionHandler, ChannelHandlerContext> next, boolean behindTls) {
    this.next = next;
    this.behindTls = behindTls;
  }

  /** Adds the handler to a channel that has read nothing yet. */
  static <C extends Channel> C on(C channel) {
    return on(channel, (http2, context) -> {});
  }

  /** The same; {@code next} gets the channel's HTTP/2 handler before that reads anything. */
  static <C extends Channel> C on(
      C channel, BiConsumer<Http2ConnectionHandler, ChannelHandlerContext> next) {
    channel.pipeline().addFirst(new LargeFrames(next, false));
    return channel;
  }

  @Override
  public void channelRead(ChannelHandlerContext context, Object message) {
    Http2ConnectionHandler http2 = context.pipeline().get(Http2ConnectionHandler.class);
    ChannelHandlerContext tls = context.pipeline().context(SslHandler.class);
    if (http2 != null) {
      http2.setCumulator(ByteToMessageDecoder.COMPOSITE_CUMULATOR);
      ChannelHandlerContext at = context.pipeline().context(http2);
      var _ =
          http2
              .encoder()
              .writeSettings(
                  at, new Http2Settings().maxFrameSize(MAX_FRAME_BYTES), at.newPromise());
      at.flush();
      next.accept(http2, at);
      context.pipeline().remove(this);
    } else if (!behindTls && tls != null) {
      // The read that ends the handshake may bring frames, too.
      context.pipeline().addAfter(tls.name(), null, new LargeFrames(next, true)).remove(this);
    }
    context.fireChannelRead(message);
  }
}
