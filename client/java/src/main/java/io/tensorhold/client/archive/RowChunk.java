package io.tensorhold.client.archive;

import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;

/**
 * A part of a table's rows on one shard, by rising key, as it lies in a pack. In archives: do not
 * change.
 *
 * <pre>
 * u32      R: bytes of a row
 * repeated i64 key, u8 1, R bytes: the row as a push with RESTORE carries it
 *       or i64 key, u8 0: the row was evicted
 * </pre>
 *
 * All numbers are little-endian.
 *
 * @param parameter position of the table in the model's specification
 * @param shard that the rows were on
 */
record RowChunk(int parameter, int shard, Sha256 sha, Pack.Place place) {
  static final int HEADER_BYTES = 4;
  static final int KEY_BYTES = 9;

  /** What a row has before its weights. */
  static final int STEP_BYTES = 4;

  static final byte EVICTED = 0;
  static final byte ROW = 1;

  /** Rows of a chunk end before it, unless it has one row only. */
  static final int BYTES = 1 << 20;

  private String name(ModelSpec model) {
    return "a chunk of the rows of %s of model %s"
        .formatted(
            CheckpointException.quote(model.getParameters(parameter).getName()),
            CheckpointException.quote(model.getName()));
  }

  /** Reads it, and checks its SHA-256. */
  ByteBuffer read(ObjectStore store, ModelSpec model) throws IOException {
    String pack = Pack.name(place.pack().entry().getId());
    ByteBuffer bytes = ByteBuffer.allocate(place.length()).order(ByteOrder.LITTLE_ENDIAN);
    try {
      store.read(pack, place.offset(), bytes);
    } catch (FileNotFoundException | EOFException e) {
      throw new ArchiveException(
          store + "/" + pack, "%s is lost: %s".formatted(name(model), e.getMessage()), e);
    }
    bytes.flip();
    if (!Sha256.of(bytes).equals(sha)) {
      throw damaged(store, model, "its SHA-256 is another");
    }
    return bytes;
  }

  ArchiveException damaged(ObjectStore store, ModelSpec model, String how) {
    return new ArchiveException(
        store + "/" + Pack.name(place.pack().entry().getId()),
        "%s is damaged, at byte %d: %s".formatted(name(model), place.offset(), how));
  }
}
