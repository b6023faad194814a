package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.numerics.Codec;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/**
 * What a GGUF file of version 3 begins with, and where each tensor lies in it: the entries, whose
 * first bytes are {@code start} instead, then {@code infos}, then tensors in the order they were
 * given, each from a multiple of the alignment on, with zeros between them.
 *
 * @param entries a GGUF file without tensors
 * @param start the first bytes of the file, with the number of its tensors
 * @param infos the tensors' descriptions, and zeros up to the first tensor
 * @param bytes of the whole file
 */
public record GgufLayout(
    ByteBuffer entries,
    ByteBuffer start,
    ByteBuffer infos,
    int alignment,
    List<Extent> extents,
    long bytes) {
  /** ggml's GGML_MAX_NAME without the zero at its end. */
  private static final int MAX_NAME_BYTES = 63;

  /**
   * A tensor in the file.
   *
   * @param codec what its bytes are encoded in
   * @param begin where they begin, from the file's first byte on
   */
  public record Extent(TensorSpec spec, Codec codec, long begin, long bytes) {}

  /**
   * Lays a file out.
   *
   * @param target what errors name
   * @param entries a GGUF file without tensors, whose entries it takes; none if it has no bytes
   * @param tensors their codecs are how they are stored
   */
  public static GgufLayout of(Path target, ByteBuffer entries, Map<TensorSpec, Codec> tensors)
      throws IOException {
    ByteBuffer head = entries.hasRemaining() ? entries.slice() : noEntries();
    int alignment = alignment(head, target);
    ByteBuffer start = noEntries().putLong(8, tensors.size());
    start.put(16, head, 16, Long.BYTES); // the number of entries
    ByteArrayOutputStream infos = new ByteArrayOutputStream();
    List<Extent> extents = new ArrayList<>();
    long offset = 0;
    for (Map.Entry<TensorSpec, Codec> tensor : tensors.entrySet()) {
      TensorSpec spec = tensor.getKey();
      GgmlType type = type(target, spec, tensor.getValue());
      infos.writeBytes(info(spec, type, offset));
      long bytes = type.codec().bytes(spec.dtype(), spec.shape().elements());
      extents.add(new Extent(spec, type.codec(), offset, bytes));
      offset = GgufHeader.padded(Math.addExact(offset, bytes), alignment);
    }
    long infosEnd = (long) head.limit() + infos.size();
    long data = GgufHeader.padded(infosEnd, alignment);
    infos.writeBytes(new byte[(int) (data - infosEnd)]);
    extents.replaceAll(e -> new Extent(e.spec, e.codec, data + e.begin, e.bytes));
    return new GgufLayout(
        head, start, ByteBuffer.wrap(infos.toByteArray()), alignment, extents, data + offset);
  }

  static GgmlType type(Path target, TensorSpec spec, Codec stored) throws CheckpointException {
    int nameBytes = spec.name().getBytes(StandardCharsets.UTF_8).length;
    if (nameBytes > MAX_NAME_BYTES) {
      throw new CheckpointException(
          target,
          "the name of tensor %s has %d bytes, readers of GGUF take %d: shorten it with --rename"
              .formatted(quote(spec.name()), nameBytes, MAX_NAME_BYTES));
    }
    GgmlType type = GgmlType.of(spec.dtype(), stored, spec.shape());
    if (type == null || spec.shape().rank() > GgufHeader.MAX_DIMENSIONS) {
      throw new CheckpointException(
          target,
          "GGUF has nothing for the tensor %s, %s %s: %s"
              .formatted(
                  quote(spec.name()),
                  spec.dtype(),
                  spec.shape(),
                  type == null
                      ? "it knows no such dtype"
                      : "it has at most " + GgufHeader.MAX_DIMENSIONS + " dimensions"));
    }
    return type;
  }

  private static ByteBuffer noEntries() {
    ByteBuffer head = ByteBuffer.allocate(GgufHeader.FIXED_BYTES).order(ByteOrder.LITTLE_ENDIAN);
    return head.putInt(0, GgufHeader.MAGIC).putInt(4, GgufHeader.VERSION);
  }

  /** The alignment that the entries ask for; they are checked as those of a file from outside. */
  private static int alignment(ByteBuffer entries, Path target) throws IOException {
    try {
      return GgufHeader.alignment(OpenFile.of(target, entries));
    } catch (CheckpointException e) {
      throw new CheckpointException(target, "the model's GGUF entries: " + e.getMessage(), e);
    }
  }

  private static byte[] info(TensorSpec spec, GgmlType type, long offset) {
    byte[] name = spec.name().getBytes(StandardCharsets.UTF_8);
    int rank = spec.shape().rank();
    byte[] bytes = new byte[8 + name.length + 4 + 8 * rank + 4 + 8];
    ByteBuffer info = ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
    info.putLong(name.length).put(name).putInt(rank);
    for (int d = rank - 1; d >= 0; d--) {
      info.putLong(spec.shape().dim(d));
    }
    info.putInt(type.id()).putLong(offset);
    return bytes;
  }
}
