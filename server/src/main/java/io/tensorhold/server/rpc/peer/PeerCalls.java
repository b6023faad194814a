package io.tensorhold.server.rpc.peer;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Context;
import io.grpc.Contexts;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TlsIdentity;
import org.jspecify.annotations.Nullable;

/**
 * Authenticates calls between the servers of a cluster, which share the port of clients: an
 * interceptor for either end.
 *
 * <p>All methods of the protocol's package {@code tensorhold.server} require the proof. Of the
 * clients' methods it opens only the one that servers call.
 *
 * <p>A server without a catalog can't tell servers from others. It answers polls, which bring it
 * the secret for its own calls. Anybody can send a poll, so that secret proves nothing else.
 */
public final class PeerCalls implements ClientInterceptor, ServerInterceptor {
  private static final String PACKAGE = "tensorhold.server.";
  private static final String POLL = ReplicationGrpc.getSurveyMethod().getFullMethodName();

  /** The one method of clients that servers call, to find deadlocks. */
  private static final String STEPS = TrainingGrpc.getGetTrainingStatusMethod().getFullMethodName();

  private static final Metadata.Key<String> PROOF =
      Metadata.Key.of("tensorhold-server-proof", Metadata.ASCII_STRING_MARSHALLER);

  /** The highest format level that the caller can read; release 0.2 does not send it. */
  private static final Metadata.Key<String> LEVEL =
      Metadata.Key.of("tensorhold-server-format-level", Metadata.ASCII_STRING_MARSHALLER);

  private static final Context.Key<Boolean> PROVEN =
      Context.keyWithDefault("tensorhold-server-proven", false);

  private final ClusterSecret secret;
  private final @Nullable TlsIdentity tls;
  private final Errors errors;

  /**
   * Interceptors for calls from and to this server.
   *
   * @param tls who this server is to others; null: no TLS
   * @param traffic counts the calls that are refused
   */
  public PeerCalls(ClusterSecret secret, @Nullable TlsIdentity tls, TrafficCounters traffic) {
    this.secret = secret;
    this.tls = tls;
    this.errors = new Errors("", id -> null, traffic);
  }

  /** Whether the caller of the current call proved that it knows the secret. */
  public static boolean proven() {
    return PROVEN.get();
  }

  /** Refuses a call for another cluster than this server's own. */
  static void requireCluster(String named, String own) {
    if (!named.equals(own)) {
      throw new Refusal(Reason.CLUSTER_MISMATCH, "this is cluster %s, not %s".formatted(own, named))
          .with("value", named)
          .with("expected", own);
    }
  }

  /** What this server knows of the cluster's secret. */
  public ClusterSecret secret() {
    return secret;
  }

  /** A channel to another server, which the caller closes. */
  ManagedChannel channel(Address address) {
    return ChannelSettings.client(address.host(), address.port(), tls).intercept(this).build();
  }

  @Override
  public <Q, A> ClientCall<Q, A> interceptCall(
      MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
    return new SimpleForwardingClientCall<>(next.newCall(method, options)) {
      @Override
      public void start(Listener<A> listener, Metadata headers) {
        headers.put(PROOF, secret.proof(method.getFullMethodName()));
        headers.put(LEVEL, String.valueOf(FormatLevel.LATEST));
        super.start(listener, headers);
      }
    };
  }

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    String method = call.getMethodDescriptor().getFullMethodName();
    boolean internal = method.startsWith(PACKAGE);
    if (!internal && !method.equals(STEPS)) {
      return next.startCall(call, headers);
    }
    boolean known = secret.knowsCluster(); // first: the catalog may arrive meanwhile
    boolean required = secret.required();
    if ((required || method.equals(POLL)) && proven(method, headers)) {
      return Contexts.interceptCall(Context.current().withValue(PROVEN, true), call, headers, next);
    }
    if (!internal || (!required && (known || method.equals(POLL)))) {
      return next.startCall(call, headers);
    }
    errors.close(
        call,
        required
            ? new Refusal(
                Reason.SERVERS_ONLY,
                ("%s is for the servers of this cluster, and the caller has not proved to be one; if it"
                        + " is one, it is still starting, or runs an earlier release and must be upgraded")
                    .formatted(method))
            : new Refusal(
                Reason.UNAVAILABLE, "this server has no catalog yet: try again in a moment"));
    return new ServerCall.Listener<>() {};
  }

  private boolean proven(String method, Metadata headers) {
    String proof = headers.get(PROOF);
    return proof != null && secret.proves(method, proof, level(headers.get(LEVEL)));
  }

  private static int level(@Nullable String sent) {
    try {
      return sent == null ? FormatLevel.RELEASE_0_2 : Integer.parseInt(sent);
    } catch (NumberFormatException e) {
      return 0; // not from a server
    }
  }
}
