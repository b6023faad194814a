package io.tensorhold.cli;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import java.io.IOException;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Model.CommandSpec;
import picocli.CommandLine.Option;
import picocli.CommandLine.Spec;

/** Options that every command takes. */
final class Globals {
  private static final Duration NOTICE = Duration.ofSeconds(2);

  /** The same for a log or pipe, if a server may listen: a busy host alone can take seconds. */
  private static final Duration LATE_NOTICE = Duration.ofSeconds(15);

  private static final int PROBE_MILLIS = 200;

  @Spec(Spec.Target.MIXEE)
  private CommandSpec command = CommandSpec.create();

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
      description =
          "How long to try on without progress (default: ${DEFAULT-VALUE}). Without it, a command"
              + " typed at a terminal fails at once if no server listens.")
  int timeoutSeconds = 30;

  @Option(names = "--debug", hidden = true, description = "Print stack traces of errors.")
  boolean debug;

  TensorholdClient connect() {
    return connect(servers);
  }

  /** Connects to other servers in the same way. */
  TensorholdClient connect(String others) {
    List<String> addresses = List.of(others.split("\\s*,\\s*", -1));
    if (Terminal.commandIsTyped() && !askedToWait() && nothingListens(addresses)) {
      throw new CliFailure(
          ("nothing listens on %s: `tensorhold server` starts a server, --servers names another,"
                  + " and --timeout SECONDS waits for one that is starting")
              .formatted(others));
    }
    Thread notice = Thread.startVirtualThread(() -> sayWhatIsWaitedFor(addresses));
    try {
      return TensorholdClient.connect(
          new ClientOptions(addresses)
              .withDeadline(Duration.ofSeconds(timeoutSeconds))
              .withTls(TlsFiles.of(tlsAuthority, tlsCertificate, tlsKey))
              .withToken(
                  tokenFile == null ? BearerToken.of(System.getenv()) : BearerToken.in(tokenFile)));
    } finally {
      notice.interrupt();
    }
  }

  private boolean askedToWait() {
    var given = command.commandLine().getParseResult();
    return given.hasMatchedOption("--timeout") || given.hasMatchedOption("--wait");
  }

  /** Whether every address refuses connections. Other failures are for the client to report. */
  private static boolean nothingListens(List<String> addresses) {
    return addresses.stream().allMatch(Globals::refuses);
  }

  private static boolean refuses(String address) {
    int colon = address.lastIndexOf(':');
    if (colon <= 0) {
      return false;
    }
    try {
      int port = Integer.parseInt(address.substring(colon + 1));
      for (InetAddress host : InetAddress.getAllByName(address.substring(0, colon))) {
        try (Socket probe = new Socket()) {
          probe.connect(new InetSocketAddress(host, port), PROBE_MILLIS);
          return false;
        } catch (ConnectException refused) {
          // Another address of the name may listen, as with localhost.
        }
      }
      return true;
    } catch (IOException | IllegalArgumentException other) {
      return false;
    }
  }

  /** A server may be starting, so that it is waited for; a person shall know it. */
  private void sayWhatIsWaitedFor(List<String> addresses) {
    try {
      Thread.sleep(NOTICE);
      if (!Terminal.ERR && !nothingListens(addresses)) {
        Thread.sleep(LATE_NOTICE.minus(NOTICE));
      }
      if (timeoutSeconds > NOTICE.toSeconds()) {
        System.err.printf(
            "tensorhold: no answer from %s yet; trying for %d s (--timeout);"
                + " `tensorhold server` starts a server%n",
            String.join(",", addresses), timeoutSeconds);
      }
    } catch (InterruptedException connected) {
      // There is nothing to say.
    }
  }

  Output output() {
    return new Output(json);
  }
}
