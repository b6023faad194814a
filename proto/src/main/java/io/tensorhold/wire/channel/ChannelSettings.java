package io.tensorhold.wire.channel;

import io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.NettyServerBuilder;
import io.netty.buffer.AdaptiveByteBufAllocator;
import io.netty.buffer.ByteBufAllocator;
import io.netty.channel.AdaptiveRecvByteBufAllocator;
import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelOption;
import io.netty.channel.ChannelOutboundHandlerAdapter;
import io.netty.channel.ChannelPromise;
import io.netty.channel.EventLoopGroup;
import io.netty.channel.RecvByteBufAllocator;
import io.netty.channel.WriteBufferWaterMark;
import io.netty.channel.socket.nio.NioDomainSocketChannel;
import io.netty.channel.socket.nio.NioServerDomainSocketChannel;
import io.netty.channel.socket.nio.NioServerSocketChannel;
import io.netty.channel.socket.nio.NioSocketChannel;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.ReadBuffers;
import io.tensorhold.wire.frame.WireAllocator;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnixDomainSocketAddress;
import java.nio.file.Path;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Transport settings that clients and servers share.
 *
 * <p>The write buffer's water mark matters most for blocks: HTTP/2 flow control writes no more at
 * once than the channel has space for, which is 64 KiB by default.
 */
public final class ChannelSettings {
  private static final WriteBufferWaterMark WATER_MARK = new WriteBufferWaterMark(1 << 20, 2 << 20);

  /** Whether payloads are sent without being copied into Netty's buffers; false to compare. */
  private static final boolean PASS_THROUGH =
      !"false".equals(System.getProperty("tensorhold.wire.pass-through"));

  private static final ByteBufAllocator ALLOCATOR =
      new WireAllocator(new AdaptiveByteBufAllocator(true), PASS_THROUGH);

  /** Size of a client's reads: what the last reads brought, up to a whole buffer. */
  private static final RecvByteBufAllocator READS =
      new AdaptiveRecvByteBufAllocator(64, 2048, ReadBuffers.BYTES);

  private static final int FLOW_CONTROL_WINDOW = 8 << 20;

  /** Send buffer of a Unix domain socket; the kernel allows less. */
  private static final int LOCAL_SEND_BYTES = 2 << 20;

  private static final int METADATA_BYTES = 64 << 10;

  /**
   * Calls of one connection at once; gRPC's clients wait past it. A worker keeps up to three
   * streams for each shard, 768 at most, and an idle stream takes 3 KB.
   */
  private static final int CONNECTION_CALLS = 1 << 14;

  /**
   * Calls that one connection may cancel in {@value #CANCEL_SECONDS} seconds before it is ended.
   */
  private static final int CANCELLED_CALLS = 20_000;

  private static final int CANCEL_SECONDS = 10;

  /** Silence after which a server pings its client. */
  private static final int ALIVE_SECONDS = 120;

  /** Time after which a connection without calls is closed; clients reconnect. */
  public static final int IDLE_MINUTES = 30;

  /** Timeout of TLS and the first frames. */
  private static final int HANDSHAKE_SECONDS = 30;

  /** Connections of a server; an idle one takes 10 KB. */
  private static final ConnectionLimit CONNECTIONS = new ConnectionLimit(8192);

  /** Loops of a process with a server; a client has none of these. */
  private static final class ServerLoops {
    /** Two thirds of the heap at 3 KiB each: a little above what the server admits as calls. */
    static final StreamLimit STREAMS =
        new StreamLimit(Runtime.getRuntime().maxMemory() / 3 * 2 / (3 << 10));

    /** Below the direct memory at which {@link InboundMemory} closes connections. */
    static final UnsentLimit UNSENT =
        new UnsentLimit(Math.min(Runtime.getRuntime().maxMemory() / 2, InboundMemory.SCARCE_BYTES));

    static final EventLoopGroup ACCEPT = new EventLoops.Loops(1, "accept");
    static final EventLoopGroup CONNECTIONS =
        new EventLoops.Loops(EventLoops.PROCESSORS, "server-io") {
          @Override
          public ChannelFuture register(Channel connection) {
            ChannelFuture registered =
                super.register(LocalUser.on(LargeFrames.on(connection, ChannelSettings::prepare)));
            ChannelSettings.CONNECTIONS.add(connection);
            return registered;
          }
        };
  }

  private ChannelSettings() {}

  /** Called before a server reads the first frame of a connection. */
  private static void prepare(Http2ConnectionHandler http2, ChannelHandlerContext context) {
    InboundMemory.watch(http2, context);
    LateHeaders.dropOn(http2);
    ServerLoops.STREAMS.watch(http2, context.channel());
    ServerLoops.UNSENT.watch(context);
  }

  /** A channel to a server, without TLS. */
  public static NettyChannelBuilder client(String host, int port) {
    return client(host, port, null);
  }

  /**
   * A channel to a server.
   *
   * @param tls who this end is; null: no TLS
   */
  public static NettyChannelBuilder client(String host, int port, @Nullable TlsIdentity tls) {
    return client(host, port, tls, new Sockets());
  }

