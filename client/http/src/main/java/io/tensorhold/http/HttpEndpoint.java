package io.tensorhold.http;

import io.netty.bootstrap.ServerBootstrap;
import io.netty.channel.Channel;
import io.netty.channel.ChannelInitializer;
import io.netty.channel.ChannelOption;
import io.netty.channel.ChannelPipeline;
import io.netty.channel.EventLoopGroup;
import io.netty.channel.MultiThreadIoEventLoopGroup;
import io.netty.channel.WriteBufferWaterMark;
import io.netty.channel.nio.NioIoHandler;
import io.netty.channel.socket.nio.NioServerSocketChannel;
import io.netty.handler.codec.http.HttpHeaderNames;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.netty.handler.codec.http.HttpServerKeepAliveHandler;
import io.netty.handler.flow.FlowControlHandler;
import io.netty.handler.ssl.ClientAuth;
import io.netty.handler.ssl.SslContext;
import io.netty.handler.ssl.SslContextBuilder;
import io.netty.handler.stream.ChunkedWriteHandler;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.server.admin.StatusPages;
import io.tensorhold.server.app.HttpListener;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import io.tensorhold.wire.channel.RelayedClient;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Listens for HTTP/1.1, under TLS if the server has a certificate. */
public final class HttpEndpoint implements HttpListener {
  private static final Logger log = LoggerFactory.getLogger(HttpEndpoint.class);

  /** What is handed to a socket at a time, of {@link ChunkedBody}. */
  private static final WriteBufferWaterMark WATER_MARK =
      new WriteBufferWaterMark(32 << 10, 64 << 10);

  private static final long QUIET_NANOS = TimeUnit.MINUTES.toNanos(1);

  /** Paths whose own calls would not put a stranger's address into the audit log. */
  private static final List<String> FIGURES =
      List.of("/metrics", "/console/cluster", "/console/training");

  /** They only copy to sockets, and encrypt. */
  private static final int THREADS =
      Math.clamp(Runtime.getRuntime().availableProcessors() / 4, 1, 8);

  @Override
  public AutoCloseable listen(
      InetSocketAddress address,
      String server,
      String hosts,
      TlsFiles tls,
      String clientAuthority,
      Pages pages,
      Blocks blocks,
      Disk uploads)
      throws IOException {
    return new Listening(
        pages,
        blocks,
        new Spool(uploads, System::nanoTime),
        address,
        tls.certificate() == null ? new HostNames(server, hosts, HostNames.resolver()) : null,
        // Not the defaults, which read the environment: its token is for joining, and may be gone.
        new ClientOptions(List.of(server), Duration.ofSeconds(30), 64 << 20, tls, BearerToken.NONE),
        tlsContext(tls, clientAuthority));
  }

  private static @Nullable SslContext tlsContext(TlsFiles tls, String clientAuthority)
      throws IOException {
    if (tls.certificate() == null) {
      return null;
    }
    boolean mutual = !clientAuthority.isBlank();
    TlsIdentity identity =
        mutual ? TlsIdentity.ofServer(tls, Path.of(clientAuthority)) : TlsIdentity.ofServer(tls);
    return SslContextBuilder.forServer(identity.keyManager())
        .trustManager(identity.trustManager())
        .clientAuth(mutual ? ClientAuth.REQUIRE : ClientAuth.NONE)
        .build();
  }

  private static final class Listening implements AutoCloseable {
    private final Pages pages;
    private final Callers callers;
    private final EventLoopGroup loops =
        new MultiThreadIoEventLoopGroup(THREADS, NioIoHandler.newFactory());
    private final HttpLimits limits = new HttpLimits();
    private final FileHashes hashes = new FileHashes(limits.descriptions);
    private final HubApi hub;
    private final HubUploads uploads;
    private final Console console;

    /** Null: the server's certificate names it, and browsers check that. */
    private final @Nullable HostNames names;

