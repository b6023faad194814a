package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.netty.bootstrap.Bootstrap;
import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelInboundHandlerAdapter;
import io.netty.channel.ChannelInitializer;
import io.netty.channel.EventLoopGroup;
import io.netty.channel.MultiThreadIoEventLoopGroup;
import io.netty.channel.nio.NioIoHandler;
import io.netty.channel.socket.nio.NioSocketChannel;
import io.netty.handler.codec.http2.DefaultHttp2DataFrame;
import io.netty.handler.codec.http2.DefaultHttp2Headers;
import io.netty.handler.codec.http2.DefaultHttp2HeadersEncoder;
import io.netty.handler.codec.http2.DefaultHttp2HeadersFrame;
import io.netty.handler.codec.http2.Http2CodecUtil;
import io.netty.handler.codec.http2.Http2Flags;
import io.netty.handler.codec.http2.Http2FrameCodecBuilder;
import io.netty.handler.codec.http2.Http2FrameTypes;
import io.netty.handler.codec.http2.Http2Headers;
import io.netty.handler.codec.http2.Http2MultiplexHandler;
import io.netty.handler.codec.http2.Http2StreamChannel;
import io.netty.handler.codec.http2.Http2StreamChannelBootstrap;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.wire.WireLimits;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * A client that begins many large requests and ends none, as one does that hangs while it sends.
 */
@Tag("long")
class HalfSentRequestsTest {
  private static final int REQUESTS = 60;
  private static final int SENT_BYTES = 4 << 20;

  @Test
  void theyEndTheirOwnConnectionAndDisturbNobodyElse() throws Exception {
    EventLoopGroup loop = new MultiThreadIoEventLoopGroup(1, NioIoHandler.newFactory());
    try (LocalCluster processes = Replicas.processes("-XX:MaxDirectMemorySize=160m")) {
      processes.startServers(1, "--shards=1", "--memory.budget=32MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        assertThat(client.list("", false)).isEmpty(); // it serves
        Channel hanging = connect(loop, processes.address(0));
        for (int i = 0; i < REQUESTS; i++) {
          var _ = begin(hanging, "Blocks/Push", WireLimits.MESSAGE_BYTES);
        }
        while (hanging.isOpen()) {
          long asked = System.nanoTime();
          client.openSession("other").close();
          assertThat(Duration.ofNanos(System.nanoTime() - asked))
              .isLessThan(Duration.ofSeconds(30));
        }
      }
      assertThat(processes.log(0))
          .contains("bytes of requests that are not whole")
          .doesNotContain("OutOfMemoryError");
    } finally {
      var _ = loop.shutdownGracefully();
    }
  }

  /** gRPC keeps the request of a unary call until it is half-closed; this one needs no token. */
  @Test
  void wholeRequestsOfCallsThatNeverEndCountToo() throws Exception {
    EventLoopGroup loop = new MultiThreadIoEventLoopGroup(1, NioIoHandler.newFactory());
    try (LocalCluster processes = Replicas.processes("-XX:MaxDirectMemorySize=160m")) {
      processes.startServers(1, "--shards=1", "--memory.budget=32MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        assertThat(client.list("", false)).isEmpty(); // it serves
      }
      Channel most = connect(loop, processes.address(0));
      for (int i = 0; i < 20; i++) {
        begin(most, "Cluster/GetClusterMap", SENT_BYTES - 5).sync();
      }
      Channel less = connect(loop, processes.address(0));
      for (int i = 0; i < 15; i++) {
        var _ = begin(less, "Blocks/Push", WireLimits.MESSAGE_BYTES);
      }
      CompletableFuture<String> ended = new CompletableFuture<>();
      var _ = most.closeFuture().addListener(closed -> ended.complete("most"));
      var _ = less.closeFuture().addListener(closed -> ended.complete("less"));
      assertThat(ended.get(2, TimeUnit.MINUTES)).isEqualTo("most");
    } finally {
      var _ = loop.shutdownGracefully();
    }
  }

  /** No handler of HTTP/2 sees a frame before its last byte. */
  @Test
  void manyConnectionsWithAPartOfOneFrameLeaveMemoryForOthers() throws Exception {
    List<Socket> hanging = new ArrayList<>();
    try (LocalCluster processes = Replicas.processes("-XX:MaxDirectMemorySize=96m")) {
      processes.startServers(1, "--shards=1", "--memory.budget=32MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        assertThat(client.list("", false)).isEmpty(); // it serves
        for (int i = 0; i < 600; i++) {
          hanging.add(withPartOfAFrame(processes.address(0)));
        }
        // The writes only reached the kernel, and the server pauses before it ends connections.
        Replicas.until("a connection to be ended", () -> hasEndedOne(processes));
        var _ =
            client.create(
                AccessTest.model("large").toBuilder()
                    .putMetadata("notes", "x".repeat(900_000))
                    .build());
      }
      assertThat(processes.log(0)).doesNotContain("OutOfMemoryError");
    } finally {
      for (Socket socket : hanging) {
        socket.close();
      }
    }
  }

