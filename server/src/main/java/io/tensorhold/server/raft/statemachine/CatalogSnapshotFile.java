package io.tensorhold.server.raft.statemachine;

import com.google.protobuf.CodedInputStream;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.WireFormat;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.zip.CRC32C;
import java.util.zip.CheckedOutputStream;
import org.apache.ratis.server.protocol.TermIndex;

/**
 * The file with a snapshot of the catalog. On disk: do not change.
 *
 * <p>It begins with the protobuf field 100, a fixed32 with the CRC-32C of all that follows.
 * Releases before 0.3 skip that field, and wrote none. It comes first, so that a file that was cut
 * short is not taken for one of theirs.
 *
 * <p>The snapshot is streamed both ways: an array of it would be one more copy of the catalog.
 */
record CatalogSnapshotFile(Path path) {
  private static final byte[] CHECKSUM_TAG = {(byte) 0xA5, 0x06};
  private static final int HEADER_BYTES = CHECKSUM_TAG.length + Integer.BYTES;

  boolean exists() {
    return !Files.notExists(path); // if the disk can't tell, reading it says why
  }

  /** Replaces the file atomically. */
  void write(CatalogSnapshot snapshot) throws IOException {
    CRC32C crc = new CRC32C();
    snapshot.writeTo(new CheckedOutputStream(OutputStream.nullOutputStream(), crc));
    FileUtil.replace(
        path,
        out -> {
          out.write(header(crc));
          snapshot.writeTo(out);
        });
  }

  private static byte[] header(CRC32C crc) {
    ByteBuffer header = ByteBuffer.allocate(HEADER_BYTES).order(ByteOrder.LITTLE_ENDIAN);
    return header.put(CHECKSUM_TAG).putInt((int) crc.getValue()).array();
  }

  /** Compares the checksum, if the file has one, without parsing it. */
  void verify() throws IOException {
    try (InputStream in = Files.newInputStream(path)) {
      byte[] header = in.readNBytes(HEADER_BYTES);
      if (header.length < HEADER_BYTES) {
        throw damaged("it has " + header.length + " bytes");
      }
      if (Arrays.equals(Arrays.copyOf(header, CHECKSUM_TAG.length), CHECKSUM_TAG)) {
        CRC32C crc = new CRC32C();
        in.transferTo(new CheckedOutputStream(OutputStream.nullOutputStream(), crc));
        if (!Arrays.equals(header, header(crc))) {
          throw damaged("its checksum does not match");
        }
      }
    }
  }

  CatalogSnapshot read() throws IOException {
    verify();
    try (InputStream in = Files.newInputStream(path)) {
      return CatalogSnapshot.parseFrom(in);
    } catch (InvalidProtocolBufferException e) {
      throw damaged(e.getMessage());
    }
  }

  /** The entry that the snapshot ends with, from its first bytes; of index −1 without a file. */
  TermIndex end() throws IOException {
    if (!exists()) {
      return TermIndex.INITIAL_VALUE;
    }
    try (InputStream in = Files.newInputStream(path)) {
      CodedInputStream fields = CodedInputStream.newInstance(in);
      long term = 0;
      for (int tag = fields.readTag(); tag != 0; tag = fields.readTag()) {
        switch (WireFormat.getTagFieldNumber(tag)) {
          case CatalogSnapshot.TERM_FIELD_NUMBER -> term = fields.readUInt64();
          case CatalogSnapshot.INDEX_FIELD_NUMBER -> { // written behind the term
            return TermIndex.valueOf(term, fields.readUInt64());
          }
          default -> fields.skipField(tag);
        }
      }
      return TermIndex.valueOf(term, 0);
    } catch (InvalidProtocolBufferException e) {
      throw damaged(e.getMessage());
    }
  }

  /** Whether it is intact, and ends with a later entry than this. */
  boolean endsAfter(long index) throws IOException {
    try {
      if (end().getIndex() <= index) {
        return false;
      }
      verify();
      return true;
    } catch (Damaged _) {
      return false;
    }
  }

  private static final class Damaged extends IOException {
    Damaged(String message) {
      super(message);
    }
  }

  private Damaged damaged(String how) {
    return new Damaged(
        "the catalog in %s is damaged (%s): restore the data directory from a backup, or remove this server from the cluster and let it join again with an empty one"
            .formatted(path, how));
  }
}
