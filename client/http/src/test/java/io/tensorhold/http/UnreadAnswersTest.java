package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import io.netty.bootstrap.ServerBootstrap;
import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelInitializer;
import io.netty.channel.ChannelOption;
import io.netty.channel.ChannelOutboundHandlerAdapter;
import io.netty.channel.EventLoopGroup;
import io.netty.channel.MultiThreadIoEventLoopGroup;
import io.netty.channel.nio.NioIoHandler;
import io.netty.channel.socket.nio.NioServerSocketChannel;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.netty.handler.flow.FlowControlHandler;
import io.netty.handler.stream.ChunkedWriteHandler;
import java.lang.ref.WeakReference;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.assertj.core.api.ThrowingConsumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** An answer that its client does not take keeps neither its request nor that one's thread. */
class UnreadAnswersTest {
  private static final InetAddress HOST = InetAddress.getLoopbackAddress();

  private final EventLoopGroup loop = new MultiThreadIoEventLoopGroup(1, NioIoHandler.newFactory());
  private final HttpLimits limits = new HttpLimits();

  /** Holds all writes back until it is removed, as a full socket does. */
  private static final class Full extends ChannelOutboundHandlerAdapter {
    private final CompletableFuture<Channel> flushed = new CompletableFuture<>();

    @Override
    public void flush(ChannelHandlerContext context) {
      flushed.complete(context.channel());
    }
  }

  @AfterEach
  void stop() {
    var _ = loop.shutdownGracefully(0, 5, TimeUnit.SECONDS).awaitUninterruptibly();
  }

  @Test
  void answerWithoutABody() throws Exception {
    ThrowingConsumer<Exchange> empty =
        exchange -> {
          exchange.begin(HttpResponseStatus.NOT_MODIFIED);
          exchange.end(0);
        };
    assertThat(readLate(empty, () -> {})).startsWith("HTTP/1.1 304");
  }

  @Test
  void longAnswerCountsUntilItIsTaken() throws Exception {
    String text = "x".repeat(1 << 20);
    String answer =
        readLate(
            exchange -> Answers.json(exchange, text),
            () -> assertThat(limits.answerBytes.take(HOST, HttpLimits.ANSWER_BYTES)).isFalse());
    assertThat(answer).endsWith('"' + text + '"');
    assertThat(limits.answerBytes.take(HOST, HttpLimits.ANSWER_BYTES)).isTrue();
  }

  @Test
  void refusalIsShortAndWaitsForNoMemory() throws Exception {
    assertThat(limits.answerBytes.take(HOST, HttpLimits.ANSWER_BYTES)).isTrue();
    String why = "the tag " + "x".repeat(300_000) + ": take another";
    String answer =
        readLate(one -> Answers.refuse(one, HttpResponseStatus.BAD_REQUEST, "X", why), () -> {});
    assertThat(answer).contains("\"the tag x").endsWith("take another\"}").hasSizeLessThan(6000);
  }

  /** Reads an answer after its request was collected; the connection then ends. */
  private String readLate(ThrowingConsumer<Exchange> answer, Runnable meanwhile) throws Exception {
    CompletableFuture<WeakReference<Exchange>> handled = new CompletableFuture<>();
    Backlog backlog = new Backlog();
    Requests requests =
        new Requests(
            limits,
            backlog,
            exchange -> {
              handled.complete(new WeakReference<>(exchange));
              answer.accept(exchange);
              return false;
            });
    Full full = new Full();
    try (Socket client = new Socket(HOST, listen(full, backlog, requests))) {
      client.setSoTimeout(20_000);
      client.getOutputStream().write("GET / HTTP/1.1\r\n\r\n".getBytes(StandardCharsets.UTF_8));
      WeakReference<Exchange> exchange = handled.get(20, TimeUnit.SECONDS);
      Channel channel = full.flushed.get(20, TimeUnit.SECONDS);
      long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(20);
      while (!exchange.refersTo(null) && System.nanoTime() < end) {
        System.gc();
      }
      assertThat(exchange.get()).isNull();
      meanwhile.run();
      channel.pipeline().remove(full).flush();
      return new String(client.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    }
  }

  private int listen(Full full, Backlog backlog, Requests requests) throws Exception {
    ServerBootstrap server =
        new ServerBootstrap()
            .group(loop)
            .channel(NioServerSocketChannel.class)
            .childOption(ChannelOption.AUTO_READ, false)
            .childHandler(
                new ChannelInitializer<Channel>() {
                  @Override
                  protected void initChannel(Channel channel) {
                    channel.config().setRecvByteBufAllocator(new ReadSize());
                    channel
                        .pipeline()
                        .addLast(full, Backlog.codec(), backlog, new FlowControlHandler())
                        .addLast(new ChunkedWriteHandler(), requests);
                  }
                });
    return ((InetSocketAddress) server.bind(HOST, 0).sync().channel().localAddress()).getPort();
  }
}
