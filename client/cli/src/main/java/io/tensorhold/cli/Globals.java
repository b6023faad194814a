package io.tensorhold.cli;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Option;

/** Options that every command takes. */
final class Globals {
  private static final Duration NOTICE = Duration.ofSeconds(2);

  @Option(names = "--json", description = "Print one JSON document instead of text.")
  boolean json;

  @Option(
      names = {"-s", "--servers"},
      paramLabel = "HOST:PORT,...",
      defaultValue = "${env:TENSORHOLD_SERVERS:-127.0.0.1:7070}",
      description =
          "Any servers of the cluster (default: $TENSORHOLD_SERVERS, or ${DEFAULT-VALUE}).")
  String servers = "127.0.0.1:7070";

  @Option(
      names = "--tls-ca",
      paramLabel = "FILE",
      description =
          "Authorities of the servers' certificates, PEM; there is no TLS without it (default:"
              + " $TENSORHOLD_TLS_CA).")
  @Nullable String tlsAuthority = System.getenv("TENSORHOLD_TLS_CA");

  @Option(
      names = "--tls-certificate",
      paramLabel = "FILE",
      description =
          "Certificate to show to servers that ask for one, PEM (default:"
              + " $TENSORHOLD_TLS_CERTIFICATE).")
  @Nullable String tlsCertificate = System.getenv("TENSORHOLD_TLS_CERTIFICATE");

  @Option(
      names = "--tls-key",
      paramLabel = "FILE",
      description = "Its private key, PEM, PKCS #8 (default: $TENSORHOLD_TLS_KEY).")
  @Nullable String tlsKey = System.getenv("TENSORHOLD_TLS_KEY");

  @Option(
      names = "--token-file",
      paramLabel = "FILE",
      description =
          "File with the token for a cluster with access control (default: $TENSORHOLD_TOKEN, or"
              + " the file in $TENSORHOLD_TOKEN_FILE).")
  @Nullable Path tokenFile;

  @Option(
      names = "--timeout",
      paramLabel = "SECONDS",
      defaultValue = "30",
      description = "How long to try on without progress (default: ${DEFAULT-VALUE}).")
  int timeoutSeconds = 30;

  @Option(names = "--debug", hidden = true, description = "Print stack traces of errors.")
  boolean debug;

  TensorholdClient connect() {
    return connect(servers);
  }

  /** Connects to other servers in the same way. */
  TensorholdClient connect(String others) {
    Thread notice = Thread.startVirtualThread(() -> sayWhatIsWaitedFor(others));
    try {
      return TensorholdClient.connect(
          new ClientOptions(List.of(others.split("\\s*,\\s*", -1)))
              .withDeadline(Duration.ofSeconds(timeoutSeconds))
              .withTls(TlsFiles.of(tlsAuthority, tlsCertificate, tlsKey))
              .withToken(
                  tokenFile == null ? BearerToken.of(System.getenv()) : BearerToken.in(tokenFile)));
    } finally {
      notice.interrupt();
    }
  }

  /** A server may be starting, so that it is waited for; a person shall know it. */
  private void sayWhatIsWaitedFor(String others) {
    try {
      Thread.sleep(NOTICE);
      if (Terminal.ERR) {
        System.err.printf(
            "tensorhold: no answer from %s yet; trying for %d s (--timeout);"
                + " `tensorhold server` starts a server%n",
            others, timeoutSeconds);
      }
    } catch (InterruptedException connected) {
      // There is nothing to say.
    }
  }

  Output output() {
    return new Output(json);
  }
}
