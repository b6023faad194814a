package io.tensorhold.cli;

import io.tensorhold.client.BlockSink;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.internal.file.FileStamp;
import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.Closeable;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/** A checkpoint on disk, read as a model. It lives as long as the checkpoint is open. */
final class FileSource extends ModelSource implements Closeable {
  private static final int BATCH_VALUES = 1 << 20;

  private final Checkpoint checkpoint;
  private final ModelTables tables;
  private final Map<Long, TensorEntry> entries = new HashMap<>();

  /** A block as the file has it, as f32, and as it was asked for. Guarded by this. */
  private final MemorySegment[] scratch = {
    MemorySegment.NULL, MemorySegment.NULL, MemorySegment.NULL
  };

  private FileSource(ModelSpec spec, Checkpoint checkpoint, ModelTables tables) {
    super(spec);
    this.checkpoint = checkpoint;
    this.tables = tables;
    Map<String, Parameter> tensors = new HashMap<>();
    model().tensors().forEach(tensor -> tensors.put(tensor.name(), tensor));
    match(checkpoint.tensors(), tensors);
    match(checkpoint.attachments(), model().attachments());
  }

  private void match(List<TensorEntry> ofFile, Map<String, Parameter> ofModel) {
    for (TensorEntry entry : ofFile) {
      Parameter parameter = ofModel.get(entry.name());
      if (parameter != null) {
        entries.put(parameter.id(), entry);
      }
    }
  }

  /** A checkpoint's tensors and files in the blocks of a model that they are to be loaded into. */
  static FileSource shaped(ModelHandle model, Checkpoint checkpoint) {
    return new FileSource(model.model().getSpec(), checkpoint, ModelTables.NONE);
  }

  /** Opens a checkpoint as it is, with its tables. Each alias is a tensor of its own. */
  static FileSource open(Path path) throws IOException {
    Map<Path, FileStamp> stamps = ModelTables.stamps(path);
    Checkpoint checkpoint = Checkpoint.open(path);
    try {
      return of(path, checkpoint, ModelTables.of(path, checkpoint, stamps));
    } catch (Throwable e) {
      checkpoint.close();
      throw e;
    }
  }

  @Override
  public void close() throws IOException {
    checkpoint.close();
  }