    /** When it was last said that connections are refused. */
    private volatile long warned = System.nanoTime() - QUIET_NANOS;

    Listening(
        Pages pages,
        Blocks blocks,
        Spool spool,
        InetSocketAddress address,
        @Nullable HostNames names,
        ClientOptions cluster,
        @Nullable SslContext tls)
        throws IOException {
      this.pages = pages;
      this.names = names;
      ModelHandleCache handles = new ModelHandleCache();
      Revisions revisions = new Revisions(handles, limits.descriptions);
      this.console = new Console(handles, revisions);
      this.hub = new HubApi(revisions, hashes, blocks, limits);
      this.callers = new Callers(cluster);
      this.uploads = new HubUploads(callers, revisions, hashes, spool, limits);
      var _ =
          loops.scheduleAtFixedRate(
              () -> Thread.startVirtualThread(spool::expire), 1, 1, TimeUnit.MINUTES);
      ServerBootstrap bootstrap =
          new ServerBootstrap()
              .group(loops)
              .channel(NioServerSocketChannel.class)
              .childOption(ChannelOption.AUTO_READ, false)
              .childOption(ChannelOption.WRITE_BUFFER_WATER_MARK, WATER_MARK)
              .childHandler(
                  new ChannelInitializer<Channel>() {
                    @Override
                    protected void initChannel(Channel channel) {
                      initialize(channel, tls);
                    }
                  });
      try {
        bootstrap.bind(address).sync();
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new IOException(e);
      }
    }

    private void initialize(Channel channel, @Nullable SslContext tls) {
      Object client = Shares.of(channel.remoteAddress());
      if (!limits.connections.take(client, 1)) {
        if (System.nanoTime() - warned > QUIET_NANOS) {
          warned = System.nanoTime();
          log.warn(
              "http.listen: too many connections, some are refused: {}", channel.remoteAddress());
        }
        var _ = channel.close();
        return;
      }
      Backlog backlog = new Backlog();
      Requests requests = new Requests(limits, backlog, this::answer);
      // A request may still wait for its turn: the limit is of such threads, too.
      var _ =
          channel
              .closeFuture()
              .addListener(closed -> requests.whenIdle(() -> limits.connections.free(client, 1)));
      channel.config().setRecvByteBufAllocator(new ReadSize());
      ChannelPipeline pipeline = channel.pipeline();
      if (tls != null) {
        pipeline.addLast(tls.newHandler(channel.alloc()));
      }
      pipeline
          .addLast(Backlog.codec())
          .addLast(backlog)
          .addLast(new FlowControlHandler()) // one request at a time
          .addLast(new HttpServerKeepAliveHandler())
          .addLast(new ChunkedWriteHandler())
          .addLast(requests);
    }

    /** Returns whether the connection can be used again. */
    private boolean answer(Exchange exchange) {
      return RelayedClient.calling(exchange.from(), () -> answerFor(exchange));
    }

    private boolean answerFor(Exchange exchange) {
      try {
        if (!health(exchange) && !console.file(exchange) && !uploads.receive(exchange)) {
          exchange.work();
          Callers.Caller caller = callers.begin(exchange.token());
          try {
            requireOwnName(caller.client, exchange);
            String paced = callers.paced(caller);
            if (paced != null) {
              exchange.pace(paced);
            }
            HubUploads.Change change = uploads.route(exchange);
            if (change != null) {
              Callers.requireKnown(caller);
              exchange.lookUp(() -> change.answer(caller.client));
              return true;
            }
            if (exchange.is(HttpMethod.POST) && hasForm(exchange.path())) {
              Callers.requireKnown(caller);
              exchange.readForm();
            } else if (FIGURES.contains("/" + String.join("/", exchange.path()))) {
              Callers.requireKnown(caller);
            }
            exchange.lookUp(() -> answer(caller.client, exchange));
          } finally {
            callers.end(caller);
          }
        }
        return true;
      } catch (TensorholdException e) {
        return refused(exchange, e);
      } catch (Requests.TooLargeException e) {
        return refused(
            exchange, new TensorholdException("REQUEST_TOO_LARGE", String.valueOf(e.getMessage())));
      } catch (IOException e) {
        log.debug("HTTP {}", logged(exchange), e);
      } catch (RuntimeException | Error e) {
        log.warn("HTTP {}: {}", logged(exchange), e.toString());
        failed(exchange);
      } finally {
        exchange.rest();
      }
      return false;
    }

