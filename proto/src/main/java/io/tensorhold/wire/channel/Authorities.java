package io.tensorhold.wire.channel;

import java.io.IOException;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.X509CertSelector;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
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
  private static final String NAME_CONSTRAINTS = "2.5.29.30";

  private final List<X509Certificate> all;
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
    List<X509Certificate> usable = all.stream().filter(one -> mayIssue(one, chain[0])).toList();
    if (usable.isEmpty()
        || (issuers(all, chain).count() > 0 && issuers(usable, chain).count() == 0)) {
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

  /** Whether a chain, or one of the authorities that it names, has name constraints. */
  boolean constrain(X509Certificate[] chain) {
    return Stream.concat(Arrays.stream(chain), issuers(all, chain))
        .anyMatch(one -> one.getExtensionValue(NAME_CONSTRAINTS) != null);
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
      byte[] wrapped = authority.getExtensionValue(NAME_CONSTRAINTS);
      if (wrapped == null) {
        return true;
      }
      // Without a host name, the JDK checks the common name as one, and adds it to the object.
      X509CertSelector names = new X509CertSelector();
      names.setNameConstraints(content(wrapped));
      return names.match(certificate);
    } catch (CertificateException | IOException unusable) {
      return false;
    }
  }

  /** The content of a DER OCTET STRING: behind its tag, and a length of one byte or more. */
  private static byte[] content(byte[] string) {
    int lengthBytes = string[1] < 0 ? string[1] & 0x7f : 0;
    return Arrays.copyOfRange(string, 2 + lengthBytes, string.length);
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
