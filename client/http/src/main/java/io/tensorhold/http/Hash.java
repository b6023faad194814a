package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.wire.VisibleText;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Comparator;
import java.util.HexFormat;

/** SHA-256 of several things in a row. */
final class Hash {
  /**
   * For maps of hashes that callers list. They can choose many of one hash code, with which a hash
   * map of keys that it can't order takes quadratic time.
   */
  static final Comparator<ByteString> ORDER = ByteString.unsignedLexicographicalComparator();

  private final MessageDigest digest;

  Hash() {
    this("SHA-256");
  }

  /** With another algorithm. */
  Hash(String algorithm) {
    digest = digest(algorithm);
  }

  /** A new digest of an algorithm that every JDK has. */
  static MessageDigest digest(String algorithm) {
    try {
      return MessageDigest.getInstance(algorithm);
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException(e);
    }
  }

  /** The SHA-256 that a client has written. */
  static ByteString sha256(String digits) {
    if (!digits.matches("\\p{XDigit}{64}")) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "oid: value=%s allowed=64 hexadecimal digits".formatted(VisibleText.quote(digits)));
    }
    return ByteString.copyFrom(HexFormat.of().parseHex(digits));
  }

  static String hex(ByteString hash) {
    return HexFormat.of().formatHex(hash.toByteArray());
  }

  Hash add(String text) {
    return add(ByteBuffer.wrap(text.getBytes(StandardCharsets.UTF_8)));
  }

  Hash add(long number) {
    digest.update(ByteBuffer.allocate(Long.BYTES).putLong(0, number));
    return this;
  }

  /** Adds bytes behind their number, so that no two sequences are alike. */
  Hash add(ByteBuffer bytes) {
    add(bytes.remaining());
    digest.update(bytes.duplicate());
    return this;
  }

  /** The first digits of it. */
  String hex(int digits) {
    return HexFormat.of().formatHex(digest.digest()).substring(0, digits);
  }
}