    private static boolean hasForm(List<String> path) {
      return path.getFirst().equals("console") || path.contains("paths-info");
    }

    /** The path, without the secret of an upload's link. */
    private static String logged(Exchange exchange) {
      return exchange.rawPath().replaceFirst("^/uploads/[^/]+$", "/uploads/…");
    }

    /** Probes get their answer whatever else is going on, and without a token. */
    private boolean health(Exchange exchange) throws IOException {
      String path = exchange.rawPath();
      return (path.equals("/livez") || path.equals("/readyz")) && page(exchange);
    }

    /** See {@link HostNames}; with access control, a page of another site lacks a token. */
    private void requireOwnName(TensorholdClient client, Exchange exchange) {
      String host = exchange.header(HttpHeaderNames.HOST);
      if (names != null && !names.include(host) && !client.access().whoAmI().getEnforced()) {
        throw new TensorholdException(
            "HOST_UNKNOWN",
            ("this server is open to everybody, and not known as %s: ask for it by its address, or"
                    + " set http.hosts to that name")
                .formatted(host));
      }
    }

    private void answer(TensorholdClient client, Exchange exchange) throws IOException {
      if (!metrics(client, exchange)
          && !hub.handle(client, exchange)
          && !console.handle(client, exchange)) {
        String text = "there is nothing at " + exchange.rawPath() + "\n";
        exchange.send(
            HttpResponseStatus.NOT_FOUND,
            "text/plain; charset=utf-8",
            text.getBytes(StandardCharsets.UTF_8));
      }
    }

    /** Answers with the server's figures. They name models, which not everybody may see. */
    private boolean metrics(TensorholdClient client, Exchange exchange) throws IOException {
      if (!exchange.rawPath().equals("/metrics")) {
        return false;
      }
      requireOperator(client);
      return page(exchange);
    }

    private boolean page(Exchange exchange) throws IOException {
      StatusPages.Page page = pages.page(exchange.rawPath());
      if (page != null) {
        exchange.send(
            HttpResponseStatus.valueOf(page.status()),
            page.type(),
            page.text().getBytes(StandardCharsets.UTF_8));
      }
      return page != null;
    }

    private static void requireOperator(TensorholdClient client) {
      if (!Console.caller(client).operates()) {
        throw new TensorholdException(
            "PERMISSION_DENIED",
            "/metrics is for operators; metrics.listen has it without a token");
      }
    }

    private static boolean refused(Exchange exchange, TensorholdException error) {
      if (exchange.answered()) {
        log.info("HTTP {} ends early: {}", logged(exchange), error.getMessage());
        return false;
      }
      try {
        Answers.refuse(exchange, error);
        return true;
      } catch (IOException e) {
        return false;
      }
    }

    /** Says that the server has failed, unless an answer has begun. The cause is for its log. */
    private static void failed(Exchange exchange) {
      if (exchange.answered()) {
        return;
      }
      try {
        exchange.set(HttpHeaderNames.CONNECTION, "close");
        Answers.refuse(
            exchange,
            HttpResponseStatus.INTERNAL_SERVER_ERROR,
            "INTERNAL",
            "the server has failed at this request: see its log");
      } catch (IOException e) {
        log.debug("HTTP {}", logged(exchange), e);
      }
    }

    @Override
    public void close() {
      var _ = loops.shutdownGracefully(0, 5, TimeUnit.SECONDS).awaitUninterruptibly();
      hashes.close();
      callers.close();
    }
  }
}
