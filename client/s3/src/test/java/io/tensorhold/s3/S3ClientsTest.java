package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.net.ConnectException;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import software.amazon.awssdk.core.exception.SdkClientException;
import software.amazon.awssdk.services.s3.S3Client;

class S3ClientsTest {
  private final List<Long> pauses = new ArrayList<>();

  private static final class Unused implements S3Client {
    @Override
    public String serviceName() {
      return "s3";
    }

    @Override
    public void close() {}
  }

  private String answerAfter(int count) {
    if (pauses.size() < count) {
      throw SdkClientException.create("no connection", new ConnectException());
    }
    return "answer";
  }

  @Test
  void onlyAStoreThatHasAnsweredGetsAMinuteToComeBack() throws Exception {
    S3Clients clients = new S3Clients(new Unused(), null, pauses::add);
    try (S3Store store = new S3Store(clients, "bucket", "")) {
      assertThatThrownBy(() -> clients.send(store, _ -> answerAfter(1)))
          .hasMessage("no connection");
      assertThat(clients.<String>send(store, _ -> answerAfter(0))).isEqualTo("answer");
      assertThat(clients.<String>send(store, _ -> answerAfter(4))).isEqualTo("answer");
      pauses.clear();
      assertThatThrownBy(() -> clients.send(store, _ -> answerAfter(99)))
          .hasMessage("no connection");
      assertThat(pauses.stream().mapToLong(one -> one).sum()).isBetween(30_000L, 60_000L);
    }
  }
}
