package io.tensorhold.server.rpc.call;

import com.google.protobuf.ByteString;
import io.grpc.Attributes;
import io.grpc.Context;
import io.grpc.Grpc;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.ServerBuilder;
import io.grpc.ServerCall;
import io.grpc.ServerStreamTracer;
import io.grpc.ServerTransportFilter;
import io.grpc.Status;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TlsIdentity;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSession;
import org.jspecify.annotations.Nullable;

/** The connection of each call, so that limits can apply to each client. */
public final class Connections {
  private static final String OURS = "tensorhold.";
  private static final Attributes.Key<Connection> OF_TRANSPORT =
      Attributes.Key.create("tensorhold-connection");
  private static final Context.Key<Call> OF_CALL = Context.key("tensorhold-call");

  /** Of the longest token that a connection keeps; clients can send 64 KiB. */
  private static final int TOKEN_CHARACTERS = 512;

  private Connections() {}

  /**
   * Attaches a connection to the calls of a server, each with a share of the threads, and measures
   * the calls.
   *
   * @param open counts those of all the process's servers
   * @param tls of this server; null: none
   */
  public static void install(
      ServerBuilder<?> server,
      FairExecutor threads,
      TrafficCounters traffic,
      OpenCalls open,
      @Nullable TlsIdentity tls) {
    server.addTransportFilter(
        new ServerTransportFilter() {
          @Override
          public Attributes transportReady(Attributes transport) {
            Connection connection =
                new Connection(
                    threads.share(),
                    threads.nextClient(),
                    nameOf(transport),
                    TransportIdentities.of(transport, tls));
            return transport.toBuilder().set(OF_TRANSPORT, connection).build();
          }

          @Override
          public void transportTerminated(@Nullable Attributes transport) {
            // null, or without a connection, if its handshake has not ended
            Connection connection = transport == null ? null : transport.get(OF_TRANSPORT);
            if (connection != null) {
              connection.closed = true;
            }
          }
        });
    server.addStreamTracerFactory(
        new ServerStreamTracer.Factory() {
          @Override
          public ServerStreamTracer newServerStreamTracer(String method, Metadata headers) {
            return new Call(traffic, open);
          }
        });
  }

  /** The client, for logs: the address of its host, and the name in its certificate. */
  private static String nameOf(Attributes transport) {
    String host =
        transport.get(Grpc.TRANSPORT_ATTR_REMOTE_ADDR) instanceof InetSocketAddress address
            ? address.getAddress().getHostAddress()
            : "this host";
    SSLSession session = transport.get(Grpc.TRANSPORT_ATTR_SSL_SESSION);
    try {
      return session == null ? host : session.getPeerPrincipal().getName() + " on " + host;
    } catch (SSLPeerUnverifiedException anonymous) {
      return host;
    }
  }

  /** The connection of a call. */
  public static Connection of(ServerCall<?, ?> call) {
    Connection connection = call.getAttributes().get(OF_TRANSPORT);
    return connection == null ? new Connection(Runnable::run) : connection;
  }

  /** A client's connection, with its counters. */
  public static final class Connection {
    final ResponseMemory.Share answers = new ResponseMemory.Share();

    /** Number of {@link SharedMemories} of the client. */
    final AtomicInteger memories = new AtomicInteger();

    /** Identifies the connection. Consecutive ones differ in their lowest bits too. */
    public final int number;

    /** Who the client is, for logs. */
    public final String client;

    /** See {@link TransportIdentities}. */
    public final List<String> identities;

    private final Executor threads;
    private volatile @Nullable ShownToken shown;
    private volatile boolean closed;

    private record ShownToken(String text, ByteString sha256) {}

    Connection(Executor threads) {
      this(threads, 0, "unknown", List.of());
    }

    private Connection(Executor threads, int number, String client, List<String> identities) {
      this.threads = threads;
      this.number = number;
      this.client = client;
      this.identities = identities;
    }

    /** Whether it has ended. The client may live on, and have others. */
    public boolean closed() {
      return closed;
    }

    /** The hash of a token, which is that of the client's last call as a rule. */
    public ByteString sha256(String token) {
      ShownToken last = shown;
      if (last == null || !last.text.equals(token)) {
        last = new ShownToken(token, ByteString.copyFrom(BearerToken.sha256(token)));
        shown = token.length() > TOKEN_CHARACTERS ? null : last;
      }
      return last.sha256;
    }

