package io.tensorhold.server.rpc.access;

import com.google.protobuf.ByteString;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.rpc.call.Connections;
import io.tensorhold.server.rpc.call.Connections.Connection;
import io.tensorhold.wire.channel.RelayedClient;
import io.tensorhold.wire.channel.TokenHeader;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * What a caller shows of itself: a token, which counts alone if there is one, or its certificate,
 * or the user behind its Unix domain socket.
 *
 * @param server whether it has proved to be a server of the cluster
 * @param token hash of the token; null: none
 * @param names identities of its certificate or user, the most specific first
 * @param from where it is, for the audit log: {@code ADDRESS}, or {@code ADDRESS for ADDRESS} if it
 *     says that it passes on a request
 */
record Caller(boolean server, @Nullable ByteString token, List<String> names, String from) {
  private static final Principal SERVER = Principal.unlimited("server");
  private static final String FOR = " for ";
  private static final String OWN_USER = "user:" + ownUser();

  /** As the socket names it: by its number if the host has no name for it, as in containers. */
  private static String ownUser() {
    String name = System.getProperty("user.name");
    try {
      return name.equals("?") ? Files.getOwner(Path.of("/proc/self")).getName() : name;
    } catch (IOException notLinux) {
      return name;
    }
  }

  static Caller of(boolean server, Metadata headers, ServerCall<?, ?> call) {
    Connection connection = Connections.of(call);
    String token = TokenHeader.in(headers);
    String relayed = RelayedClient.in(headers);
    String from = relayed == null ? connection.client : connection.client + FOR + relayed;
    return token == null
        ? new Caller(server, null, connection.identities, from)
        : new Caller(server, connection.sha256(token), List.of(), from);
  }

  /**
   * Whose shares a {@link #from} counts for. A client that is passed on has a part of its relay's
   * share: the relay can name any client, but not choose its own address.
   */
  static List<String> addresses(String from) {
    int relayed = from.lastIndexOf(FOR);
    return relayed < 0 ? List.of(from) : List.of(from.substring(0, relayed) + FOR, from);
  }

  boolean hasToken() {
    return token != null;
  }

  /**
   * Whether the caller is the user whose process this server is, on its socket. That user can read
   * all that is stored, and needs no token to make one.
   */
  boolean runsServer() {
    return names.contains(OWN_USER);
  }

  /**
   * Who the caller is by a table; null if it shows a token that is not valid. Without a name it
   * shows nothing; a name that the table does not have has no grants.
   */
  @Nullable Principal in(AccessTable table, long unixMillis) {
    if (server) {
      return SERVER;
    }
    if (token != null) {
      return table.holder(token, unixMillis);
    }
    for (String name : names) {
      Principal known = table.named(name);
      if (known != null) {
        return known;
      }
    }
    return names.isEmpty() ? Principal.NOBODY : new Principal(names.getFirst(), List.of());
  }
}