  /** Each frame takes more heap than it has bytes. */
  @ParameterizedTest
  @ValueSource(ints = {0, 1})
  void requestInTinyFramesLeavesHeapForOthers(int frameBytes) throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--memory.budget=32MiB");
      try (TensorholdClient client = Replicas.connect(processes);
          Socket socket = new Socket()) {
        assertThat(client.list("", false)).isEmpty(); // it serves
        socket.connect(socketAddress(processes.address(0)));
        ByteBuf all = Unpooled.buffer().writeBytes(Http2CodecUtil.connectionPrefaceBuf());
        all.writeMedium(0).writeByte(Http2FrameTypes.SETTINGS).writeByte(0).writeInt(0);
        DefaultHttp2HeadersEncoder encoder = new DefaultHttp2HeadersEncoder();
        for (int stream = 1; stream < 800; stream += 2) {
          ByteBuf head = Unpooled.buffer();
          encoder.encodeHeaders(stream, headers("Cluster/GetClusterMap"), head);
          all.writeMedium(head.readableBytes()).writeByte(Http2FrameTypes.HEADERS);
          all.writeByte(Http2Flags.END_HEADERS).writeInt(stream).writeBytes(head);
          data(all, stream, 5).writeByte(0).writeInt(16_000);
          for (int i = 0; i < 15_000; i++) {
            data(all, stream, frameBytes).writeZero(frameBytes);
          }
        }
        try {
          all.readBytes(socket.getOutputStream(), all.readableBytes());
        } catch (IOException closed) {
          // The server may close it at any time.
        }
        assertThat(processes.log(0).contains("bytes of requests that are not whole"))
            .isEqualTo(frameBytes > 0); // empty ones are dropped
        assertThat(client.list("", false)).isEmpty();
      }
      assertThat(processes.log(0)).doesNotContain("OutOfMemoryError");
    }
  }

  private static boolean hasEndedOne(LocalCluster processes) {
    try {
      return processes.log(0).contains("bytes of requests that are not whole");
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private static ByteBuf data(ByteBuf into, int stream, int bytes) {
    return into.writeMedium(bytes).writeByte(Http2FrameTypes.DATA).writeByte(0).writeInt(stream);
  }

  private static Http2Headers headers(String method) {
    return new DefaultHttp2Headers()
        .method("POST")
        .scheme("http")
        .authority("test")
        .path("/tensorhold.v1." + method)
        .add("content-type", "application/grpc")
        .add("te", "trailers");
  }

  private static Socket withPartOfAFrame(String address) throws IOException {
    ByteBuf all = Unpooled.buffer().writeBytes(Http2CodecUtil.connectionPrefaceBuf());
    all.writeMedium(0).writeByte(Http2FrameTypes.SETTINGS).writeByte(0).writeInt(0);
    for (int i = 0; i < 2; i++) { // the server's second SETTINGS allow large frames
      all.writeMedium(0).writeByte(Http2FrameTypes.SETTINGS).writeByte(Http2Flags.ACK).writeInt(0);
    }
    all.writeMedium(256 << 10).writeByte(Http2FrameTypes.DATA).writeByte(0).writeInt(1);
    all.writeZero(240_000);
    Socket socket = new Socket();
    socket.connect(socketAddress(address));
    try {
      all.readBytes(socket.getOutputStream(), all.readableBytes());
    } catch (IOException closed) {
      // The server may close it at any time.
    }
    return socket;
  }

  private static InetSocketAddress socketAddress(String address) {
    int colon = address.lastIndexOf(':');
    return new InetSocketAddress(
        address.substring(0, colon), Integer.parseInt(address.substring(colon + 1)));
  }

  private static Channel connect(EventLoopGroup loop, String address) throws Exception {
    return new Bootstrap()
        .group(loop)
        .channel(NioSocketChannel.class)
        .handler(
            new ChannelInitializer<>() {
              @Override
              protected void initChannel(Channel channel) {
                channel
                    .pipeline()
                    .addLast(
                        Http2FrameCodecBuilder.forClient().build(),
                        new Http2MultiplexHandler(new ChannelInboundHandlerAdapter()));
              }
            })
        .connect(socketAddress(address))
        .sync()
        .channel();
  }

  /** Begins a call, and sends {@value #SENT_BYTES} bytes of a request with a declared length. */
  private static ChannelFuture begin(Channel connection, String method, int declaredBytes)
      throws Exception {
    Http2StreamChannel stream =
        new Http2StreamChannelBootstrap(connection)
            .handler(new ChannelInboundHandlerAdapter())
            .open()
            .get();
    var _ = stream.write(new DefaultHttp2HeadersFrame(headers(method)));
    ByteBuf half = Unpooled.buffer(SENT_BYTES);
    half.writeByte(0).writeInt(declaredBytes).writeZero(SENT_BYTES - 5);
    return stream.writeAndFlush(new DefaultHttp2DataFrame(half));
  }
}
