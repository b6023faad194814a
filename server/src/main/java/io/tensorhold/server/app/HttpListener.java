package io.tensorhold.server.app;

import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.admin.StatusPages;
import io.tensorhold.wire.TlsFiles;
import io.tensorhold.wire.frame.Frame;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.ServiceLoader;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Serves the cluster's models over HTTP. It runs in the server's process, but is a client of the
 * cluster like any other. Found by {@link ServiceLoader}, so that the server needs nothing of it.
 */
public interface HttpListener {
  /**
   * Starts to listen.
   *
   * @param server host:port of this server for clients
   * @param hosts more names of this server, as {@code http.hosts} has them
   * @param tls the server's own files; {@link TlsFiles#NONE}: no TLS
   * @param clientAuthority authorities of the certificates that clients have to show; blank: none
   * @param pages of this server, for monitoring
   * @param blocks of this server
   * @param uploads where uploaded files wait for their commit
   * @return stops it
   */
  AutoCloseable listen(
      InetSocketAddress address,
      String server,
      String hosts,
      TlsFiles tls,
      String clientAuthority,
      Pages pages,
      Blocks blocks,
      Disk uploads)
      throws IOException;

  /**
   * A folder of the listener's own, which need not exist.
   *
   * @param available bytes that are free there beyond the server's reserve
   */
  record Disk(Path folder, LongSupplier available) {}

  /** Pages by path. */
  @FunctionalInterface
  interface Pages {
    /** No page at all. */
    Pages NONE = path -> null;

    /** The page at a path; null if there is none. */
    StatusPages.@Nullable Page page(String path) throws IOException;
  }

  /**
   * Blocks where they lie in this server's memory, so that they need not be copied. Nobody's rights
   * are checked.
   */
  @FunctionalInterface
  interface Blocks {
    /** No block at all: a client has to pull them. */
    Blocks NONE = request -> null;

    /** The blocks in the requested order, to be closed; null if this server can't answer alone. */
    @Nullable Frame<PullHeader> pull(PullRequest request);
  }

  /** The listener that is installed. */
  static HttpListener installed() {
    return ServiceLoader.load(HttpListener.class)
        .findFirst()
        .orElseThrow(
            () ->
                new StartFailure(
                    "http.listen: tensorhold-http.jar is not on the class path: add it, or leave the key empty"));
  }
}
