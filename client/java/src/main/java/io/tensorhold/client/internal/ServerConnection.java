package io.tensorhold.client.internal;

import io.grpc.ConnectivityState;
import io.grpc.ManagedChannel;
import io.grpc.StatusRuntimeException;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.Sockets;
import io.tensorhold.wire.channel.TlsIdentity;
import io.tensorhold.wire.channel.TokenHeader;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * The channels to one server: over TCP, and over a Unix domain socket with shared memory once the
 * server has turned out to run on this host.
 *
 * <p>A server tells all clients the path of its socket. On another host that path leads nowhere, or
 * to another server with its data at the same place, so the socket is used only if the server that
 * answers there has the same id. Ids of servers are random and never reused. They are no secret, so
 * a client with a token or TLS first checks who controls the path.
 */
public final class ServerConnection implements AutoCloseable {
  private static final int HELLO_SECONDS = 1;

  /** How long a connection may hold memory that its caller wants back. */
  private static final long RECALL_NANOS = 1_000_000_000;

  private final String address;
  private final String host;
  private final TokenHeader token;
  private final boolean secured;
  private final Sockets sockets = new Sockets();
  private final ManagedChannel tcp;
  private final ManagedChannel heartbeats;
  private final List<Recall> recalls = new ArrayList<>();
  private volatile @Nullable Local local;
  private boolean closed;

  private record Local(ManagedChannel channel, ManagedChannel heartbeats, SharedSlots slots) {}

  private record Recall(CallerMemory memory, long since) {}

  /**
   * A connection that is opened when it is first used.
   *
   * @param tls null: without TLS
   * @param token shown with each call
   */
  public ServerConnection(
      String address, String host, int port, @Nullable TlsIdentity tls, BearerToken token) {
    this.address = address;
    this.host = host;
    this.token = new TokenHeader(token);
    this.secured = tls != null || !token.text().isEmpty();
    var builder =
        ChannelSettings.client(host, port, tls, sockets)
            .intercept(this.token, AnswerGate.INTERCEPTOR)
            .disableRetry(); // gRPC would buffer messages, whose memory may change before a retry
    this.tcp = builder.build();
    this.heartbeats = builder.build();
  }

  /** The server's {@code host:port}. */
  public String address() {
    return address;
  }

  /** The channel to use now. */
  public ManagedChannel channel() {
    Local near = local;
    return near != null ? near.channel : tcpChannel();
  }

  /**
   * The channel over TCP. Callers pause between attempts themselves; gRPC's own backoff grows to
   * two minutes, in which a restarted server would go on seeming dead.
   */
  public ManagedChannel tcpChannel() {
    return withoutBackoff(tcp);
  }

  /**
   * The channel for heartbeats and polls of steps. It is one of their own: a busy server may not
   * read a connection with large pushes for longer than a lease.
   */
  public ManagedChannel heartbeatChannel() {
    Local near = local;
    if (near == null) {
      return withoutBackoff(heartbeats);
    }
    // If the socket's file is gone, only the connection that is open goes on.
    boolean fails = near.heartbeats.getState(false) == ConnectivityState.TRANSIENT_FAILURE;
    return fails ? near.channel : near.heartbeats;
  }

  private static ManagedChannel withoutBackoff(ManagedChannel channel) {
    if (channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE) {
      channel.resetConnectBackoff();
    }
    return channel;
  }

  /** As {@link SharedSlots#take}; null if no memory is shared with the server. */
  public SharedSlots.@Nullable Slot slot(long bytes, boolean another) {
    Local near = local;
    return near == null ? null : near.slots.take(bytes, another);
  }

  /** Whether memory is shared with the server now; asking for it starts the sharing. */
  public boolean sharesMemory() {
    Local near = local;
    return near != null && near.slots.ready();
  }

  /** Whether the server is reached over a Unix domain socket. */
  public boolean isLocal() {
    return local != null;
  }

  /** Tries the socket that the server names in its map; TCP remains if anything fails. */
  public void tryLocal(ClusterMap answer, boolean sharesMemory) {
    if (local != null || !mayUseSocket(answer)) {
      return;
    }
    var builder =
        ChannelSettings.local(Path.of(answer.getLocalSocket()), sockets, () -> mayUseSocket(answer))
            .intercept(token, AnswerGate.INTERCEPTOR)
            .disableRetry(); // see the constructor
    ManagedChannel channel = builder.build();
    ManagedChannel beats = builder.build();
    boolean same = false;
    try {
      ClusterMap hello =
          ClusterGrpc.newBlockingStub(channel)
              .withOption(TokenHeader.WITHHELD, true) // another cluster's server may answer
              .withDeadlineAfter(HELLO_SECONDS, TimeUnit.SECONDS)
              .getClusterMap(GetClusterMapRequest.getDefaultInstance());
      same =
          !hello.getAnsweredBy().isEmpty() && hello.getAnsweredBy().equals(answer.getAnsweredBy());
    } catch (StatusRuntimeException unreachable) {
      // TCP remains.
    } finally {
      if (!same || !use(new Local(channel, beats, new SharedSlots(channel, sharesMemory)))) {
        channel.shutdownNow();
        beats.shutdownNow();
      }
    }
  }

  private boolean mayUseSocket(ClusterMap answer) {
    try {
      Path socket = Path.of(answer.getLocalSocket());
      return !answer.getLocalSocket().isEmpty()
          && Files.exists(socket)
          && (!secured || SocketPaths.isTrusted(socket, host));
    } catch (InvalidPathException ofAnotherSystem) {
      return false;
    }
  }

  private synchronized boolean use(Local near) {
    if (closed || local != null) {
      return false;
    }
    local = near;
    return true;
  }

  /** Goes back to TCP; false if the server was not reached over a socket. */
  public synchronized boolean dropLocal() {
    Local near = local;
    local = null;
    if (near != null) {
      near.slots.close(); // its call would keep the channel open
      near.channel.shutdown();
      near.heartbeats.shutdown();
    }
    return near != null;
  }

  /**
   * Makes the connection release a caller's memory soon. A canceled stream drops its buffers, but
   * not those that wait for the socket of a server that reads nothing: such a connection is cut
   * after a second, and its other requests are sent again on the next one.
   */
  public void recall(CallerMemory memory) {
    synchronized (recalls) {
      recalls.add(new Recall(memory, System.nanoTime()));
    }
  }

  /** Cuts the connection if it has held recalled memory for too long. */
  public void sweep() {
    sweep(RECALL_NANOS);
  }

  private void sweep(long patience) {
    long now = System.nanoTime();
    boolean stuck;
    synchronized (recalls) {
      recalls.removeIf(recall -> !recall.memory.inUse());
      stuck = recalls.stream().anyMatch(recall -> now - recall.since >= patience);
    }
    if (stuck) {
      sockets.cut();
    }
  }

  @Override
  public void close() {
    Local near;
    synchronized (this) {
      closed = true;
      near = local;
    }
    if (near != null) {
      near.channel.shutdownNow();
      near.heartbeats.shutdownNow();
    }
    tcp.shutdownNow();
    heartbeats.shutdownNow();
    sweep(0);
  }
}
