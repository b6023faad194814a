package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import io.netty.channel.embedded.EmbeddedChannel;
import io.netty.handler.codec.DecoderException;
import io.netty.handler.codec.http.DefaultHttpRequest;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpRequest;
import io.netty.handler.codec.http.HttpResponse;
import io.netty.handler.codec.http.HttpVersion;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLHandshakeException;
import org.junit.jupiter.api.Test;
import org.slf4j.LoggerFactory;

class RequestsTest {
  @Test
  void failedHandshakesAreNoWarnings() {
    Logger logger = (Logger) LoggerFactory.getLogger(Requests.class);
    Level before = logger.getLevel();
    ListAppender<ILoggingEvent> events = new ListAppender<>();
    events.start();
    logger.addAppender(events);
    logger.setLevel(Level.INFO);
    try {
      failWith(new DecoderException(new SSLHandshakeException("unknown_ca")));
      assertThat(events.list).isEmpty();
      failWith(new IllegalStateException("a fault of the server"));
      assertThat(events.list).hasSize(1);
    } finally {
      logger.setLevel(before);
      logger.detachAppender(events);
    }
  }

  /** An answer can have thousands of links. */
  @Test
  void noLinksAreMadeOfALongHostOrPrefix() throws Exception {
    String text = "/" + "a".repeat(600);
    for (String header : List.of("Host", "X-Forwarded-Host", "X-Forwarded-Prefix", "Other")) {
      String url = header.equals("Other") ? "http:/" + text : "/";
      HttpRequest request = new DefaultHttpRequest(HttpVersion.HTTP_1_1, HttpMethod.POST, url);
      request.headers().set(header, text);
      EmbeddedChannel channel =
          requested(new Requests(new HttpLimits(), new Backlog(), _ -> true), request);
      assertThat(channel.<HttpResponse>readOutbound().status().code()).as(header).isEqualTo(400);
    }
  }

  private static void failWith(Throwable cause) {
    EmbeddedChannel channel = new EmbeddedChannel();
    channel
        .pipeline()
        .addLast(new Requests(new HttpLimits(), new Backlog(), _ -> true))
        .fireExceptionCaught(cause);
    assertThat(channel.isOpen()).isFalse();
  }

  @Test
  void anAnswerThatFailsClosesItsConnection() throws Exception {
    CompletableFuture<Boolean> answer = new CompletableFuture<>();
    Requests requests = new Requests(new HttpLimits(), new Backlog(), exchange -> answer.join());
    EmbeddedChannel channel = requested(requests);
    CompletableFuture<Void> idle = new CompletableFuture<>();
    requests.whenIdle(() -> idle.complete(null));
    answer.completeExceptionally(new IllegalArgumentException("a fault of the server"));
    idle.get(20, TimeUnit.SECONDS);
    assertThat(channel.isOpen()).isFalse();
  }

  @Test
  void aClosedConnectionIsBusyUntilItsRequestEnds() throws Exception {
    CompletableFuture<Boolean> answer = new CompletableFuture<>();
    Requests requests = new Requests(new HttpLimits(), new Backlog(), exchange -> answer.join());
    requested(requests).close().sync();

    CompletableFuture<Void> idle = new CompletableFuture<>();
    requests.whenIdle(() -> idle.complete(null));
    assertThat(idle).isNotDone();
    answer.complete(false);
    idle.get(20, TimeUnit.SECONDS);
  }

  /** Its body would be taken for the next request. */
  @Test
  void anUnknownTransferCodingClosesTheConnection() throws Exception {
    HttpRequest request = new DefaultHttpRequest(HttpVersion.HTTP_1_1, HttpMethod.POST, "/");
    request.headers().set("Transfer-Encoding", "gzip");
    EmbeddedChannel channel =
        requested(new Requests(new HttpLimits(), new Backlog(), _ -> true), request);
    assertThat(channel.<HttpResponse>readOutbound().status().code()).isEqualTo(400);
    assertThat(channel.isOpen()).isFalse();
  }

  private static EmbeddedChannel requested(Requests requests) throws Exception {
    return requested(requests, new DefaultHttpRequest(HttpVersion.HTTP_1_1, HttpMethod.GET, "/"));
  }

  private static EmbeddedChannel requested(Requests requests, HttpRequest request)
      throws Exception {
    EmbeddedChannel channel = new EmbeddedChannel(false, false, requests);
    channel.config().setRecvByteBufAllocator(new ReadSize());
    channel.register();
    channel.writeInbound(request);
    return channel;
  }
}
