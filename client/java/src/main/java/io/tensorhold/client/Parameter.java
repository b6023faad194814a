package io.tensorhold.client;

import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.wire.ShardHash;
import java.lang.foreign.MemorySegment;
import java.util.List;

/**
 * The description of a dense tensor of a model: name, shape and codec, not the values.
 *
 * <p>A view has no bytes of its own: it is a run of another tensor's elements, or all of them in
 * another shape. It is pulled and pushed like a tensor, as f32, f16 or bf16; blocks and gradients
 * of steps belong to the tensor behind it.
 */
public final class Parameter {
  private final ModelHandle model;
  private final ParameterSpec spec;
  private final String name;
  private final Shape shape;
  private final long firstElement;
  private final boolean view;
  private final long blockedElements;

  Parameter(ModelHandle model, ParameterSpec spec) {
    this.model = model;
    this.spec = spec;
    this.name = spec.getName();
    this.shape = shape(spec.getDimsList());
    this.firstElement = 0;
    this.view = false;
    this.blockedElements = shape.elements();
  }

  /** A view of a tensor. */
  Parameter(Parameter tensor, AliasSpec alias) {
    this.model = tensor.model;
    this.spec = tensor.spec;
    this.name = alias.getName();
    this.shape = shape(alias.getDimsList());
    this.firstElement = alias.getFirstElement();
    this.view = true;
    this.blockedElements = tensor.blockedElements;
  }

  private static Shape shape(List<Long> dims) {
    return Shape.of(dims.stream().mapToLong(Long::longValue).toArray());
  }

  /** The model it belongs to. */
  public ModelHandle model() {
    return model;
  }

  /** Its name in the model. */
  public String name() {
    return name;
  }

  /** Whether its elements are some of another tensor's: the one that has the same id. */
  public boolean isView() {
    return view;
  }

  /** The tensor that has the bytes: itself unless it is a view. */
  public Parameter tensor() {
    return view ? model.parameter(spec.getId()) : this;
  }

  /** Where its elements begin in the tensor that has the bytes; 0 unless it is a view. */
  public long firstElement() {
    return firstElement;
  }

  /** Its number, unique in the cluster; a view has its tensor's. */
  public long id() {
    return spec.getId();
  }

  /** Whether it is a {@link Table}, all of whose elements are in rows: it has none as a tensor. */
  public boolean isTable() {
    return spec.hasTable();
  }

  /** Element type, as in its checkpoint. */
  public DType dtype() {
    return DType.ofId(spec.getDtypeValue());
  }

  /** Its dimensions, row-major. */
  public Shape shape() {
    return shape;
  }

  /** The codec it is stored in. */
  public Codec codec() {
    return Codec.ofId(spec.getCodecValue());
  }

  /** Elements of a block; the last block may have fewer. */
  public int blockElements() {
    return spec.getBlockElements();
  }

  /** Number of blocks; a view has its tensor's. */
  public int blocks() {
    return Blocks.count(blockedElements, blockElements());
  }

  /** Number of elements. */
  public long elements() {
    return shape.elements();
  }

  /** Bytes of all elements as stored, without optimizer state. */
  public long bytes() {
    return bytes(codec());
  }

  /** Bytes of all elements under a codec. */
  public long bytes(Codec codec) {
    return codec.bytes(dtype(), elements());
  }

  /** Largest magnitude of an element of its gradients; 0: no limit. */
  double clipValue() {
    return (spec.hasOptimizer() ? spec.getOptimizer() : model.model().getSpec().getOptimizer())
        .getClipValue();
  }

  /** Whether it has an optimizer, and so takes gradients. */
  boolean trained() {
    String kind = optimizerKind();
    return !kind.isEmpty() && !kind.equals("none");
  }

  /** Its own optimizer's, or else the model's. */
  String optimizerKind() {
    String own = spec.getOptimizer().getKind();
    return own.isEmpty() ? model.model().getSpec().getOptimizer().getKind() : own;
  }

  /** Whether its optimizer or schedule needs the number of a worker's step. */
  boolean countsModelSteps() {
    OptimizerSpec rule =
        spec.hasOptimizer() ? spec.getOptimizer() : model.model().getSpec().getOptimizer();
    return rule.getSchedule().getHyperOrDefault("model_steps", 0) != 0
        || (rule.getKind().equals("sparse_adam") && rule.getHyperOrDefault("step", 0) == 0);
  }

  /** Elements of one block. */
  public int elementsIn(int block) {
    return Blocks.elementsIn(blockedElements, blockElements(), block);
  }

  /** The shard of a block, in a cluster of so many shards. */
  public int shard(int block, int shards) {
    return ShardHash.shard(spec.getPlacedAs() == 0 ? id() : spec.getPlacedAs(), block, shards);
  }

  /** Consecutive blocks, as requests name them. */
  BlockRange range(int first, int count) {
    return BlockRange.newBuilder().setParameterId(id()).setFirst(first).setCount(count).build();
  }

  BlockRange allBlocks() {
    return range(0, blocks());
  }

  /** Where a block's bytes begin in the tensor's, under a codec. */
  long offset(int block, Codec codec) {
    return codec.bytes(dtype(), (long) block * blockElements());
  }

  /**
   * Bytes of one element of a slice under a codec.
   *
   * @throws TensorholdException CODEC_INVALID if elements share bytes
   */
  long sliceWidth(Codec codec) {
    if (!codec.sliceable(dtype())) {
      throw new TensorholdException(
          "CODEC_INVALID",
          "a slice of %s can't be moved as %s: choose f32, f16 or bf16"
              .formatted(name(), codec.label()));
    }
    return codec.bytes(dtype(), 1);
  }

  /** Checks that memory has exactly the expected size. */
  static void requireBytes(String what, long expected, MemorySegment memory) {
    if (memory.byteSize() != expected) {
      throw new TensorholdException(
          "PAYLOAD_LENGTH",
          "%s takes %d bytes: value=%d".formatted(what, expected, memory.byteSize()));
    }
  }

  @Override
  public String toString() {
    return "%s %s%s".formatted(name(), dtype(), shape);
  }
}