  /**
   * A channel to a server.
   *
   * @param tls who this end is; null: no TLS
   * @param sockets gets those of the channel
   */
  public static NettyChannelBuilder client(
      String host, int port, @Nullable TlsIdentity tls, Sockets sockets) {
    NettyChannelBuilder builder = NettyChannelBuilder.forAddress(host, port);
    if (tls == null) {
      builder.usePlaintext();
    } else {
      builder.sslContext(tls.clientContext());
    }
    return shared(builder.channelFactory(() -> sockets.add(ofClient(new NioSocketChannel()))));
  }

  private static Channel ofClient(Channel channel) {
    return LargeFrames.on(channel, WholeMessages::on);
  }

  private static NettyChannelBuilder shared(NettyChannelBuilder builder) {
    return builder
        .eventLoopGroup(EventLoops.clients())
        .withOption(ChannelOption.WRITE_BUFFER_WATER_MARK, WATER_MARK)
        .withOption(ChannelOption.ALLOCATOR, ALLOCATOR)
        .withOption(ChannelOption.RECVBUF_ALLOCATOR, READS)
        .flowControlWindow(FLOW_CONTROL_WINDOW)
        .maxInboundMessageSize(WireLimits.MESSAGE_BYTES)
        .keepAliveTime(20, TimeUnit.SECONDS)
        .keepAliveTimeout(10, TimeUnit.SECONDS);
  }

  /** A channel to a server on this host. */
  public static NettyChannelBuilder local(Path socket) {
    return local(socket, new Sockets());
  }

  /** A channel to a server on this host; {@code sockets} gets those of the channel. */
  public static NettyChannelBuilder local(Path socket, Sockets sockets) {
    return local(socket, sockets, () -> true);
  }

  /**
   * The same; {@code trusted} is asked before each connection, since the socket can be replaced.
   */
  public static NettyChannelBuilder local(Path socket, Sockets sockets, BooleanSupplier trusted) {
    return shared(
        NettyChannelBuilder.forAddress(UnixDomainSocketAddress.of(socket))
            .overrideAuthority("localhost")
            .usePlaintext()
            .channelFactory(
                () -> sockets.add(guarded(ofClient(new NioDomainSocketChannel()), trusted)))
            .withOption(ChannelOption.SO_SNDBUF, LOCAL_SEND_BYTES)
            // Null removes what gRPC sets, of which this kind of channel would warn.
            .withOption(ChannelOption.SO_KEEPALIVE, null));
  }

  /** A server for clients on its host. */
  public static NettyServerBuilder localServer(Path socket) {
    return shared(
        NettyServerBuilder.forAddress(UnixDomainSocketAddress.of(socket))
            .channelType(NioServerDomainSocketChannel.class)
            .withChildOption(ChannelOption.SO_SNDBUF, LOCAL_SEND_BYTES)
            .withChildOption(ChannelOption.SO_KEEPALIVE, null));
  }

  /** A server at an address, without TLS. */
  public static NettyServerBuilder server(InetSocketAddress listen) {
    return shared(NettyServerBuilder.forAddress(listen).channelType(NioServerSocketChannel.class));
  }

  private static NettyServerBuilder shared(NettyServerBuilder builder) {
    return builder
        .bossEventLoopGroup(ServerLoops.ACCEPT)
        .workerEventLoopGroup(ServerLoops.CONNECTIONS)
        .withChildOption(ChannelOption.WRITE_BUFFER_WATER_MARK, WATER_MARK)
        .withChildOption(ChannelOption.ALLOCATOR, ALLOCATOR)
        .withChildOption(ChannelOption.RECVBUF_ALLOCATOR, new InboundMemory.Reads())
        .flowControlWindow(FLOW_CONTROL_WINDOW)
        .maxInboundMessageSize(WireLimits.MESSAGE_BYTES)
        .maxInboundMetadataSize(METADATA_BYTES)
        .maxConcurrentCallsPerConnection(CONNECTION_CALLS)
        .maxRstFramesPerWindow(CANCELLED_CALLS, CANCEL_SECONDS)
        .keepAliveTime(ALIVE_SECONDS, TimeUnit.SECONDS)
        .maxConnectionIdle(IDLE_MINUTES, TimeUnit.MINUTES)
        .handshakeTimeout(HANDSHAKE_SECONDS, TimeUnit.SECONDS)
        .permitKeepAliveTime(10, TimeUnit.SECONDS)
        .permitKeepAliveWithoutCalls(true);
  }

  /**
   * A server at an address, with TLS.
   *
   * @param requiresCertificates whether clients without a certificate are refused
   */
  public static NettyServerBuilder server(
      InetSocketAddress listen, TlsIdentity tls, boolean requiresCertificates) {
    return server(listen).sslContext(TlsContexts.server(tls, requiresCertificates));
  }

  /** Has a channel fail as if nobody listened, unless its socket is trusted when it connects. */
  private static Channel guarded(Channel channel, BooleanSupplier trusted) {
    channel
        .pipeline()
        .addFirst(
            new ChannelOutboundHandlerAdapter() {
              @Override
              public void connect(
                  ChannelHandlerContext context,
                  SocketAddress remote,
                  @Nullable SocketAddress own,
                  ChannelPromise promise) {
                var _ =
                    trusted.getAsBoolean()
                        ? context.connect(remote, own, promise)
                        : promise.setFailure(
                            new ConnectException("another user may be listening at " + remote));
              }
            });
    return channel;
  }
}
