package io.tensorhold.client.archive;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.google.protobuf.CodedInputStream;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.WireFormat;
import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestLayer;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestPack;
import io.tensorhold.proto.v1.ManifestTensor;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.wire.ParsedSize;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Instant;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;

/**
 * The bytes of a manifest. In archives: do not change.
 *
 * <pre>
 * offset
 *  0  6    "THCKPT"
 *  6  u16  format: 2 if a model has layers of rows, else 1
 *  8  u64  n
 * 16  32   SHA-256 of the message
 * 48  n    the message: Manifest of manifest.proto
 * </pre>
 *
 * All numbers are little-endian. Nothing of a message is believed before {@link #read} has checked
 * it.
 */
final class ManifestFile {
  private static final int WITHOUT_ROWS = 1;
  static final int FORMAT = 2;
  static final int HEADER_BYTES = 48;

  /** Enough for about 6,000,000 blocks. */
  static final int MOST_BYTES = 256 << 20;

  /** So many bytes at the start of a manifest include its time, which follows the cluster's id. */
  static final int START_BYTES = 4096;

  private static final byte[] MAGIC = {'T', 'H', 'C', 'K', 'P', 'T'};

  private static final ParsedSize PARSED = ParsedSize.of(Manifest.getDescriptor());

  private ManifestFile() {}

  static ByteBuffer write(String where, Manifest manifest) throws ArchiveException {
    long bytes = HEADER_BYTES + (long) manifest.getSerializedSize();
    if (bytes > MOST_BYTES) {
      throw new ArchiveException(
          where,
          "its manifest takes %d bytes, limit=%d: take fewer models in one checkpoint"
              .formatted(bytes, MOST_BYTES));
    }
    byte[] message = manifest.toByteArray();
    return ByteBuffer.allocate((int) bytes)
        .order(ByteOrder.LITTLE_ENDIAN)
        .put(MAGIC)
        .putShort((short) format(manifest))
        .putLong(message.length)
        .put(Sha256.of(ByteBuffer.wrap(message)).toBytes())
        .put(message)
        .flip();
  }

  /** Refuses a manifest that this process could not read again, and names its largest model. */
  static Manifest requireReadable(String where, Manifest manifest) throws ArchiveException {
    long all = 0;
    long most = -1;
    String largest = "";
    for (ManifestModel model : manifest.getModelsList()) {
      long heap = PARSED.of(Manifest.newBuilder().addModels(model).build().toByteArray());
      all += heap;
      largest = heap > most ? model.getSpec().getName() : largest;
      most = Math.max(most, heap);
    }
    all +=
        PARSED.of(Manifest.newBuilder().addAllPacks(manifest.getPacksList()).build().toByteArray());
    long limit = Runtime.getRuntime().maxMemory() / 2;
    if (all > limit) {
      throw new ArchiveException(
          where,
          "no model is saved: to restore or prune would take %d bytes of the heap, limit=%d, and %d of them for model %s; raise TENSORHOLD_HEAP, or leave models out with --except"
              .formatted(all, limit, most, quote(largest)));
    }
    return manifest;
  }

  /** Versions that know nothing of rows refuse manifests with rows, and read all others. */
  private static int format(Manifest manifest) {
    boolean rows = manifest.getModelsList().stream().anyMatch(one -> one.getLayersCount() > 0);
    return rows ? FORMAT : WITHOUT_ROWS;
  }

