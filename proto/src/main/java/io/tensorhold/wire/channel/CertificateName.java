package io.tensorhold.wire.channel;

import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.util.Collection;
import java.util.List;
import java.util.stream.Stream;
import javax.naming.InvalidNameException;
import javax.naming.ldap.LdapName;

/**
 * A name in a certificate.
 *
 * @param kind its tag as a GeneralName of RFC 5280
 */
record CertificateName(int kind, String text) {
  private static final int HOST = 2;
  private static final int DIRECTORY = 4;

  /** The alternative names, then the common names, which count as those of hosts. */
  static Stream<CertificateName> all(X509Certificate certificate) {
    return Stream.concat(alternative(certificate), common(certificate));
  }

  /** Those that constraints apply to; as in OpenSSL, a common name only if it stands for a host. */
  static Stream<CertificateName> constrained(X509Certificate certificate) {
    boolean hasHost = alternative(certificate).anyMatch(name -> name.kind == HOST);
    String subject = certificate.getSubjectX500Principal().getName();
    return Stream.of(
            alternative(certificate),
            common(certificate)
                .filter(name -> !hasHost && name.text.matches("[\\w*-]+\\.[\\w.-]+")),
            Stream.of(new CertificateName(DIRECTORY, subject)).filter(_ -> !subject.isEmpty()))
        .flatMap(names -> names);
  }

  private static Stream<CertificateName> alternative(X509Certificate certificate) {
    try {
      Collection<List<?>> names = certificate.getSubjectAlternativeNames();
      return Stream.ofNullable(names)
          .flatMap(Collection::stream)
          .filter(name -> name.get(1) instanceof String)
          .map(name -> new CertificateName((Integer) name.getFirst(), (String) name.get(1)));
    } catch (CertificateParsingException unreadable) {
      return Stream.of();
    }
  }

  private static Stream<CertificateName> common(X509Certificate certificate) {
    try {
      return new LdapName(certificate.getSubjectX500Principal().getName())
          .getRdns().stream()
              .filter(part -> part.getType().equalsIgnoreCase("CN"))
              .map(part -> new CertificateName(HOST, part.getValue().toString()));
    } catch (InvalidNameException unreadable) {
      return Stream.of();
    }
  }
}
