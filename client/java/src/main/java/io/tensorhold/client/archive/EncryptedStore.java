package io.tensorhold.client.archive;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.SecureRandom;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import javax.crypto.AEADBadTagException;
import javax.crypto.Cipher;
import javax.crypto.KDF;
import javax.crypto.SecretKey;
import javax.crypto.spec.GCMParameterSpec;
import javax.crypto.spec.HKDFParameterSpec;

/**
 * Encrypts the objects of another store with AES-256-GCM. Their names and sizes stay visible. In
 * archives: do not change.
 *
 * <pre>
 * offset
 *  0  6    "THCRYP"
 *  6  u16  format: 1
 *  8  8    id of the key: HKDF-SHA-256 of it, with "id"
 * 16  16   salt, random
 * 32  u64  n: bytes of the content
 * 40       segments of 65,536 bytes of the content, the last one of fewer, each with its tag of 16
 * </pre>
 *
 * <p>Each object has a key of its own: HKDF-SHA-256 of the archive's key and the salt, with the
 * object's name and n. So no object can take another's place, and none can be cut or joined. The
 * nonce of a segment is its number in the first 8 of 12 bytes. All numbers are little-endian.
 */
final class EncryptedStore implements ObjectStore {
  private static final byte[] MAGIC = "THCRYP".getBytes(StandardCharsets.US_ASCII);
  private static final short FORMAT = 1;
  private static final int ID_BYTES = 8;
  private static final int SALT_BYTES = 16;
  private static final int HEADER_BYTES = 40;
  private static final int SEGMENT_BYTES = 1 << 16;
  private static final int TAG_BYTES = 16;
  private static final int KEY_BYTES = 32;
  private static final int NONCE_BYTES = 12;
  private static final Pattern KEY = Pattern.compile("[0-9a-fA-F]{" + 2 * KEY_BYTES + "}");

  /** What decrypts an object. */
  private record Opened(SecretKey key, long bytes) {}

  private final ObjectStore store;
  private final byte[] key;
  private final byte[] id;
  private final SecureRandom random = new SecureRandom();
  private final Map<String, Opened> opened = new ConcurrentHashMap<>();

  /** Objects of a store, which is closed with this. */
  EncryptedStore(ObjectStore store, byte[] key) {
    this.store = store;
    this.key = key;
    this.id = derive(new byte[0], "id", ID_BYTES).getEncoded();
  }

  /** The key in a file of 64 hexadecimal digits. */
  static byte[] key(Path keyFile) throws IOException {
    String text = Files.readString(keyFile, StandardCharsets.ISO_8859_1).strip();
    if (!KEY.matcher(text).matches()) {
      throw new IOException(
          "%s has no key of an archive: value=%d characters allowed=%d hexadecimal digits, as `openssl rand -hex %d` prints them"
              .formatted(keyFile, text.length(), 2 * KEY_BYTES, KEY_BYTES));
    }
    return HexFormat.of().parseHex(text);
  }

  /** Whether these are the first bytes of an encrypted object. */
  static boolean isEncrypted(ByteBuffer bytes) {
    return bytes.remaining() >= MAGIC.length
        && bytes.slice(bytes.position(), MAGIC.length).equals(ByteBuffer.wrap(MAGIC));
  }

  private SecretKey derive(byte[] salt, String use, int bytes) {
    try {
      return KDF.getInstance("HKDF-SHA256")
          .deriveKey(
              "AES",
              HKDFParameterSpec.ofExtract()
                  .addIKM(key)
                  .addSalt(salt)
                  .thenExpand(use.getBytes(StandardCharsets.UTF_8), bytes));
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException(e); // every JDK has it
    }
  }

  private Opened open(String name, byte[] salt, long bytes) {
    return new Opened(derive(salt, "%s %d".formatted(name, bytes), KEY_BYTES), bytes);
  }

  private static Cipher cipher(int mode, Opened object, long segment)
      throws GeneralSecurityException {
    byte[] nonce =
        ByteBuffer.allocate(NONCE_BYTES).order(ByteOrder.LITTLE_ENDIAN).putLong(segment).array();
    Cipher cipher = Cipher.getInstance("AES/GCM/NoPadding");
    cipher.init(mode, object.key, new GCMParameterSpec(8 * TAG_BYTES, nonce));
    return cipher;
  }

  /** Bytes of an object whose content has so many. */
  private static long sealed(long bytes) {
    return HEADER_BYTES + bytes + TAG_BYTES * Math.ceilDiv(bytes, SEGMENT_BYTES);
  }

