package io.tensorhold.wire.channel;

import java.io.IOException;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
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
 * chain is checked against those authorities that are valid now, and may issue its names.
 * Thread-safe.
 */
final class Authorities {
  private static final Logger log = Logger.getLogger(Authorities.class.getName());

  private final List<X509Certificate> all;
  private final Set<X509Certificate> reported = ConcurrentHashMap.newKeySet();
  private volatile @Nullable Chosen last;

  private record Chosen(List<X509Certificate> authorities, X509ExtendedTrustManager trust) {}

  Authorities(List<X509Certificate> all) {
    this.all = List.copyOf(all);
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
    List<X509Certificate> named = issuers(all, chain).toList();
    List<X509Certificate> usable =
        all.stream().filter(one -> !named.contains(one) || mayIssue(one, chain[0])).toList();
    if (!named.isEmpty() && named.stream().noneMatch(usable::contains)) {
      if (reported.add(named.getFirst())) {
        log.warning(
            "TLS: a certificate is refused, since its authority %s is valid from %s to %s, or may not issue its names"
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
    List<NameConstraints> constraints =
        Stream.concat(Arrays.stream(chain).skip(1), issuers(all, chain))
            .map(NameConstraints::of)
            .toList();
    return CertificateName.all(chain[0])
        .filter(name -> constraints.stream().allMatch(one -> one.vouchFor(name)))
        .map(CertificateName::text)
        .distinct()
        .toList();
  }

  /** Of the authorities that a chain names, the one that ends last. */
  Optional<X509Certificate> issuerOf(List<X509Certificate> chain) {
    return issuers(all, chain.toArray(X509Certificate[]::new))
        .max(Comparator.comparing(X509Certificate::getNotAfter));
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
