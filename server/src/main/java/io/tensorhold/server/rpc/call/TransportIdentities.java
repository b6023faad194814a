package io.tensorhold.server.rpc.call;

import io.grpc.Attributes;
import io.grpc.Grpc;
import io.tensorhold.wire.channel.LocalUser;
import io.tensorhold.wire.channel.TlsIdentity;
import java.security.cert.Certificate;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSession;
import org.jspecify.annotations.Nullable;

/**
 * The identities that a connection proves, as access control names them: {@code cert:} and a name
 * in its certificate, alternative ones first, and {@code user:NAME} over a Unix domain socket.
 */
final class TransportIdentities {
  private TransportIdentities() {}

  /** Those of a connection that is being set up. */
  static List<String> of(Attributes transport, @Nullable TlsIdentity tls) {
    List<String> names = new ArrayList<>();
    SSLSession session = transport.get(Grpc.TRANSPORT_ATTR_SSL_SESSION);
    try {
      if (session != null && tls != null) {
        Certificate[] chain = session.getPeerCertificates();
        tls.namesOf(Arrays.copyOf(chain, chain.length, X509Certificate[].class))
            .forEach(name -> names.add("cert:" + name));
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
}