  /**
   * Reads a manifest, all of it checked.
   *
   * @param where it comes from, for errors
   */
  static Manifest read(String where, ByteBuffer bytes) throws ArchiveException {
    ByteBuffer in = bytes.slice().order(ByteOrder.LITTLE_ENDIAN);
    byte[] magic = new byte[MAGIC.length];
    if (in.remaining() >= HEADER_BYTES) {
      in.get(magic);
    }
    if (EncryptedStore.isEncrypted(bytes)) {
      throw new ArchiveException(
          where,
          "is encrypted: name the file with its key (--key-file, TENSORHOLD_ARCHIVE_KEY_FILE)");
    }
    if (!Arrays.equals(magic, MAGIC)) {
      throw new ArchiveException(where, "is no manifest of a checkpoint");
    }
    int format = Short.toUnsignedInt(in.getShort());
    if (format < WITHOUT_ROWS || format > FORMAT) {
      throw new ArchiveException(
          where,
          "has the format %d, known=%d..%d; a newer Tensorhold wrote it"
              .formatted(format, WITHOUT_ROWS, FORMAT));
    }
    long length = in.getLong();
    byte[] sha = new byte[Sha256.BYTES];
    in.get(sha);
    if (length != in.remaining()) {
      throw new ArchiveException(
          where,
          "says that %s bytes follow its header, but %d do"
              .formatted(Long.toUnsignedString(length), in.remaining()));
    }
    if (!Sha256.of(in).equals(Sha256.ofBytes(sha, 0))) {
      throw new ArchiveException(where, "is damaged: its SHA-256 is another");
    }
    checkHeap(where, in);
    try {
      Manifest manifest = withDistinctNames(Manifest.parseFrom(in));
      check(where, manifest);
      return manifest;
    } catch (InvalidProtocolBufferException | IllegalArgumentException | ArithmeticException e) {
      throw new ArchiveException(where, "is no manifest: " + e.getMessage(), e);
    }
  }

  /**
   * When a checkpoint was taken, from the start of its manifest, whose SHA-256 is not compared.
   * Empty if this is no manifest, or it has no time.
   */
  static Optional<Instant> time(ByteBuffer start) {
    if (start.remaining() < HEADER_BYTES
        || !start.slice(0, MAGIC.length).equals(ByteBuffer.wrap(MAGIC))) {
      return Optional.empty();
    }
    CodedInputStream in = CodedInputStream.newInstance(start.duplicate().position(HEADER_BYTES));
    try {
      int tag = in.readTag();
      while (WireFormat.getTagFieldNumber(tag) != Manifest.UNIX_MS_FIELD_NUMBER) {
        if (tag == 0 || !in.skipField(tag)) {
          return Optional.empty();
        }
        tag = in.readTag();
      }
      return Optional.of(Instant.ofEpochMilli(in.readUInt64()));
    } catch (IOException damaged) {
      return Optional.empty();
    }
  }

  /** Up to release 0.2, states of a model had one name: the second gets {@code .2}, and so on. */
  private static Manifest withDistinctNames(Manifest manifest) {
    Set<String> names = new HashSet<>();
    manifest.getModelsList().forEach(model -> names.add(model.getSpec().getName()));
    if (names.size() == manifest.getModelsCount()) {
      return manifest;
    }
    Manifest.Builder distinct = manifest.toBuilder();
    Set<String> seen = new HashSet<>();
    for (ManifestModel.Builder model : distinct.getModelsBuilderList()) {
      String name = model.getSpec().getName();
      if (!seen.add(name)) {
        int number = 2;
        while (!names.add(name + "." + number)) {
          number++;
        }
        model.getSpecBuilder().setName(name + "." + number);
      }
    }
    return distinct.build();
  }

  /** Two bytes of a message can become an object of a hundred. */
  private static void checkHeap(String where, ByteBuffer message) throws ArchiveException {
    int start = message.arrayOffset() + message.position();
    long heap = PARSED.of(message.array(), start, start + message.remaining());
    long limit = Runtime.getRuntime().maxMemory() / 2;
    if (heap > limit) {
      throw new ArchiveException(
          where,
          "its objects take %d bytes, limit=%d: half of this process's heap; run it with more"
              .formatted(heap, limit));
    }
  }

  private static void check(String where, Manifest manifest) throws ArchiveException {
    for (ManifestPack pack : manifest.getPacksList()) {
      require(where, "bytes of a pack's id", pack.getId().size(), Sha256.BYTES, Sha256.BYTES);
    }
    for (ManifestModel model : manifest.getModelsList()) {
      check(where, manifest, model.getSpec(), model.getTensorsList());
      check(where, manifest, model.getSpec(), model.getMain().getTensorsList());
      require(where, "layers of rows", model.getLayersCount(), 0, RowLayer.MOST);
      for (ManifestLayer layer : model.getLayersList()) {
        check(where, manifest, model.getSpec(), layer);
      }
    }
  }

