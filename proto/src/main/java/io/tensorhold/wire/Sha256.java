package io.tensorhold.wire;

import com.google.protobuf.ByteString;
import java.lang.foreign.MemorySegment;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;

/** SHA-256 of a block, for comparisons in which a CRC could be equal for different content. */
public final class Sha256 {
  private Sha256() {}

  /** The hash of native memory or of a byte array. */
  public static ByteString of(MemorySegment memory) {
    try {
      MessageDigest digest = MessageDigest.getInstance("SHA-256");
      digest.update(memory.asByteBuffer());
      return ByteString.copyFrom(digest.digest());
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException(e);
    }
  }
}
