package io.tensorhold.client;

import io.tensorhold.client.checkpoint.TensorCodecs;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/**
 * A model to be created: its tensors and tables, and how it is trained. {@link #spec} takes what
 * has no method here.
 */
public final class NewModel {
  private final ModelSpec.Builder spec = ModelSpec.newBuilder();

  /** A model without tensors, which takes no gradients until it gets an optimizer. */
  public NewModel(String name) {
    spec.setName(name);
  }

  /** Adds a tensor of f32, stored so unless {@link #codecs} has another codec for it. */
  public NewModel tensor(String name, long... dims) {
    add(name, DType.F32, dims);
    return this;
  }

  /** Adds a tensor that is stored in a codec. */
  public NewModel tensor(String name, DType dtype, Codec codec, long... dims) {
    add(name, dtype, dims).setCodecValue(codec.id());
    return this;
  }

  private ParameterSpec.Builder add(String name, DType dtype, long... dims) {
    var tensor = spec.addParametersBuilder().setName(name).setDtypeValue(dtype.id());
    for (long dim : dims) {
      tensor.addDims(dim);
    }
    return tensor;
  }

  /**
   * Gives codecs to the tensors that were added without one: {@code codecs("q4_0",
   * "*.embed_tokens.*=q8_0")}. The rules are those of {@link TensorCodecs}.
   *
   * @throws IllegalArgumentException if a rule is wrong, or its pattern matches no such tensor
   * @throws IllegalStateException if there is none yet
   */
  public NewModel codecs(String... rules) {
    List<ParameterSpec.Builder> open =
        spec.getParametersBuilderList().stream()
            .filter(p -> !p.hasTable() && p.getCodecValue() == 0)
            .filter(p -> DType.ofId(p.getDtypeValue()).computable())
            .toList();
    if (open.isEmpty()) {
      throw new IllegalStateException("codecs: add the tensors first, without a codec");
    }
    TensorCodecs chosen =
        new TensorCodecs(
            List.of(rules), open.stream().map(ParameterSpec.Builder::getName).toList());
    for (ParameterSpec.Builder tensor : open) {
      Shape shape = Shape.of(tensor.getDimsList().stream().mapToLong(dim -> dim).toArray());
      Codec codec = chosen.codec(tensor.getName(), DType.ofId(tensor.getDtypeValue()), shape);
      if (codec != null) {
        tensor.setCodecValue(codec.id());
      }
    }
    return this;
  }

  /** Adds a table whose rows have {@code dim} values of f32, zeros at first. */
  public NewModel table(String name, int dim) {
    spec.addParametersBuilder()
        .setName(name)
        .setDtypeValue(DType.F32.id())
        .getTableBuilder()
        .setDim(dim);
    return this;
  }

  /** Sets the optimizer, such as adamw; hyper-parameters that are left out are those of PyTorch. */
  public NewModel optimizer(String kind, Map<String, Double> hyper) {
    spec.getOptimizerBuilder().setKind(kind).putAllHyper(hyper);
    return this;
  }

  /** Makes the gradients of all ranks one step (BSP); by default each is a step (ASP). */
  public NewModel bsp(int workers) {
    spec.setConsistency(Consistency.BSP).setWorkers(workers);
    return this;
  }

  /**
   * Makes a step of the gradients of whoever is there (QUORUM), of any number of workers.
   *
   * @param size ranks that a round waits for, if so many have live workers
   * @param grace for which it then waits for more
   */
  public NewModel quorum(int size, Duration grace) {
    spec.setConsistency(Consistency.QUORUM)
        .getQuorumBuilder()
        .setSize(size)
        .setGraceMs(Math.toIntExact(grace.toMillis()));
    return this;
  }

  /** As the protocol describes it, to set the rest. */
  public ModelSpec.Builder spec() {
    return spec;
  }
}
