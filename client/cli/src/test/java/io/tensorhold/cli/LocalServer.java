package io.tensorhold.cli;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.server.app.HttpListener;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.server.app.TensorholdServer;
import io.tensorhold.wire.TlsFiles;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.function.LongSupplier;

/** A server in this process, for tests that kill nobody. Its start takes a second. */
final class LocalServer implements AutoCloseable {
  private final String address;
  private final String http;
  private final Runnable stop;

  /**
   * The server of {@link SharedServer}, without models, for a test that restarts nothing and needs
   * no settings of its own. Closing it deletes the models.
   */
  static LocalServer shared() {
    return new LocalServer(SharedServer.address());
  }

  private LocalServer(String shared) {
    address = shared;
    http = SharedServer.http();
    stop = SharedServer::clear;
  }

  LocalServer(Path data, String memoryBudget) throws IOException {
    this(data, memoryBudget, "1MiB");
  }

  LocalServer(Path data, String memoryBudget, String reserve) throws IOException {
    this(data, memoryBudget, reserve, 4);
  }

  LocalServer(Path data, String memoryBudget, String reserve, int shards) throws IOException {
    this(data, "", "", memory(memoryBudget), reserve, shards, 0, ServerConfig.DEFAULTS.tls());
  }

  /** Another server of a cluster. */
  static LocalServer joining(LocalServer member, Path data, ServerConfig.Tls tls)
      throws IOException {
    return new LocalServer(data, "", member.address(), memory("64MiB"), "1MiB", 4, 0, tls);
  }

  /** One that joins with an address where the others don't reach it, and so gets no catalog. */
  static LocalServer joiningAs(String advertised, LocalServer member, Path data)
      throws IOException {
    return new LocalServer(
        data,
        advertised,
        member.address(),
        memory("64MiB"),
        "1MiB",
        4,
        0,
        ServerConfig.DEFAULTS.tls());
  }

  /** One that clients reach at another address, and not through a socket of this machine. */
  static LocalServer behind(String advertised, Path data) throws IOException {
    return new LocalServer(
        data, advertised, "", memory("64MiB"), "1MiB", 4, 0, ServerConfig.DEFAULTS.tls());
  }

  /** One whose catalog may take so much of the heap. */
  static LocalServer withCatalog(Path data, String bytes) throws IOException {
    ServerConfig.Memory memory = new ServerConfig.Memory("64MiB", "8MiB", bytes);
    return new LocalServer(data, "", "", memory, "1MiB", 1, 0, ServerConfig.DEFAULTS.tls());
  }

  /** One with so much memory for gradients that wait for other ranks. */
  static LocalServer withGradientBuffer(Path data, String bytes) throws IOException {
    ServerConfig d = ServerConfig.DEFAULTS;
    ServerConfig.Training training = new ServerConfig.Training(bytes, d.training().evictInterval());
    return new LocalServer(data, "", "", memory("64MiB"), "1MiB", 1, 0, d.tls(), training);
  }

  /** One that compares replicas again after so many milliseconds. */
  static LocalServer comparing(Path data, int interval) throws IOException {
    return new LocalServer(
        data, "", "", memory("64MiB"), "1MiB", 1, interval, ServerConfig.DEFAULTS.tls());
  }

  private static ServerConfig.Memory memory(String budget) {
    return new ServerConfig.Memory(budget, "8MiB");
  }

  LocalServer(Path data, ServerConfig.Tls tls) throws IOException {
    this(data, "", "", memory("64MiB"), "1MiB", 4, 0, tls);
  }

  private LocalServer(
      Path data,
      String advertised,
      String join,
      ServerConfig.Memory memory,
      String reserve,
      int shards,
      int compareInterval,
      ServerConfig.Tls tls)
      throws IOException {
    this(
        data,
        advertised,
        join,
        memory,
        reserve,
        shards,
        compareInterval,
        tls,
        ServerConfig.DEFAULTS.training());
  }

  private LocalServer(
      Path data,
      String advertised,
      String join,
      ServerConfig.Memory memory,
      String reserve,
      int shards,
      int compareInterval,
      ServerConfig.Tls tls,
      ServerConfig.Training training)
      throws IOException {
    address = "127.0.0.1:" + LocalCluster.freePort();
    http = "127.0.0.1:" + LocalCluster.freePort();
    ServerConfig d = ServerConfig.DEFAULTS;
    TensorholdServer server =
        TensorholdServer.start(
            new ServerConfig(
                data.toString(),
                address,
                advertised,
                advertised.isEmpty(),
                join,
                shards,
                1,
                new ServerConfig.Raft(
                    "127.0.0.1:" + LocalCluster.freePort(),
                    "",
                    1000,
                    2000,
                    "64MiB",
                    64,
                    "0B",
                    compareInterval,
                    "always",
                    1000,
                    "inside"),
                tls,
                memory,
                new ServerConfig.Disk(reserve),
                training,
                d.metrics(),
                new ServerConfig.Http(http),
                d.log(),
                d.upgrade()));
    stop = server::close;
  }

  String address() {
    return address;
  }

  /** Where it answers over HTTP. */
  String http() {
    return http;
  }

  TensorholdClient connect() {
    return TensorholdClient.connect(address);
  }

  @Override
  public void close() {
    stop.run();
  }

  /** An HTTP listener for a server that has none of its blocks in memory, as another server's. */
  static AutoCloseable listenBeside(String server, int port, Path uploads, LongSupplier space)
      throws IOException {
    return HttpListener.installed()
        .listen(
            new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
            server,
            "",
            TlsFiles.NONE,
            "",
            HttpListener.Pages.NONE,
            HttpListener.Blocks.NONE,
            new HttpListener.Disk(uploads, space));
  }
}