  @Override
  public boolean create(String name, ByteBuffer content) throws IOException {
    byte[] salt = new byte[SALT_BYTES];
    random.nextBytes(salt);
    int bytes = content.remaining();
    Opened object = open(name, salt, bytes);
    ByteBuffer out =
        ByteBuffer.allocate(Math.toIntExact(sealed(bytes)))
            .order(ByteOrder.LITTLE_ENDIAN)
            .put(MAGIC)
            .putShort(FORMAT)
            .put(id)
            .put(salt)
            .putLong(bytes);
    try {
      for (int at = 0; at < bytes; at += SEGMENT_BYTES) {
        int length = Math.min(SEGMENT_BYTES, bytes - at);
        cipher(Cipher.ENCRYPT_MODE, object, at / SEGMENT_BYTES)
            .doFinal(content.slice(content.position() + at, length), out);
      }
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException(e);
    }
    return store.create(name, out.flip());
  }

  @Override
  public void read(String name, long offset, ByteBuffer target) throws IOException {
    Opened object = opened.get(name);
    if (object == null) {
      object = open(name);
      opened.put(name, object);
    }
    long end = offset + target.remaining();
    if (end > object.bytes) {
      throw new EOFException("%s ends at %d".formatted(name, object.bytes));
    }
    if (offset == end) {
      return;
    }
    long first = offset / SEGMENT_BYTES;
    long from = first * SEGMENT_BYTES;
    long to = Math.min(object.bytes, Math.ceilDiv(end, SEGMENT_BYTES) * SEGMENT_BYTES);
    ByteBuffer in = ByteBuffer.allocate(Math.toIntExact(sealed(to - from) - HEADER_BYTES));
    try {
      store.read(name, sealed(from), in);
    } catch (EOFException e) {
      throw damaged(name, "it is cut");
    }
    in.flip();
    ByteBuffer segment = ByteBuffer.allocate(SEGMENT_BYTES);
    for (long at = from; at < to; at += SEGMENT_BYTES) {
      int length = (int) Math.min(SEGMENT_BYTES, to - at);
      ByteBuffer encrypted = in.slice(in.position(), length + TAG_BYTES);
      in.position(in.position() + length + TAG_BYTES);
      try {
        cipher(Cipher.DECRYPT_MODE, object, at / SEGMENT_BYTES).doFinal(encrypted, segment.clear());
      } catch (AEADBadTagException e) {
        throw damaged(name, "its bytes from %d on are not those that were encrypted".formatted(at));
      } catch (GeneralSecurityException e) {
        throw new IllegalStateException(e);
      }
      int skipped = (int) Math.max(0, offset - at);
      target.put(segment.array(), skipped, (int) Math.min(length, end - at) - skipped);
    }
  }

  private Opened open(String name) throws IOException {
    ByteBuffer header = ByteBuffer.allocate(HEADER_BYTES).order(ByteOrder.LITTLE_ENDIAN);
    try {
      store.read(name, 0, header);
    } catch (EOFException e) {
      throw damaged(name, "it is cut, or was not encrypted");
    }
    header.flip();
    if (!isEncrypted(header)) {
      throw new ArchiveException(
          this + "/" + name, "is not encrypted: leave the key out, or take another archive");
    }
    short format = header.position(MAGIC.length).getShort();
    if (format != FORMAT) {
      throw new ArchiveException(
          this + "/" + name,
          "is encrypted in the format %d, known=%d; a newer Tensorhold wrote it"
              .formatted(format, FORMAT));
    }
    byte[] other = new byte[ID_BYTES];
    byte[] salt = new byte[SALT_BYTES];
    header.get(other).get(salt);
    if (!Arrays.equals(other, id)) {
      throw new ArchiveException(
          this + "/" + name,
          "is encrypted with another key: its id is %s, that of yours %s"
              .formatted(HexFormat.of().formatHex(other), HexFormat.of().formatHex(id)));
    }
    long bytes = header.getLong();
    if (bytes < 0 || bytes > Integer.MAX_VALUE) {
      throw damaged(name, "it says that it has %s bytes".formatted(Long.toUnsignedString(bytes)));
    }
    return open(name, salt, bytes);
  }

  private ArchiveException damaged(String name, String how) {
    return new ArchiveException(this + "/" + name, "is damaged: " + how);
  }

  /** Sizes are those of the contents, if the objects are encrypted and whole. */
  @Override
  public List<Entry> list(String prefix) throws IOException {
    return store.list(prefix).stream()
        .map(
            entry -> {
              long segments = Math.max(0, entry.bytes() - HEADER_BYTES);
              long tags = Math.ceilDiv(segments, SEGMENT_BYTES + TAG_BYTES) * TAG_BYTES;
              return new Entry(
                  entry.name(), Math.max(0, segments - tags), entry.written(), entry.cold());
            })
        .toList();
  }

  @Override
  public void delete(String name) throws IOException {
    store.delete(name);
    opened.remove(name);
  }

  @Override
  public void close() throws IOException {
    store.close();
  }

  @Override
  public String toString() {
    return store.toString();
  }
}
