package io.tensorhold.wire.channel;

import io.netty.channel.Channel;
import io.netty.util.internal.logging.InternalLogger;
import io.netty.util.internal.logging.InternalLoggerFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.HashMap;
import java.util.Map;

/**
 * Bounds the open connections of a server, each of which takes a file descriptor and some memory.
 * Past the limit there is a reserve of half as many, so that one host whose programs leak
 * connections does not lock others out. It is for addresses below their share of the limit, each of
 * which gets up to an eighth of what it leaves free.
 */
final class ConnectionLimit {
  private static final InternalLogger log =
      InternalLoggerFactory.getInstance(ConnectionLimit.class);

  private static final int RESERVE_SHARES = 8;

  private final int most;
  private final Map<Object, Integer> open = new HashMap<>();
  private int all;
  private boolean logged;

  ConnectionLimit(int most) {
    this.most = most;
  }

  /** The client's address, as a key. */
  static Object addressOf(Channel connection) {
    InetAddress address =
        connection.remoteAddress() instanceof InetSocketAddress remote ? remote.getAddress() : null;
    return address == null ? "this host" : address;
  }

  /** Counts a registered connection until it is closed; one too many is closed at once. */
  void add(Channel connection) {
    Object from = addressOf(connection);
    if (begin(from)) {
      connection.closeFuture().addListener(closed -> end(from));
    } else {
      close(connection);
    }
  }

  /** Closes a connection past its handlers, which would wait for calls. */
  static void close(Channel connection) {
    connection
        .eventLoop()
        .execute(() -> connection.unsafe().close(connection.unsafe().voidPromise()));
  }

  /** Counts a connection from an address; false: it is over the limit. */
  synchronized boolean begin(Object from) {
    int own = open.getOrDefault(from, 0);
    int addresses = open.size() + (own == 0 ? 1 : 0);
    int free = most + most / 2 - all;
    if (all >= most && (own >= Math.max(1, most / addresses) || own * RESERVE_SHARES >= free)) {
      if (!logged) {
        logged = true;
        log.warn("connections from {} are refused: value={} limit={}", from, own + 1, most);
      }
      return false;
    }
    open.put(from, own + 1);
    all++;
    return true;
  }

  synchronized void end(Object from) {
    open.compute(from, (key, own) -> own == null || own == 1 ? null : own - 1);
    all--;
    logged = logged && all >= most / 2;
  }
}
