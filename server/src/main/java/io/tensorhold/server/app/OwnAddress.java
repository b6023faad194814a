package io.tensorhold.server.app;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.rpc.peer.ClusterClient;
import io.tensorhold.wire.channel.TlsIdentity;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Keeps this server's API address in the catalog equal to the one that it was started with. Raft
 * has addresses of its own, so a server with an unknown one would lead shards that no client finds.
 * Not thread-safe.
 */
final class OwnAddress {
  private static final Logger log = LoggerFactory.getLogger(OwnAddress.class);

  private final ClusterNode node;
  private final ClusterClient joined;
  private final @Nullable TlsIdentity tls;
  private boolean confirmed;
  private String said = "";

  OwnAddress(ClusterNode node, ClusterClient joined, @Nullable TlsIdentity tls) {
    this.node = node;
    this.joined = joined;
    this.tls = tls;
  }

  /**
   * Tells the catalog's leader the address, unless it is known. What fails is left for the next
   * call.
   *
   * @return why the server must end: the cluster refuses the address, and has none that works
   */
  Optional<StartFailure> announce() {
    ClusterMap map = node.catalog().state().map();
    Server me = node.me();
    String known = ClusterClient.address(map, me.getId());
    if (known == null ? confirmed : known.equals(me.getAddress())) {
      return Optional.empty();
    }
    // Its own address first: if all have changed, only the leader can be found, and by itself.
    List<String> addresses =
        Stream.of(
                List.of(me.getAddress()),
                joined.addresses(),
                map.getServersList().stream().map(Server::getAddress).toList())
            .flatMap(List::stream)
            .distinct()
            .toList();
    try {
      var _ = new ClusterClient(addresses, tls).rejoin(me, node.clusterId());
      confirmed = true;
      return Optional.empty();
    } catch (Refusal refusal) {
      return known == null ? Optional.empty() : refused(known, refusal);
    }
  }

  private Optional<StartFailure> refused(String known, Refusal refusal) {
    String text =
        "the cluster knows this server at %s, and has not taken its new address %s: %s"
            .formatted(known, node.me().getAddress(), refusal.text());
    if (refusal.reason() != Reason.UNAVAILABLE && !answersAt(known)) {
      return Optional.of(new StartFailure(text + "; or start it with its former address"));
    }
    if (!text.equals(said)) {
      log.warn("{}; retrying", text);
      said = text;
    }
    return Optional.empty();
  }

  /** The former address may be another name of the new one. */
  private boolean answersAt(String address) {
    try {
      return new ClusterClient(List.of(address), tls)
          .map()
          .getAnsweredBy()
          .equals(node.me().getId());
    } catch (Refusal silent) {
      return false;
    }
  }
}
