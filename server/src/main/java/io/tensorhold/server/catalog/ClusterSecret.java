package io.tensorhold.server.catalog;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.security.SecureRandom;
import java.util.HexFormat;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/**
 * The shared secret that authenticates calls between the servers of a cluster. Thread-safe.
 *
 * <p>It is in the catalog. A server whose catalog does not have it yet, because it has just joined
 * or was down for long, receives it from a server that polls it at its address in the cluster's
 * map. Under TLS only a server's certificate can answer there. Anybody can poll it, so it takes
 * only a secret that fits the {@link #check} which the cluster told it as it joined.
 *
 * <p>Calls carry an HMAC of the method's name, not the secret. They are refused without one as soon
 * as the catalog has a secret. A cluster of the first release gets that as its {@link FormatLevel}
 * is raised, when all servers have confirmed that they have it. From then on servers of that
 * release can't take part any more, so one that keeps the way back open declines the secret.
 */
public final class ClusterSecret {
  /** Its length. */
  public static final int BYTES = 32;

  private static final String HASH = "HmacSHA256";

  private final boolean reversible;
  private volatile CatalogState catalog = new CatalogState();
  private volatile ByteString received = ByteString.EMPTY;

  /** The {@link #check} of the cluster's secret; empty if no other server has told it. */
  private volatile ByteString expected = ByteString.EMPTY;

  /**
   * The secret as a server knows it.
   *
   * @param reversible whether the server keeps the cluster at its present format level
   */
  public ClusterSecret(boolean reversible) {
    this.reversible = reversible;
  }

  /** A random secret. */
  public static ByteString draw() {
    byte[] bytes = new byte[BYTES];
    new SecureRandom().nextBytes(bytes);
    return ByteString.copyFrom(bytes);
  }

  /** Uses the catalog's secret from now on, as soon as it has one. */
  public void follow(CatalogState state) {
    catalog = state;
  }

  /** Whether this server has a catalog; without one, {@link #required} says nothing. */
  public boolean knowsCluster() {
    return !catalog.map().getClusterId().isEmpty();
  }

  /** Whether calls between servers must be authenticated. */
  public boolean required() {
    return !catalog.secret().isEmpty();
  }

  /** The cluster's {@link FormatLevel}, as far as this server knows. */
  public int formatLevel() {
    return catalog.formatLevel();
  }

  /**
   * The highest {@link FormatLevel} that this server lets its cluster have.
   *
   * @param present the cluster's level
   */
  public int acceptedLevel(int present) {
    return reversible ? Math.min(present, FormatLevel.LATEST) : FormatLevel.LATEST;
  }

  /** The secret; empty if this server has none. */
  public ByteString value() {
    ByteString agreed = catalog.secret();
    return agreed.isEmpty() ? received : agreed;
  }

  /**
   * Sets the secret as received from another server; that of the catalog has precedence. It is
   * declined if it is not the one expected, or if the cluster has none yet and this server keeps it
   * so.
   *
   * @param level the cluster's format level
   */
  public synchronized void give(ByteString secret, int level) {
    if (expected.isEmpty()) {
      received = acceptedLevel(level) < FormatLevel.RELEASE_0_2 ? ByteString.EMPTY : secret;
    } else if (expected.equals(check(secret))) {
      received = secret;
    }
  }

  /** Takes no other secret from now on than that of a map, if the map says that there is one. */
  public synchronized void expect(ClusterMap map) {
    if (!map.getSecretCheck().isEmpty()) {
      expected = map.getSecretCheck();
      received = expected.equals(check(received)) ? received : ByteString.EMPTY;
    }
  }

  /** Whether the cluster is known to have a secret, though this server may not have it yet. */
  public boolean exists() {
    return required() || !expected.isEmpty();
  }

  /** What tells a secret from others, and may be shown to anybody; empty for none. */
  public static ByteString check(ByteString secret) {
    // No method has this name, so it is no proof.
    return secret.isEmpty()
        ? secret
        : ByteString.copyFrom(hmac(secret, "check".getBytes(StandardCharsets.UTF_8)));
  }

  /** The part of a command that raises the cluster to a format level; it keeps the secret. */
  public CatalogCommand.Upgrade upgradeTo(int level) {
    return CatalogCommand.Upgrade.newBuilder().setSecret(value()).setFormatLevel(level).build();
  }

  /** The HMAC for a call of a method, in hexadecimal; empty without a secret. */
  public String proof(String method) {
    ByteString secret = value();
    return secret.isEmpty()
        ? ""
        : HexFormat.of().formatHex(hmac(secret, method.getBytes(StandardCharsets.UTF_8)));
  }

  static byte[] hmac(ByteString secret, byte[] message) {
    try {
      Mac mac = Mac.getInstance(HASH);
      mac.init(new SecretKeySpec(secret.toByteArray(), HASH));
      return mac.doFinal(message);
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException(e); // every JDK has it
    }
  }

  /**
   * Whether the HMAC of a call is valid, and the caller can read what this cluster writes.
   *
   * @param callerLevel the highest format level that the caller can read
   */
  public boolean proves(String method, String proof, int callerLevel) {
    return callerLevel >= formatLevel()
        && !value().isEmpty()
        && MessageDigest.isEqual(
            proof(method).getBytes(StandardCharsets.US_ASCII),
            proof.getBytes(StandardCharsets.US_ASCII));
  }
}
