package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.wire.BearerToken;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.net.URLConnection;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Requests over HTTP of an identity that waits for its rate. */
@Tag("long")
class PacedHttpTest {
  /** More than the lookups that one address may have at once. */
  private static final int REQUESTS = 24;

  /** Of a model whose description all requests share. */
  private static final String LOOKUP = "/api/models/experts/auth-check";

  @Test
  void othersAtItsAddressDoNotWaitWithIt(@TempDir Path data) throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect()) {
      String operator = open.access().init(false);
      try (TensorholdClient admin = connect(server, BearerToken.of(operator))) {
        admin.create(ManyTensorsTest.experts("experts", 2048));
        String token =
            admin.access().createToken("slow", null, List.of(grant(Permission.READ, "*")));
        admin.access().limit("slow", IdentityLimits.newBuilder().setBytesPerSecond(1).build());
        HubClient slow = new HubClient(server.http(), token);
        HubClient other = new HubClient(server.http(), operator);
        assertThat(slow.get("/api/models").said()).isEqualTo("200"); // a debt of many seconds

        CountDownLatch begun = new CountDownLatch(REQUESTS);
        List<FutureTask<HubClient.Answer>> waiting =
            Stream.generate(
                    () ->
                        new FutureTask<>(
                            () -> {
                              begun.countDown();
                              return slow.get(LOOKUP);
                            }))
                .limit(REQUESTS)
                .toList();
        waiting.forEach(Thread::startVirtualThread);
        begun.await();
        for (int i = 0; i < REQUESTS; i++) {
          assertThat(other.get(LOOKUP).said()).isEqualTo("200");
        }
        assertThat(waiting).filteredOn(FutureTask::isDone).hasSizeLessThan(REQUESTS / 2);

        admin.access().limit("slow", IdentityLimits.newBuilder().setBytesPerSecond(0).build());
        for (FutureTask<HubClient.Answer> one : waiting) {
          assertThat(one.get().said()).isEqualTo("200");
        }
      }
    }
  }

  @Test
  void aRateReachesADownloadThatHasBegun(@TempDir Path data) throws Exception {
    try (LocalServer server = new LocalServer(data, "256MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient admin = connect(server, BearerToken.of(open.access().init(false)))) {
      admin.create(new NewModel("large").tensor("w", 1 << 25));
      String token = admin.access().createToken("late", null, List.of(grant(Permission.READ, "*")));
      URI file = URI.create("http://" + server.http() + "/large/resolve/main/model.safetensors");
      URLConnection download = file.toURL().openConnection();
      download.setRequestProperty("Authorization", "Bearer " + token);
      try (InputStream in = download.getInputStream()) {
        int rate = 32 << 20;
        admin.access().limit("late", IdentityLimits.newBuilder().setBytesPerSecond(rate).build());
        Thread.sleep(1100); // a download looks at its caller's rights once a second
        long began = System.nanoTime();
        in.transferTo(OutputStream.nullOutputStream());
        assertThat(Duration.ofNanos(System.nanoTime() - began))
            .isGreaterThan(Duration.ofSeconds(2));
      }
    }
  }
}
