package io.tensorhold.wire.channel;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.security.cert.X509CertSelector;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;

/**
 * The names that an authority may issue (RFC 5280, 4.2.1.10).
 *
 * @param kinds of which it has a list of permitted names; others are free but for exclusions
 */
record NameConstraints(X509Certificate authority, Set<Integer> kinds) {
  private static final String EXTENSION = "2.5.29.30";

  /** A DER value; the tag is without its class. */
  private record Value(int tag, ByteString content) {
    List<Value> children() {
      return values(content.toByteArray());
    }
  }

  static NameConstraints of(X509Certificate authority) {
    byte[] wrapped = authority.getExtensionValue(EXTENSION);
    List<Value> lists =
        wrapped == null ? List.of() : values(wrapped).getFirst().children().getFirst().children();
    return new NameConstraints(
        authority,
        lists.stream()
            .filter(list -> list.tag == 0) // permittedSubtrees
            .flatMap(list -> list.children().stream())
            .map(subtree -> subtree.children().getFirst().tag)
            .collect(Collectors.toSet()));
  }

  private static List<Value> values(byte[] der) {
    List<Value> values = new ArrayList<>();
    for (int at = 0; at < der.length; ) {
      int tag = der[at++] & 0x1f;
      int first = der[at++];
      int length = Math.max(first, 0);
      for (int more = first < 0 ? first & 0x7f : 0; more > 0; more--) {
        length = length << 8 | (der[at++] & 0xff);
      }
      int end = at + Math.clamp(length, 0, der.length - at);
      values.add(new Value(tag, ByteString.copyFrom(der, at, end - at)));
      at = end;
    }
    return values;
  }

  /** Whether a certificate with this name is valid. */
  boolean allow(CertificateName name) {
    // Matching the whole certificate instead would add its common name to the JDK's cached object.
    X509CertSelector path = new X509CertSelector();
    try {
      path.addPathToName(name.kind(), name.text().replaceFirst("^\\*\\.", "any."));
      return path.match(authority);
    } catch (IOException | RuntimeException unreadable) { // such as a URI without a host
      return !kinds.contains(name.kind());
    }
  }

  /** Whether a name may be an identity. All kinds share one space there, so none is free. */
  boolean vouchFor(CertificateName name) {
    return (kinds.isEmpty() || kinds.contains(name.kind())) && allow(name);
  }
}
