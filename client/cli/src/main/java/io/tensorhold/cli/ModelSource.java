package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSource;
import io.tensorhold.client.internal.copy.StoredTensor;
import io.tensorhold.numerics.Codec;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Function;

/**
 * The tensors and tables of a file or of a stored model, as verify, diff and stat read them. For
 * one thread.
 *
 * @param parts by name; aliases are among them
 */
record ModelSource(Map<String, Part> parts) {
  sealed interface Part {}

  /** A table. Its rows have no order, so they are compared by their {@link RowsDigest}. */
  non-sealed interface Rows extends Part {
    String digest() throws IOException;
  }

  /** A tensor, which is read in chunks into the one buffer of its source. */
  record Tensor(TensorEntry entry, TensorSource bytes, ByteBuffer buffer) implements Part {
    long chunks() {
      return Math.ceilDiv(entry.bytes(), buffer.capacity());
    }

    ByteBuffer chunk(long index) throws IOException {
      long at = index * buffer.capacity();
      buffer.clear().limit((int) Math.min(buffer.capacity(), entry.bytes() - at));
      bytes.read(entry.name(), at, buffer);
      return buffer.flip();
    }
  }

  /** What a file has, as long as the checkpoint is open. */
  static ModelSource of(Path file, Checkpoint checkpoint) throws IOException {
    Map<String, Part> parts = new LinkedHashMap<>();
    ByteBuffer buffer = newBuffer();
    for (TensorEntry entry : checkpoint.tensors()) {
      parts.put(
          entry.name(), new Tensor(entry, (_, at, to) -> checkpoint.read(entry, at, to), buffer));
    }
    ModelTables.of(file, checkpoint)
        .files()
        .forEach((name, table) -> parts.put(name, (Rows) () -> RowsDigest.of(table)));
    return new ModelSource(parts);
  }

  /**
   * What a reader gets of a stored model.
   *
   * @param codecs chooses the codec that a tensor is read in
   */
  static ModelSource of(ModelHandle model, Reader reader, Function<Parameter, Codec> codecs) {
    Map<String, Part> parts = new LinkedHashMap<>();
    ByteBuffer buffer = newBuffer();
    Map<String, Parameter> tensors = new LinkedHashMap<>(model.aliases());
    model.tensors().forEach(p -> tensors.put(p.name(), p));
    tensors.forEach(
        (name, p) -> {
          StoredTensor stored = new StoredTensor(reader, p, codecs.apply(p));
          var entry = new TensorEntry(name, p.dtype(), p.shape(), stored.bytes(), stored.codec());
          parts.put(name, new Tensor(entry, (_, at, to) -> stored.read(at, to), buffer));
        });
    for (Table table : model.tables()) {
      parts.put(table.name(), (Rows) () -> RowsDigest.of(reader.scan(table), table.dim()));
    }
    return new ModelSource(parts);
  }

  /** Chooses f32 for tensors that servers compute with, and their own dtype for the others. */
  static Codec asNumbers(Parameter tensor) {
    return tensor.codec().computable() ? Codec.F32 : Codec.nativeOf(tensor.dtype());
  }

  private static ByteBuffer newBuffer() {
    return ByteBuffer.allocateDirect(StoredTensor.CHUNK_BYTES).order(ByteOrder.LITTLE_ENDIAN);
  }
}
