package io.tensorhold.server.rpc.peer;

import com.google.rpc.ErrorInfo;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TlsIdentity;
import io.tensorhold.wire.channel.TokenHeader;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;

/**
 * A client of a cluster that a server is not a member of yet, through the addresses it was given.
 *
 * @param addresses of any of its servers
 * @param tls who this server is; null: no TLS
 * @param token an operator's; it is only sent to join, since any address may be asked for the map
 */
public record ClusterClient(
    List<String> addresses, @Nullable TlsIdentity tls, Supplier<BearerToken> token) {
  private static final int DEADLINE_SECONDS = 5;

  /** Reasons for which the cluster refuses a repetition too. */
  private static final List<Reason> LASTING =
      List.of(
          Reason.CLUSTER_MISMATCH,
          Reason.REQUEST_INVALID,
          Reason.UNAUTHENTICATED,
          Reason.PERMISSION_DENIED);

  /** Host and port of an address such as {@code db1:7070} or {@code [::1]:7070}. */
  public record Address(String host, int port) {
    /**
     * Reads an address.
     *
     * @throws IllegalArgumentException if it has no port, or one outside 0 to 65535
     */
    public static Address of(String text) {
      return of("address", text);
    }

    /** As {@link #of(String)}, of a setting that the message names. */
    public static Address of(String name, String text) {
      int colon = text.lastIndexOf(':');
      try {
        int port = Integer.parseInt(text.substring(colon + 1));
        if (colon > 0 && port >= 0 && port <= 65535) {
          String host = text.substring(0, colon);
          return new Address(
              host.startsWith("[") ? host.substring(1, host.length() - 1) : host, port);
        }
      } catch (NumberFormatException e) {
        throw wrong(name, text);
      }
      throw wrong(name, text);
    }

    private static IllegalArgumentException wrong(String name, String text) {
      return new IllegalArgumentException(
          "%s: value=\"%s\" allowed=HOST:PORT, such as db1:7070".formatted(name, text));
    }

    private boolean resolves() {
      return !new InetSocketAddress(host, port).isUnresolved();
    }
  }

  /** Checks the addresses. */
  public ClusterClient {
    addresses.forEach(address -> Address.of("join", address));
  }

  /** A client with the token in this process's environment. */
  public ClusterClient(List<String> addresses, @Nullable TlsIdentity tls) {
    this(addresses, tls, () -> BearerToken.of(System.getenv()));
  }

  /** Whether the name of any address is known. */
  public boolean resolves() {
    return addresses.stream().anyMatch(address -> Address.of(address).resolves());
  }

  /**
   * Tells the cluster that one of the addresses belongs to that a member is back, with the
   * addresses that it has now.
   *
   * @throws Refusal REQUEST_INVALID if the server was removed from the cluster; also if the cluster
   *     can't be reached now
   */
  public ClusterMap rejoin(Server me, String clusterId) {
    return join(JoinRequest.newBuilder().setServer(me).setClusterId(clusterId).setMember(true));
  }

  /**
   * Adds a server to the cluster that one of the addresses belongs to, following it to its leader.
   *
   * @param former id of a server whose logs are lost and whose place it takes; empty: of none
   * @throws Refusal if the cluster does not want it, or can't be reached now
   */
  public ClusterMap join(Server me, String clusterId, String former) {
    return join(JoinRequest.newBuilder().setServer(me).setClusterId(clusterId).setReplaces(former));
  }

  private ClusterMap join(JoinRequest.Builder request) {
    TokenHeader operator = new TokenHeader(request.getMember() ? tokenIfAny() : token.get());
    return ask(stub -> stub.withInterceptors(operator).join(request.build()).getMap());
  }

  /** An unchanged member needs none, so its operator may have deleted or emptied the file. */
  private BearerToken tokenIfAny() {
    try {
      return token.get();
    } catch (UncheckedIOException | IllegalArgumentException unusable) {
      return BearerToken.NONE;
    }
  }

  /** The cluster map, from the first address that responds. */
  public ClusterMap map() {
    return ask(stub -> stub.getClusterMap(GetClusterMapRequest.getDefaultInstance()));
  }

  /** A client of the server at an address. */
  ClusterClient at(String address) {
    return new ClusterClient(List.of(address), tls, token);
  }

  /** Id of the cluster; empty if nobody answers. */
  String clusterId() {
    try {
      return map().getClusterId();
    } catch (Refusal silent) {
      return "";
    }
  }

  /** The API address of a server; null: the map does not name it. */
  public static @Nullable String address(ClusterMap map, String id) {
    return map.getServersList().stream()
        .filter(server -> server.getId().equals(id))
        .map(Server::getAddress)
        .findFirst()
        .orElse(null);
  }

  private <T> T ask(Function<ClusterGrpc.ClusterBlockingStub, T> call) {
    List<String> failures = new ArrayList<>();
    boolean mayAnswerLater = addresses.isEmpty();
    for (String first : addresses) {
      String address = first;
      for (int hop = 0; hop < 3 && address != null; hop++) {
        try {
          return ask(address, call);
        } catch (StatusRuntimeException e) {
          ErrorInfo info = info(e);
          String failure = "%s: %s".formatted(address, explain(address, e));
          for (Reason lasting : LASTING) {
            if (info != null && info.getReason().equals(lasting.name())) {
              Refusal refusal = new Refusal(lasting, failure);
              info.getMetadataMap().forEach(refusal::with);
              throw refusal;
            }
          }
          failures.add(failure);
          mayAnswerLater |= info != null || !isNoServer(e);
          address = info == null ? null : info.getMetadataMap().get("leader");
        }
      }
    }
    throw new Refusal(
        mayAnswerLater ? Reason.UNAVAILABLE : Reason.REQUEST_INVALID,
        "no server of the cluster answers: " + String.join("; ", failures));
  }

  /**
   * Whether something else listens at the address, or TLS fails: repeating that changes nothing.
   */
  private static boolean isNoServer(StatusRuntimeException e) {
    Status.Code code = e.getStatus().getCode();
    return (code != Status.Code.UNAVAILABLE && code != Status.Code.DEADLINE_EXCEEDED)
        || e.getStatus().getCause() instanceof SSLException;
  }

  private static String explain(String address, StatusRuntimeException e) {
    if (e.getStatus().getCode() == Status.Code.UNIMPLEMENTED) {
      return "this is no server's API; join takes what another server has as listen or advertise,"
          + " not as raft.listen";
    }
    if (!Address.of(address).resolves()) {
      return "the name can't be resolved";
    }
    if (e.getStatus().getCode() == Status.Code.DEADLINE_EXCEEDED) {
      return "no answer within %d s".formatted(DEADLINE_SECONDS);
    }
    Throwable cause = e.getStatus().getCause();
    return cause == null || cause.getMessage() == null
        ? String.valueOf(e.getStatus().getDescription())
        : cause.getMessage();
  }

  private <T> T ask(String text, Function<ClusterGrpc.ClusterBlockingStub, T> call) {
    Address address = Address.of(text);
    ManagedChannel channel = ChannelSettings.client(address.host(), address.port(), tls).build();
    try {
      return call.apply(
          ClusterGrpc.newBlockingStub(channel)
              .withDeadlineAfter(DEADLINE_SECONDS, TimeUnit.SECONDS));
    } finally {
      channel.shutdownNow();
    }
  }

  private static @Nullable ErrorInfo info(StatusRuntimeException e) {
    com.google.rpc.Status status = StatusProto.fromThrowable(e);
    if (status == null) {
      return null;
    }
    for (com.google.protobuf.Any detail : status.getDetailsList()) {
      if (detail.is(ErrorInfo.class)) {
        try {
          return detail.unpack(ErrorInfo.class);
        } catch (com.google.protobuf.InvalidProtocolBufferException unreadable) {
          return null;
        }
      }
    }
    return null;
  }
}
