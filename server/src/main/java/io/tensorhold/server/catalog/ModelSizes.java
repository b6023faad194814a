package io.tensorhold.server.catalog;

import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;

/** Sizes of a parameter, from its specification. */
public final class ModelSizes {
  private ModelSizes() {}

  /** The id whose hash places a parameter on shards, and seeds a table: a fork has its base's. */
  public static long placedAs(ParameterSpec spec) {
    return spec.getPlacedAs() == 0 ? spec.getId() : spec.getPlacedAs();
  }

  /** Elements of a parameter. */
  public static long elements(ParameterSpec spec) {
    if (spec.getDimsList().contains(0L)) {
      return 0; // the product of the others may overflow
    }
    long elements = 1;
    for (long dim : spec.getDimsList()) {
      elements = Math.multiplyExact(elements, dim);
    }
    return elements;
  }

  /** Refuses a model whose size can't be added to those of others. */
  static void requireStorable(ModelSpec spec) {
    double bytes = spec.getParametersList().stream().mapToDouble(one -> (double) bytes(one)).sum();
    if ((long) bytes > Limits.STORED_BYTES) {
      throw Refusal.limit(
          "stored-bytes",
          (long) bytes,
          Limits.STORED_BYTES,
          "bytes of the model's tensors: value=%d limit=%d; check their shapes");
    }
  }

  /** Blocks of a parameter. */
  public static int blocks(ParameterSpec spec) {
    return Blocks.count(elements(spec), spec.getBlockElements());
  }

  /** Bytes of a parameter's stored form, one replica, without optimizer state. */
  public static long bytes(ParameterSpec spec) {
    return Codec.ofId(spec.getCodecValue()).bytes(DType.ofId(spec.getDtypeValue()), elements(spec));
  }
}
