package io.tensorhold.wire.channel;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.tensorhold.wire.BearerToken;
import org.jspecify.annotations.Nullable;

/**
 * Adds a client's token to the metadata of its calls: {@code authorization: Bearer TOKEN}. A {@link
 * RelayedClient} is added, too.
 */
public record TokenHeader(BearerToken token) implements ClientInterceptor {
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  private static final String SCHEME = "Bearer ";

  /** Option of a call that shows no token. */
  public static final CallOptions.Key<Boolean> WITHHELD =
      CallOptions.Key.createWithDefault("token-withheld", false);

  /** The token in the metadata of a call; null if there is none. */
  public static @Nullable String in(Metadata headers) {
    String value = headers.get(AUTHORIZATION);
    return value != null && value.regionMatches(true, 0, SCHEME, 0, SCHEME.length())
        ? value.substring(SCHEME.length()).strip()
        : null;
  }

  @Override
  public <Q, A> ClientCall<Q, A> interceptCall(
      MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
    String text = options.getOption(WITHHELD) ? "" : token.text();
    String relayed = RelayedClient.present();
    if (text.isEmpty() && relayed == null) {
      return next.newCall(method, options);
    }
    return new SimpleForwardingClientCall<>(next.newCall(method, options)) {
      @Override
      public void start(Listener<A> listener, Metadata headers) {
        if (!text.isEmpty() && !headers.containsKey(AUTHORIZATION)) {
          headers.put(AUTHORIZATION, SCHEME + text);
        }
        RelayedClient.put(headers, relayed);
        super.start(listener, headers);
      }
    };
  }
}