  private static void check(
      String where, Manifest manifest, ModelSpec model, List<ManifestTensor> tensors)
      throws ArchiveException {
    int before = -1;
    for (ManifestTensor tensor : tensors) {
      int last = model.getParametersCount() - 1;
      require(where, "position of a parameter", tensor.getParameter(), before + 1L, last);
      before = tensor.getParameter();
      check(where, manifest, model.getParameters(before), tensor);
    }
  }

  private static void check(String where, Manifest manifest, ModelSpec model, ManifestLayer layer)
      throws ArchiveException {
    int chunks = layer.getParametersCount();
    require(where, "shards of chunks", layer.getShardsCount(), chunks, chunks);
    require(where, "packs of chunks", layer.getPacksCount(), chunks, chunks);
    require(where, "offsets of chunks", layer.getOffsetsCount(), chunks, chunks);
    require(where, "lengths of chunks", layer.getLengthsCount(), chunks, chunks);
    long shaBytes = (long) chunks * Sha256.BYTES;
    require(where, "bytes of chunks' SHA-256s", layer.getSha256().size(), shaBytes, shaBytes);
    require(where, "checkpoints of a layer", layer.getCheckpoints(), 1, Integer.MAX_VALUE);
    for (int i = 0; i < chunks; i++) {
      int parameter = layer.getParameters(i);
      require(where, "position of a table", parameter, 0, model.getParametersCount() - 1L);
      if (!model.getParameters(parameter).hasTable()) {
        throw new ArchiveException(where, "has rows of a tensor: parameter=" + parameter);
      }
      int least = RowChunk.HEADER_BYTES + RowChunk.KEY_BYTES;
      checkPlace(
          where, manifest, layer.getPacks(i), layer.getOffsets(i), layer.getLengths(i), least);
    }
  }

  private static void checkPlace(
      String where, Manifest manifest, int pack, long offset, int length, int least)
      throws ArchiveException {
    require(where, "position of a pack", pack, 0, manifest.getPacksCount() - 1L);
    require(where, "bytes of a block", length, least, StoredBlock.MOST_BYTES);
    require(where, "offset of a block", offset, 0, manifest.getPacks(pack).getBytes() - length);
  }

  private static void check(
      String where, Manifest manifest, ParameterSpec parameter, ManifestTensor tensor)
      throws ArchiveException {
    long[] dims = parameter.getDimsList().stream().mapToLong(Long::longValue).toArray();
    int blocks = Blocks.count(Shape.of(dims).elements(), parameter.getBlockElements());
    int named = tensor.getBlocksCount();
    require(where, "packs of a tensor's blocks", tensor.getPacksCount(), named, named);
    require(where, "offsets of a tensor's blocks", tensor.getOffsetsCount(), named, named);
    require(where, "lengths of a tensor's blocks", tensor.getLengthsCount(), named, named);
    long shaBytes = (long) named * Sha256.BYTES;
    require(where, "bytes of a tensor's SHA-256s", tensor.getSha256().size(), shaBytes, shaBytes);
    int before = -1;
    for (int i = 0; i < named; i++) {
      require(where, "number of a block", tensor.getBlocks(i), before + 1L, blocks - 1L);
      before = tensor.getBlocks(i);
      int least = StoredBlock.HEADER_BYTES;
      checkPlace(
          where, manifest, tensor.getPacks(i), tensor.getOffsets(i), tensor.getLengths(i), least);
    }
  }

  static void require(String where, String what, long value, long least, long most)
      throws ArchiveException {
    if (value < least || value > most) {
      throw new ArchiveException(
          where, "%s: value=%d allowed=%d..%d".formatted(what, value, least, most));
    }
  }
}
