package io.tensorhold.server;

import java.io.IOException;
import java.net.BindException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.concurrent.ThreadLocalRandom;

/** Ports for servers of tests. */
public final class FreePort {
  /** Below the ports of other modules' tests, which run at the same time. */
  private static final int FIRST = 12_000;

  private static final int PORTS = 8000;

  /** They are given in turn: one whose server does not listen yet seems free. */
  private static int next = ThreadLocalRandom.current().nextInt(PORTS);

  private FreePort() {}

  /**
   * A port that is free, and that the system gives to no outgoing connection before a server
   * listens there, or while it is dead.
   */
  public static synchronized int find() throws IOException {
    while (true) {
      int port = FIRST + next++ % PORTS;
      try (var _ = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
        return port;
      } catch (BindException taken) {
        // Another may be free.
      }
    }
  }
}