  private static FileSource of(Path path, Checkpoint checkpoint, ModelTables tables)
      throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(path.toString());
    checkpoint.tensors().forEach(tensor -> add(spec, tensor));
    checkpoint.attachments().forEach(file -> add(spec, file).setAttachment(true));
    for (Map.Entry<String, Path> table : tables.files().entrySet()) {
      try (Checkpoint file = TableFile.open(table.getValue())) {
        int dim = new TableRows(file).dim();
        add(spec, new TensorEntry(table.getKey(), DType.F32, Shape.of(0, dim), 0))
            .getTableBuilder()
            .setDim(dim);
      } catch (BadTable bad) {
        throw bad.of(table.getValue());
      }
    }
    return new FileSource(spec.build(), checkpoint, tables);
  }

  private static ParameterSpec.Builder add(ModelSpec.Builder spec, TensorEntry entry) {
    return spec.addParametersBuilder()
        .setId(spec.getParametersCount())
        .setName(entry.name())
        .setDtypeValue(entry.dtype().id())
        .setCodecValue(entry.codec().id())
        .addAllDims(Arrays.stream(entry.shape().dims()).boxed().toList())
        .setBlockElements(Blocks.DEFAULT_ELEMENTS);
  }

  /** What the checkpoint has under the name of a tensor or attachment; null: nothing. */
  @Nullable TensorEntry entry(Parameter parameter) {
    return entries.get(parameter.id());
  }

  /** Bytes that need no conversion go straight into the target. */
  @Override
  public ByteBuffer read(Parameter tensor, Codec codec, long offset, ByteBuffer target) {
    TensorEntry entry = Objects.requireNonNull(entry(tensor));
    if (codec != entry.codec() || tensor.isView() || F16Range.applies(tensor, codec)) {
      return super.read(tensor, codec, offset, target);
    }
    int bytes = Math.clamp(entry.bytes() - offset, 0, target.remaining());
    read(entry, Math.min(offset, entry.bytes()), target.slice(target.position(), bytes));
    return target.position(target.position() + bytes);
  }

  private void read(TensorEntry entry, long offset, ByteBuffer target) {
    try {
      checkpoint.read(entry, offset, target);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  protected synchronized void readBlocks(
      Parameter tensor, List<BlockRange> ranges, Codec codec, BlockSink sink) {
    for (BlockRange range : ranges) {
      for (int block = range.getFirst(); block < range.getFirst() + range.getCount(); block++) {
        sink.accept(BlockHeader.newBuilder().setBlock(block).build(), block(tensor, block, codec));
      }
    }
  }

  private MemorySegment block(Parameter tensor, int block, Codec codec) {
    TensorEntry entry = Objects.requireNonNull(entry(tensor));
    int elements = tensor.elementsIn(block);
    Codec own = entry.codec();
    MemorySegment raw = scratch(0, own.bytes(entry.dtype(), elements));
    read(
        entry, own.bytes(entry.dtype(), (long) block * tensor.blockElements()), raw.asByteBuffer());
    if (codec == own && !F16Range.applies(tensor, codec)) {
      return raw;
    }
    MemorySegment f32 = scratch(1, (long) Float.BYTES * elements);
    if (entry.dtype()
        == DType.F64) { // rounded to nearest, as PyTorch does before it narrows further
      for (int i = 0; i < elements; i++) {
        double value = raw.getAtIndex(ValueLayout.JAVA_DOUBLE_UNALIGNED, i);
        f32.setAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i, (float) value);
      }
    } else {
      own.decode(Kernels.best(), raw, 0, f32, 0, elements);
    }
    boolean large = F16Range.applies(tensor, codec) && F16Range.isNear(tensor, block, f32);
    if (codec == own) {
      return raw;
    }
    MemorySegment encoded = scratch(2, codec.bytes(tensor.dtype(), elements));
    codec.encode(Kernels.best(), f32, 0, encoded, 0, elements);
    if (large) {
      F16Range.keepWithin(codec, f32, encoded, scratch(0, f32.byteSize()));
    }
    return encoded;
  }

  private MemorySegment scratch(int which, long bytes) {
    if (scratch[which].byteSize() < bytes) {
      scratch[which] = Arena.ofAuto().allocate(Long.highestOneBit(2 * bytes - 1));
    }
    return scratch[which].asSlice(0, bytes);
  }

  @Override
  public void scanValues(Table table, TableScan.Values sink) {
    Path path = Objects.requireNonNull(tables.files().get(table.name()));
    try (Checkpoint file = TableFile.open(path)) {
      TableRows rows = new TableRows(file);
      int most = Math.max(1, BATCH_VALUES / Math.max(1, rows.dim()));
      for (long from = 0; from < rows.count(); from += most) {
        int count = (int) Math.min(most, rows.count() - from);
        if (!sink.rows(rows.keys(from, count), rows.values(from, count))) {
          break;
        }
      }
      tables.requireUnchanged(path);
    } catch (BadTable bad) {
      throw new UncheckedIOException(bad.of(path));
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Its tables have no optimizer: a row is no steps, and its values. */
  @Override
  public @Nullable TableVersion scanWhole(Table table, TableScan.Whole sink) {
    int dim = table.dim();
    scanValues(
        table,
        (keys, values) -> {
          float[] rows = new float[keys.length + values.length];
          for (int i = 0; i < keys.length; i++) {
            System.arraycopy(values, i * dim, rows, i * (1 + dim) + 1, dim);
          }
          sink.rows(keys, MemorySegment.ofArray(rows));
          return true;
        });
    return null;
  }
}
