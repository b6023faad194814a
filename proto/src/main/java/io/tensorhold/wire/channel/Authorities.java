package io.tensorhold.wire.channel;

import java.io.IOException;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.PublicKey;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.logging.Logger;
import java.util.stream.Stream;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509ExtendedTrustManager;
import org.jspecify.annotations.Nullable;

/**
 * Trusted certificate authorities. The JDK takes only the name and the key of such a certificate;
 * OpenSSL also goes by its dates and name constraints (RFC 5937), as operators expect. So each
 * chain is checked against those authorities that are valid now, and may issue its names; and so
 * must the ones above them in the same files. Thread-safe.
 */
final class Authorities {
  private static final Logger log = Logger.getLogger(Authorities.class.getName());

  private final List<X509Certificate> all;
  private final Set<PublicKey> excluded;

  /** Of each authority, the others that have issued it. */
  private final Map<X509Certificate, List<X509Certificate>> above = new HashMap<>();

  private final Set<X509Certificate> reported = ConcurrentHashMap.newKeySet();
  private volatile @Nullable Chosen last;

  private record Chosen(List<X509Certificate> authorities, X509ExtendedTrustManager trust) {}

  Authorities(List<X509Certificate> all) {
    this(all, Set.of());
  }

  /** Authorities that vouch for no chain in which one of some keys is. */
  Authorities(List<X509Certificate> all, Set<PublicKey> excluded) {
    this.all = List.copyOf(all);
    this.excluded = Set.copyOf(excluded);
    for (X509Certificate one : all) {
      List<X509Certificate> issuers = all.stream().filter(other -> signs(other, one)).toList();
      above.put(one, signs(one, one) ? List.of() : issuers);
    }
  }

  /** Whether an authority has issued a certificate. */
  static boolean signs(X509Certificate authority, X509Certificate certificate) {
    if (!certificate.getIssuerX500Principal().equals(authority.getSubjectX500Principal())) {
      return false;
    }
    try {
      certificate.verify(authority.getPublicKey());
      return true;
    } catch (GeneralSecurityException another) {
      return false;
    }
  }

  /** The ways from an authority up to the top of the files; it is the first of each. */
  private Stream<List<X509Certificate>> paths(List<X509Certificate> begun) {
    List<X509Certificate> next = new ArrayList<>(above.getOrDefault(begun.getLast(), List.of()));
    next.removeAll(begun); // authorities can sign each other
    return next.isEmpty()
        ? Stream.of(begun)
        : next.stream()
            .flatMap(one -> paths(Stream.concat(begun.stream(), Stream.of(one)).toList()));
  }

  private boolean vouchesFor(X509Certificate authority, X509Certificate certificate) {
    return paths(List.of(authority))
        .anyMatch(path -> path.stream().allMatch(one -> mayIssue(one, certificate)));
  }

  X509Certificate[] all() {
    return all.toArray(X509Certificate[]::new);
  }

  /**
   * What judges a chain.
   *
   * @throws CertificateException if its authority has expired, or may not issue its names
   */
  X509ExtendedTrustManager of(X509Certificate[] chain) throws CertificateException {
    if (Arrays.stream(chain).anyMatch(one -> excluded.contains(one.getPublicKey()))) {
      throw new CertificateException(
          "%s is of an authority for clients, not for servers"
              .formatted(chain[0].getSubjectX500Principal()));
    }
    List<X509Certificate> named = issuers(all, chain).toList();
    List<X509Certificate> usable =
        all.stream().filter(one -> !named.contains(one) || vouchesFor(one, chain[0])).toList();
    if (!named.isEmpty() && named.stream().noneMatch(usable::contains)) {
      if (reported.add(named.getFirst())) {
        log.warning(
            "TLS: a certificate is refused, since its authority %s is valid from %s to %s, or it or one above it has expired or may not issue its names"
                .formatted(
                    named.getFirst().getSubjectX500Principal(),
                    named.getFirst().getNotBefore().toInstant(),
                    named.getFirst().getNotAfter().toInstant()));
      }
      throw new CertificateException(
          "no authority of %s is valid now, and may issue certificates for its names"
              .formatted(chain[0].getSubjectX500Principal()));
    }
    Chosen known = last;
    if (known == null || !known.authorities.equals(usable)) {
      known = new Chosen(usable, trust(usable));
      last = known;
    }
    return known.trust;
  }

  /** The names of a trusted chain that all of its authorities vouch for. */
  List<String> names(X509Certificate[] chain) {
    if (issuers(all, chain).findAny().isEmpty() && Arrays.stream(chain).noneMatch(all::contains)) {
      return List.of(); // its authority was removed meanwhile, and with it any constraints
    }
    List<NameConstraints> constraints =
        Stream.concat(
                Arrays.stream(chain).skip(1),
                issuers(all, chain).flatMap(one -> paths(List.of(one))).flatMap(List::stream))
            .map(NameConstraints::of)
            .toList();
    return CertificateName.all(chain[0])
        .filter(name -> constraints.stream().allMatch(one -> one.vouchFor(name)))
        .map(CertificateName::text)
        .distinct()
        .toList();
  }

  /** Until when any of the authorities that a chain names is valid, with those above it. */
  Optional<Instant> end(List<X509Certificate> chain) {
    return issuers(all, chain.toArray(X509Certificate[]::new))
        .flatMap(one -> paths(List.of(one)))
        .flatMap(path -> firstEnd(path).stream())
        .max(Comparator.naturalOrder());
  }

  /** When the first of some certificates ends. */
  static Optional<Instant> firstEnd(List<X509Certificate> some) {
    return some.stream().map(one -> one.getNotAfter().toInstant()).min(Comparator.naturalOrder());
  }

  private static Stream<X509Certificate> issuers(
      List<X509Certificate> some, X509Certificate[] chain) {
    return some.stream()
        .filter(
            one ->
                Arrays.stream(chain)
                    .anyMatch(
                        issued ->
                            issued.getIssuerX500Principal().equals(one.getSubjectX500Principal())));
  }

  private static boolean mayIssue(X509Certificate authority, X509Certificate certificate) {
    try {
      authority.checkValidity();
      return CertificateName.constrained(certificate)
          .allMatch(NameConstraints.of(authority)::allow);
    } catch (CertificateException unusable) {
      return false;
    }
  }

  private static X509ExtendedTrustManager trust(List<X509Certificate> authorities) {
    try {
      KeyStore store = KeyStore.getInstance("PKCS12");
      store.load(null, null);
      for (int i = 0; i < authorities.size(); i++) {
        store.setCertificateEntry("authority-" + i, authorities.get(i));
      }
      TrustManagerFactory factory =
          TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      factory.init(store);
      for (TrustManager manager : factory.getTrustManagers()) {
        if (manager instanceof X509ExtendedTrustManager extended) {
          return extended;
        }
      }
      throw new IllegalStateException("the JDK has no X.509 trust manager");
    } catch (GeneralSecurityException | IOException e) {
      throw new IllegalStateException(e); // an empty store in memory, the JDK's own algorithms
    }
  }
}
