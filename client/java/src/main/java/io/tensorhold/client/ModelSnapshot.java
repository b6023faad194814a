package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Version;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.BitSet;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * A version of a whole model in this process's memory: its tensors, and the rows of its tables. It
 * never changes and asks no server, so any number of threads may read it. Its memory is freed when
 * nothing refers to it any more.
 */
public final class ModelSnapshot {
  private final ModelHandle model;
  private final Version version;
  private final Map<Long, MemorySegment> tensors = new HashMap<>();
  private final Map<String, CopiedRows> tables = new HashMap<>();

  /**
   * Reads a version.
   *
   * @param model as the version has it
   * @param former of any model and version, whose rows need not travel again if they are the same
   */
  ModelSnapshot(
      ClusterConnection cluster,
      ModelHandle model,
      Version version,
      @Nullable ModelSnapshot former) {
    this.model = model;
    this.version = version;
    Reader reader = new Reader(cluster, Duration.ZERO, version.getId());
    Arena memory = Arena.ofAuto();
    for (Parameter tensor : model.tensors()) {
      MemorySegment values = memory.allocate(tensor.bytes(codec(tensor)), Long.BYTES);
      reader.pull(tensor, tensor.dtype().computable() ? Codec.F32 : null, values);
      tensors.put(tensor.id(), values.asReadOnly());
    }
    for (Table table : model.tables()) {
      if (!KeyTexts.isOne(table)) {
        CopiedRows before = former == null ? null : former.tables.get(table.name());
        tables.put(table.name(), CopiedRows.read(cluster, table, version, before));
      }
    }
  }

  private static Codec codec(Parameter tensor) {
    return tensor.dtype().computable() ? Codec.F32 : tensor.codec();
  }

  /** The model, with the parameters that it has in the version. */
  public ModelHandle model() {
    return model;
  }

  /** The version that it is of. */
  public Version version() {
    return version;
  }

  /**
   * The values of a tensor, row-major and read-only: f32 for f32, f16 and bf16, else as stored.
   *
   * @throws TensorholdException PARAMETER_UNKNOWN
   */
  public MemorySegment tensor(String name) {
    Parameter tensor = model.parameter(name);
    MemorySegment values = tensors.get(tensor.id());
    if (values == null) {
      throw new TensorholdException(
          "PARAMETER_UNKNOWN", "%s is a table: look its rows up by their keys".formatted(name));
    }
    Codec codec = codec(tensor);
    return values.asSlice(codec.bytes(tensor.dtype(), tensor.firstElement()), tensor.bytes(codec));
  }

  /**
   * Copies rows of a table, as {@link TableCopy#lookup} does.
   *
   * @return positions of the keys that have no row; their values are left as they are
   * @throws TensorholdException PARAMETER_UNKNOWN
   */
  public BitSet lookup(String table, long[] keys, float[] values) {
    return Objects.requireNonNullElseGet(tables.get(table), () -> unknown(table))
        .lookup(keys, values);
  }

  private CopiedRows unknown(String table) {
    throw new TensorholdException(
        "PARAMETER_UNKNOWN",
        "%s@%s has no table \"%s\"; its tables: %s"
            .formatted(model.name(), version.getName(), table, tables.keySet()));
  }
}