    /** Runs tasks of the client's calls, some at once. No task may wait for another one. */
    public Executor threads() {
      return threads;
    }
  }

  /** A call in progress. gRPC passes its context to what runs for it. */
  public static final class Call extends ServerStreamTracer {
    private final long begun = System.nanoTime();
    private final @Nullable TrafficCounters traffic;
    private final CallHeap heap;
    private @Nullable DurationHistogram durations;
    private @Nullable Connection connection;
    private Context.@Nullable CancellableContext context;
    private volatile Supplier<Principal> caller = () -> Principal.unlimited("");
    private volatile Runnable recheck = () -> {};
    private volatile @Nullable CallerLimits limits;
    private long inFlight;
    private boolean over;

    private Call(@Nullable TrafficCounters traffic, @Nullable OpenCalls open) {
      this.traffic = traffic;
      this.heap = new CallHeap(open, () -> connection().client);
    }

    /** The present call. */
    public static Call current() {
      Call call = OF_CALL.get();
      return call == null ? new Call(null, null) : call;
    }

    public Connection connection() {
      Connection known = connection;
      if (known == null) {
        known = new Connection(Runnable::run);
        connection = known;
      }
      return known;
    }

    /** Who calls, and what it may do now. */
    public Principal caller() {
      return caller.get();
    }

    /** Sets who calls. */
    public void setCaller(Supplier<Principal> who) {
      caller = who;
    }

    /** Sets what throws if the caller could not send the call's requests any more. */
    public void setRecheck(Runnable check) {
      recheck = check;
    }

    /** Refuses a call that has waited, and whose grant has ended meanwhile. */
    void requireStillAllowed() {
      recheck.run();
    }

    /** Sets the limits that the call shares with others of its caller. */
    public void setLimits(CallerLimits shared) {
      limits = shared;
    }

    /** Whether no more may be sent now; {@code then} runs when it is time to ask again. */
    boolean mustWait(Runnable then) {
      CallerLimits shared = limits;
      return shared != null && shared.mustWait(then);
    }

    /** Counts bytes of unacknowledged pushes and unread answers, until the call has ended. */
    void addInFlight(long more) {
      CallerLimits shared = limits;
      if (shared != null) {
        synchronized (this) {
          if (over) {
            return;
          }
          inFlight += more;
        }
        shared.addInFlight(more);
      }
    }

    /** Whether there are such bytes. */
    public synchronized boolean hasInFlight() {
      return inFlight > 0;
    }

    /** Its share of the open calls. */
    public CallHeap heap() {
      return heap;
    }

    /**
     * Counts heap of the method among the open calls, until the call has ended.
     *
     * @throws io.tensorhold.server.base.Refusal if its client has too many
     */
    public void keep(long bytes) {
      heap.keepWhileOpen(bytes);
    }

    private void end() {
      CallerLimits shared = limits;
      if (shared != null) {
        long left;
        synchronized (this) {
          over = true;
          left = inFlight;
          inFlight = 0;
        }
        shared.addInFlight(-left);
      }
    }

    @Override
    public Context filterContext(Context root) {
      context = root.withCancellation();
      return context.withValue(OF_CALL, this);
    }

    @Override
    public void serverCallStarted(ServerCallInfo<?, ?> call) {
      connection = call.getAttributes().get(OF_TRANSPORT);
      MethodDescriptor<?, ?> method = call.getMethodDescriptor();
      // A stream lasts as long as its client: what it carries is measured where it is answered.
      if (traffic != null
          && method.getType() != MethodType.BIDI_STREAMING
          && method.getFullMethodName().startsWith(OURS)) {
        durations = traffic.durations(method.getFullMethodName());
      }
    }

    @Override
    public void streamClosed(Status status) {
      heap.streamClosed();
      end();
      if (durations != null) {
        durations.recordSince(begun);
      }
    }

    /**
     * Resets the call's stream, dropping what the transport still has to send. An error that was
     * sent before may not reach the client any more.
     */
    void reset(String why) {
      if (context != null) {
        // gRPC resets the stream of a call that timed out, and of no other.
        context.cancel(new TimeoutException(why));
      }
    }
  }
}
