package io.tensorhold.client.archive;

import io.tensorhold.client.BlockSink;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestTensor;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * A model of a checkpoint, read where it lies in the packs. It gives the bytes that a restored
 * model would.
 *
 * <p>No server has checked its specification, so what reading relies on is checked here. The id of
 * a parameter is its position in the specification.
 */
final class ArchivedModel extends ModelSource {
  private final ObjectStore store;
  private final String where;
  private final Manifest manifest;
  private final ManifestModel saved;
  private final int lanes;
  private final Map<Long, ManifestTensor> tensors = new HashMap<>();

  /**
   * One state of a model.
   *
   * @param where its manifest is, for errors
   */
  ArchivedModel(ObjectStore store, String where, Manifest manifest, ManifestModel saved, int lanes)
      throws ArchiveException {
    super(complete(saved.getSpec()));
    this.store = store;
    this.where = where;
    this.manifest = manifest;
    this.saved = saved;
    this.lanes = lanes;
    saved.getTensorsList().forEach(tensor -> tensors.put((long) tensor.getParameter(), tensor));
    for (int id = 0; id < saved.getSpec().getParametersCount(); id++) {
      check(model().parameter(id));
    }
    for (Parameter alias : model().aliases().values()) {
      long spare = alias.tensor().elements() - alias.elements();
      require("first element", alias.name(), alias.firstElement(), 0, spare);
    }
  }

  /** The specification with what a catalog adds to it. */
  private static ModelSpec complete(ModelSpec saved) {
    ModelSpec.Builder spec = saved.toBuilder();
    long id = 0;
    for (ParameterSpec.Builder parameter : spec.getParametersBuilderList()) {
      parameter.setId(id++);
      if (parameter.hasTable()) {
        parameter.clearDims().addDims(0).addDims(parameter.getTable().getDim());
      }
    }
    return spec.build();
  }

  private void check(Parameter parameter) throws ArchiveException {
    String name = parameter.name();
    long unit = parameter.isTable() ? parameter.shape().dim(1) : parameter.blockElements();
    require("elements of a block or row", name, unit, 1, StoredBlock.MOST_BYTES / Float.BYTES);
    require("partial groups of a block", name, parameter.blockElements() % Blocks.MULTIPLE, 0, 0);
    if (!parameter.codec().accepts(parameter.dtype())) {
      throw new ArchiveException(
          where, "%s can't be stored as %s".formatted(parameter, parameter.codec().label()));
    }
  }

  private void require(String what, String parameter, long value, long least, long most)
      throws ArchiveException {
    if (value < least || value > most) {
      String of = what + " of " + CheckpointException.quote(parameter);
      ManifestFile.require(where, of, value, least, most);
    }
  }

  @Override
  protected void readBlocks(
      Parameter tensor, List<BlockRange> ranges, Codec codec, BlockSink sink) {
    ManifestTensor written = tensors.getOrDefault(tensor.id(), ManifestTensor.getDefaultInstance());
    List<PackReader.Wanted> wanted = new ArrayList<>();
    try (Arena arena = Arena.ofShared()) {
      Converter out = new Converter(tensor, codec, sink, arena);
      for (BlockRange range : ranges) {
        for (int block = range.getFirst(); block < range.getFirst() + range.getCount(); block++) {
          int entry = Collections.binarySearch(written.getBlocksList(), block);
          if (entry >= 0) {
            wanted.add(PackReader.Wanted.of(saved, written, entry));
          } else {
            out.unwritten(block);
          }
        }
      }
      Lanes.run(
          lanes,
          PackReader.runs(manifest, wanted),
          () ->
              new PackReader.Lane(store) {
                @Override
                void accept(PackReader.Wanted block, MemorySegment bytes) throws IOException {
                  out.stored(block, bytes);
                }
              });
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Gives blocks of a tensor to a sink in a codec, one at a time. */
  private final class Converter {
    private final Parameter tensor;
    private final Codec codec;
    private final BlockSink sink;
    private final Arena arena;
    private final MemorySegment values;
    private final MemorySegment encoded;
    private @Nullable MemorySegment zeros;

    Converter(Parameter tensor, Codec codec, BlockSink sink, Arena arena) {
      this.tensor = tensor;
      this.codec = codec;
      this.sink = sink;
      this.arena = arena;
      long most = codec == tensor.codec() ? 0 : tensor.elementsIn(0);
      this.values = arena.allocate(Float.BYTES * most, Float.BYTES);
      this.encoded = arena.allocate(codec.bytes(tensor.dtype(), most));
    }

    private long bytes(int block, Codec in) {
      return in.bytes(tensor.dtype(), tensor.elementsIn(block));
    }

    /** A block that no push has reached is stored as bytes of zero, which are decoded as any. */
    synchronized void unwritten(int block) {
      if (zeros == null) {
        zeros = arena.allocate(bytes(0, tensor.codec()));
      }
      give(block, zeros.asSlice(0, bytes(block, tensor.codec())));
    }

    synchronized void stored(PackReader.Wanted block, MemorySegment bytes) throws IOException {
      int number = block.block();
      if (!StoredBlock.fits(bytes, tensor, number)) {
        throw new ArchiveException(
            where,
            "%s does not have the %d elements as %s that the manifest says"
                .formatted(block.name(), tensor.elementsIn(number), tensor.codec().label()));
      }
      give(number, StoredBlock.weights(bytes));
    }

    private void give(int block, MemorySegment weights) {
      MemorySegment payload = weights;
      if (codec != tensor.codec()) {
        int elements = tensor.elementsIn(block);
        tensor.codec().decode(Kernels.best(), weights, 0, values, 0, elements);
        if (codec != Codec.F32) {
          codec.encode(Kernels.best(), values, 0, encoded, 0, elements);
        }
        payload = (codec == Codec.F32 ? values : encoded).asSlice(0, bytes(block, codec));
      }
      sink.accept(BlockHeader.newBuilder().setBlock(block).build(), payload);
    }
  }

  @Override
  public void scanValues(Table table, TableScan.Values sink) {
    scan(
        table,
        (keys, rows) -> {
          long rowBytes = rows.byteSize() / keys.length;
          float[] values = new float[Math.multiplyExact(keys.length, table.dim())];
          MemorySegment f32 = MemorySegment.ofArray(values);
          for (long i = 0; i < keys.length; i++) {
            long weights = i * rowBytes + RowChunk.STEP_BYTES;
            long at = i * Float.BYTES * table.dim();
            table.codec().decode(Kernels.best(), rows, weights, f32, at, table.dim());
          }
          return sink.rows(keys, values);
        });
  }

  @Override
  public @Nullable TableVersion scanWhole(Table table, TableScan.Whole sink) {
    scan(
        table,
        (keys, rows) -> {
          sink.rows(keys, rows);
          return true;
        });
    return null;
  }

  private void scan(Table table, ArchivedRows.Sink sink) {
    try {
      new ArchivedRows(store, manifest, saved, _ -> {}).scan(table, (int) table.id(), sink);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
