package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.Any;
import com.google.rpc.ErrorInfo;
import com.google.rpc.Status;
import io.netty.channel.embedded.EmbeddedChannel;
import io.netty.handler.codec.http.DefaultHttpRequest;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponse;
import io.netty.handler.codec.http.HttpVersion;
import io.tensorhold.client.TensorholdException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.assertj.core.api.ThrowingConsumer;
import org.junit.jupiter.api.Test;

/** The statuses and headers that the cluster's errors get. */
class AnswersTest {
  private static HttpResponse answerTo(String reason, Map<String, String> details)
      throws Exception {
    ErrorInfo info = ErrorInfo.newBuilder().setReason(reason).putAllMetadata(details).build();
    TensorholdException error =
        TensorholdException.of(Status.newBuilder().addDetails(Any.pack(info)).build());
    return answer(exchange -> Answers.refuse(exchange, error));
  }

  private static HttpResponse answer(ThrowingConsumer<Exchange> answering) throws Exception {
    return answer(new DefaultHttpRequest(HttpVersion.HTTP_1_1, HttpMethod.HEAD, "/"), answering);
  }

  private static HttpResponse answer(
      DefaultHttpRequest request, ThrowingConsumer<Exchange> answering) throws Exception {
    CompletableFuture<Exchange> received = new CompletableFuture<>();
    Requests requests = new Requests(new HttpLimits(), new Backlog(), received::complete);
    EmbeddedChannel channel = new EmbeddedChannel();
    channel.config().setRecvByteBufAllocator(new ReadSize());
    channel.pipeline().addLast(requests);
    try {
      channel.writeInbound(request);
      CompletableFuture<Void> idle = new CompletableFuture<>();
      requests.whenIdle(() -> idle.complete(null));
      idle.get(30, TimeUnit.SECONDS); // an embedded channel is for one thread at a time
      answering.accept(received.get());
      return channel.readOutbound();
    } finally {
      channel.finishAndReleaseAll();
    }
  }

  @Test
  void limitThatTimeLiftsIsTooManyRequests() throws Exception {
    HttpResponse rate = answerTo("LIMIT", Map.of("retry", "true"));
    assertThat(rate.status().code()).isEqualTo(429);
    assertThat(rate.headers().get("Retry-After")).isEqualTo("1");
    assertThat(answerTo("LIMIT", Map.of()).status().code()).isEqualTo(400);
  }

  /** Its JSON is counted and not kept, so the heap does not matter. */
  @Test
  void answerThatCanNeverBeSentIsRefusedAtOnce() {
    List<String> texts = Collections.nCopies(20, "x".repeat(1 << 20));
    assertThatThrownBy(() -> answer(exchange -> Answers.json(exchange, texts)))
        .hasMessageContaining("value=20971581 limit=16777216");
  }

  @Test
  void missingTokenIsAskedFor() throws Exception {
    HttpResponse answer = answerTo("UNAUTHENTICATED", Map.of());
    assertThat(answer.status().code()).isEqualTo(401);
    assertThat(answer.headers().get("WWW-Authenticate")).startsWith("Bearer");
  }

  @Test
  void linksHaveTheSchemeOfTheFirstProxy() throws Exception {
    var request = new DefaultHttpRequest(HttpVersion.HTTP_1_1, HttpMethod.HEAD, "/");
    request.headers().set("X-Forwarded-Proto", "https, http").set("X-Forwarded-Host", "a, b");
    var _ = answer(request, exchange -> assertThat(exchange.url("/x")).isEqualTo("https://a/x"));
  }
}
