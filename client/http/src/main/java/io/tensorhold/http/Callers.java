package io.tensorhold.http;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.internal.SharedSlots;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.WhoAmIResponse;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TlsIdentity;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * A client of the cluster for each token that callers show, since the cluster decides by it what
 * they may read. Those without a valid one share a client without any rights.
 */
final class Callers implements AutoCloseable {
  /** Not a token of any cluster: callers must not get the rights of the server's own user. */
  private static final BearerToken NOBODY = BearerToken.of("nobody");

  /** For so long, an identity is taken to have the same limits. */
  private static final long SEEN_NANOS = 1_000_000_000;

  /** Clients that are kept for the next request. */
  private static final int KEPT = 32;

  /** A client in use by some requests. */
  static final class Caller {
    final TensorholdClient client;
    private int requests;

    /** Null: the cluster was not asked yet. */
    private volatile @Nullable Seen seen;

    private record Seen(Identity identity, long nanos) {}

    private Caller(ClientOptions options, @Nullable TlsIdentity tls) {
      // Each would take 16 MiB, until the garbage collector finds it.
      ScopedValue.Carrier scope =
          ScopedValue.where(SharedSlots.WANTED, NOBODY.equals(options.token()));
      client =
          (tls == null ? scope : scope.where(TlsIdentity.SHARED, tls))
              .call(() -> TensorholdClient.connect(options));
    }

    private Identity identity() {
      Seen last = seen;
      if (last == null || System.nanoTime() - last.nanos > SEEN_NANOS) {
        last = new Seen(client.access().whoAmI().getIdentity(), System.nanoTime());
        seen = last;
      }
      return last.identity;
    }
  }

  private final ClientOptions cluster;
  private final @Nullable TlsIdentity tls;
  private final Map<String, Caller> known = new LinkedHashMap<>(16, 0.75f, true);
  private @Nullable Caller nobody;

  Callers(ClientOptions cluster) {
    this.cluster = cluster;
    this.tls = TlsIdentity.ofClient(cluster.tls());
  }

  /** The client for a request with a token, until {@link #end}; "" for one without. */
  Caller begin(String token) {
    TensorholdClient asking;
    synchronized (this) {
      Caller caller = known.get(token);
      if (caller != null) {
        caller.requests++;
        return caller;
      }
      if (nobody == null) {
        nobody = new Caller(cluster.withToken(NOBODY), tls);
      }
      asking = nobody.client;
    }
    boolean valid = isValid(token, asking); // others need not wait for the answer
    synchronized (this) {
      Caller caller =
          valid
              ? known.computeIfAbsent(
                  token, one -> new Caller(cluster.withToken(BearerToken.of(one)), tls))
              : Objects.requireNonNull(nobody);
      caller.requests++;
      return caller;
    }
  }

  /** Whether the cluster knows the token. An open one may be closed during the request. */
  private boolean isValid(String token, TensorholdClient asking) {
    BearerToken shown;
    try {
      shown = BearerToken.of(token);
    } catch (IllegalArgumentException none) {
      return false;
    }
    return !asking.access().whoAmI(shown).getIdentity().getName().isEmpty();
  }

  /** The identity of a caller whose calls may have to wait for a rate; else null. */
  @Nullable String paced(Caller caller) {
    synchronized (this) {
      if (caller == nobody) {
        return null;
      }
    }
    Identity identity = caller.identity();
    IdentityLimits limits = identity.getLimits();
    return limits.getRequestsPerSecond() > 0 || limits.getBytesPerSecond() > 0
        ? identity.getName()
        : null;
  }

  /** Refuses a caller without a valid token, before it is asked for more. */
  static void requireKnown(Caller caller) {
    WhoAmIResponse who = caller.client.access().whoAmI(); // a client outlives its token
    if (who.getEnforced() && who.getIdentity().getName().isEmpty()) {
      try {
        var _ = caller.client.list("", false);
      } catch (TensorholdException expected) {
        // WhoAmI refuses nobody. This refusal puts the client's address into the audit log.
      }
      throw new TensorholdException(
          "UNAUTHENTICATED",
          "this cluster has access control, and the request shows no valid token (HF_TOKEN)");
    }
  }

  /** A request is over. */
  synchronized void end(Caller caller) {
    caller.requests--;
    Iterator<Caller> eldest = known.values().iterator();
    while (known.size() > KEPT && eldest.hasNext()) {
      Caller old = eldest.next();
      if (old.requests == 0) {
        eldest.remove();
        old.client.close();
      }
    }
  }

  @Override
  public synchronized void close() {
    known.values().forEach(caller -> caller.client.close());
    if (nobody != null) {
      nobody.client.close();
    }
  }
}
