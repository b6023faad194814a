package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.archive.ObjectStore;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** One socket is both proxy and store: the first byte shows which of them a request is for. */
@Tag("long")
class ProxyRoutesTest {
  private static final int CONNECT = 'C';
  private static final int TLS_HANDSHAKE = 0x16;
  private static final Map<String, String> PROPERTIES =
      Map.of("aws.accessKeyId", "a", "aws.secretAccessKey", "b", "aws.maxAttempts", "1");

  private static int firstByte(String proxyPrefix, String noProxy) throws Exception {
    PROPERTIES.forEach(System::setProperty);
    try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      String address = "localhost:" + server.getLocalPort();
      FutureTask<Integer> first =
          new FutureTask<>(
              () -> {
                try (Socket client = server.accept();
                    var _ = server) {
                  return client.getInputStream().read();
                }
              });
      Thread.startVirtualThread(first);
      Map<String, String> environment =
          Map.of(
              "AWS_ENDPOINT_URL", "https://" + address,
              "HTTPS_PROXY", proxyPrefix + address,
              "no_proxy", noProxy);
      try (ObjectStore store = new S3Provider(environment).open(URI.create("s3://bucket"))) {
        assertThatThrownBy(() -> store.list("")).isInstanceOf(IOException.class);
      }
      return first.get(30, TimeUnit.SECONDS);
    } finally {
      PROPERTIES.keySet().forEach(System::clearProperty);
    }
  }

  @Test
  void httpsGoesThroughItsProxy() throws Exception {
    assertThat(firstByte("http://", "")).isEqualTo(CONNECT);
    assertThat(firstByte("", "host,localhost:1")).isEqualTo(CONNECT);
  }

  @Test
  void exemptHostsAreReachedDirectly() throws Exception {
    assertThat(firstByte("http://", "other, .LocalHost")).isEqualTo(TLS_HANDSHAKE);
    assertThat(firstByte("http://", "*")).isEqualTo(TLS_HANDSHAKE);
  }
}
