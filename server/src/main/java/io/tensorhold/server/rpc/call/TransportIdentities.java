package io.tensorhold.server.rpc.call;

import io.grpc.Attributes;
import io.grpc.Grpc;
import io.tensorhold.wire.channel.LocalUser;
import java.security.cert.Certificate;
import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.function.Predicate;
import javax.naming.InvalidNameException;
import javax.naming.ldap.LdapName;
import javax.naming.ldap.Rdn;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSession;

/**
 * The identities that the other end of a connection has by itself: {@code cert:NAME} for each name
 * in its certificate, alternative ones first, and {@code user:NAME} over a Unix domain socket.
 */
final class TransportIdentities {
  /** The kind rfc822Name of alternative names. */
  private static final int MAIL = 1;

  private TransportIdentities() {}

  /**
   * Those of a connection that is being set up.
   *
   * @param constrained whether a chain has name constraints. They don't cover common names, which
   *     then don't count
   */
  static List<String> of(Attributes transport, Predicate<X509Certificate[]> constrained) {
    List<String> names = new ArrayList<>();
    SSLSession tls = transport.get(Grpc.TRANSPORT_ATTR_SSL_SESSION);
    try {
      if (tls != null && tls.getPeerCertificates()[0] instanceof X509Certificate certificate) {
        alternatives(certificate, names);
        Certificate[] chain = tls.getPeerCertificates();
        if (!constrained.test(Arrays.copyOf(chain, chain.length, X509Certificate[].class))) {
          commonNames(certificate, names);
        }
      }
    } catch (SSLPeerUnverifiedException none) {
      // Clients need no certificate.
    }
    String user = LocalUser.present();
    if (user != null) {
      names.add("user:" + user);
    }
    return List.copyOf(names);
  }

  private static void alternatives(X509Certificate certificate, List<String> names) {
    try {
      Collection<List<?>> alternatives = certificate.getSubjectAlternativeNames();
      if (alternatives != null) {
        alternatives.stream()
            // Constraints of host names would not cover an address of mail that looks like one.
            .filter(one -> !one.getFirst().equals(MAIL) || one.get(1).toString().contains("@"))
            .forEach(one -> names.add("cert:" + one.get(1)));
      }
    } catch (CertificateParsingException unreadable) {
      // The subject remains.
    }
  }

  private static void commonNames(X509Certificate certificate, List<String> names) {
    try {
      for (Rdn part : new LdapName(certificate.getSubjectX500Principal().getName()).getRdns()) {
        if (part.getType().equalsIgnoreCase("CN")) {
          names.add("cert:" + part.getValue());
        }
      }
    } catch (InvalidNameException unreadable) {
      // Alternative names remain.
    }
  }
}
