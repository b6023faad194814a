package io.tensorhold.simulation.net;

import io.tensorhold.wire.channel.TlsIdentity;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Replaces {@link io.tensorhold.wire.channel.ChannelSettings} in simulated code: channels and
 * servers of the {@link SimulatedNetwork}.
 */
public final class SimulatedTransport {
  private SimulatedTransport() {}

  /** A channel to a server. */
  public static SimulatedChannelBuilder client(String host, int port) {
    return client(host, port, null);
  }

  /** A channel to a server. */
  public static SimulatedChannelBuilder client(String host, int port, @Nullable TlsIdentity tls) {
    return client(host, port, tls, new SimulatedSockets());
  }

  /** A channel to a server. */
  public static SimulatedChannelBuilder client(
      String host, int port, @Nullable TlsIdentity tls, SimulatedSockets sockets) {
    return new SimulatedChannelBuilder(host + ":" + port, sockets);
  }

  /** A channel to a server on this host. */
  public static SimulatedChannelBuilder local(Path socket) {
    return local(socket, new SimulatedSockets(), () -> true);
  }

  /** The same; simulated sockets never change their owners. */
  public static SimulatedChannelBuilder local(
      Path socket, SimulatedSockets sockets, BooleanSupplier trusted) {
    return new SimulatedChannelBuilder(socket.toString(), sockets);
  }

  /** A server for clients on its host. */
  public static SimulatedServerBuilder localServer(Path socket) {
    return new SimulatedServerBuilder(socket.toString());
  }

  /** A server at an address. */
  public static SimulatedServerBuilder server(InetSocketAddress listen) {
    return new SimulatedServerBuilder(listen.getHostString() + ":" + listen.getPort());
  }

  /** A server at an address. */
  public static SimulatedServerBuilder server(
      InetSocketAddress listen, TlsIdentity tls, boolean clientsShowCertificates) {
    return server(listen);
  }
}
