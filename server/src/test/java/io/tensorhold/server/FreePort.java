package io.tensorhold.server;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.BindException;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.SocketException;
import java.util.concurrent.ThreadLocalRandom;

/** Ports for servers of tests. */
public final class FreePort {
  /** Below the ports of other modules' tests, which run at the same time. */
  private static final int FIRST = 12_000;

  private static final int RANGES = 8;
  private static final int PORTS = 1000;

  /** The UDP port of its first number claims a range for this process. */
  private static final DatagramSocket RANGE = claimRange();

  /** They are given in turn: one whose server does not listen yet seems free. */
  private static int next = ThreadLocalRandom.current().nextInt(PORTS);

  private FreePort() {}

  private static DatagramSocket claimRange() {
    for (int range = RANGES - 1; ; range--) {
      try {
        return new DatagramSocket(FIRST + range * PORTS, InetAddress.getLoopbackAddress());
      } catch (SocketException taken) {
        if (range == 0) {
          throw new UncheckedIOException("other processes have all ports for tests", taken);
        }
      }
    }
  }

  /**
   * A port that is free, and that the system gives to no outgoing connection before a server
   * listens there, or while it is dead.
   */
  public static synchronized int find() throws IOException {
    while (true) {
      int port = RANGE.getLocalPort() + next++ % PORTS;
      try (var _ = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
        return port;
      } catch (BindException taken) {
        // Another may be free.
      }
    }
  }
}
