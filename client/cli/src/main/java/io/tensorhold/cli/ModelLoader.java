package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorCodecs;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.wire.Crc32c;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongConsumer;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** Loads a checkpoint into a model, a few megabytes at a time, converting it to its codecs. */
final class ModelLoader {
  private static final int BUFFER_BYTES = 4 << 20;
  private static final int BUFFERS = 8;

  private final TensorholdClient client;
  private final LongConsumer progress;

  /** The CRC-32C of each block that was pushed, by parameter id; null unless they are recorded. */
  private @Nullable Map<Long, int[]> checksums;

  /** A loader that tells its progress in bytes of the checkpoint. */
  ModelLoader(TensorholdClient client, LongConsumer progress) {
    this.client = client;
    this.progress = progress;
  }

  /**
   * The specification of a checkpoint's model.
   *
   * @param codecs rules of {@link TensorCodecs}
   * @param dtype f32, f16 or bf16: what f64 and those three become; null: each what it is
   * @param base the model whose blocks it shares, and so its codecs where no rule names another
   */
  static ModelSpec.Builder spec(
      String name,
      Checkpoint checkpoint,
      List<String> codecs,
      @Nullable DType dtype,
      @Nullable ModelHandle base) {
    Map<String, Parameter> shared = new HashMap<>();
    if (base != null) {
      base.tensors().forEach(parameter -> shared.put(parameter.name(), parameter));
    }
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).putAllMetadata(checkpoint.metadata());
    Map<String, TensorAlias> aliases =
        checkpoint.aliases().stream().collect(Collectors.toMap(TensorAlias::name, a -> a));
    TensorCodecs chosen =
        new TensorCodecs(
            codecs,
            checkpoint.tensors().stream()
                .filter(
                    t -> !aliases.containsKey(t.name()) && turned(t.dtype(), dtype).computable())
                .map(TensorEntry::name)
                .toList());
    for (TensorEntry tensor : checkpoint.tensors()) {
      List<Long> dims = Arrays.stream(tensor.shape().dims()).boxed().toList();
      TensorAlias alias = aliases.get(tensor.name());
      if (alias != null) {
        spec.addAliases(
            AliasSpec.newBuilder()
                .setName(tensor.name())
                .setOf(alias.of())
                .setFirstElement(alias.firstElement())
                .addAllDims(dims));
        continue;
      }
      DType stored = turned(tensor.dtype(), dtype);
      Codec codec = chosen.codec(tensor.name(), stored, tensor.shape());
      Parameter same = shared.get(tensor.name());
      ParameterSpec.Builder parameter =
          ParameterSpec.newBuilder().setName(tensor.name()).setDtypeValue(stored.id());
      parameter.addAllDims(dims);
      if (codec != null) {
        parameter.setCodecValue(codec.id());
      } else if (same != null && same.dtype() == stored) {
        parameter.setCodecValue(same.codec().id());
      } else if (dtype == null || !stored.computable()) {
        parameter.setCodecValue(tensor.codec().id());
      }
      spec.addParameters(parameter);
    }
    for (TensorEntry file : checkpoint.attachments()) {
      spec.addParameters(
          ParameterSpec.newBuilder()
              .setName(file.name())
              .setDtypeValue(file.dtype().id())
              .addDims(file.bytes())
              .setAttachment(true));
    }
    return spec;
  }

  private static DType turned(DType own, @Nullable DType dtype) {
    return dtype != null && (own.computable() || own == DType.F64) ? dtype : own;
  }

  /** Loads the checkpoint into a model of its specification. */
  void load(Checkpoint checkpoint, ModelHandle model) throws IOException {
    try (Session session = client.openSession("load " + model.name())) {
      load(checkpoint, model, session);
    }
  }

  /** Pushes the checkpoint's tensors and files to a model that has them all. */
  void load(Checkpoint checkpoint, ModelHandle model, Session session) throws IOException {
    Map<String, TensorEntry> tensors = new HashMap<>();
    checkpoint.tensors().forEach(tensor -> tensors.put(tensor.name(), tensor));
    Map<String, TensorEntry> attachments = new HashMap<>();
    checkpoint.attachments().forEach(file -> attachments.put(file.name(), file));
    try (Arena arena = Arena.ofShared();
        ModelWriter writer = new ModelWriter(session, model, BUFFERS, BUFFER_BYTES, progress)) {
      BlockReader reader = new BlockReader(checkpoint, arena);
      for (Parameter parameter : model.parameters()) {
        writer.write(parameter, source(reader, tensors.get(parameter.name()), parameter));
      }
      for (Parameter parameter : model.attachments().values()) {
        TensorEntry file = attachments.get(parameter.name());
        if (file != null
            && file.shape().equals(parameter.shape())) { // else the model keeps its own
          writer.write(parameter, source(reader, file, parameter));
        }
      }
      writer.finish();
    }
  }

  private ModelWriter.Source source(BlockReader reader, TensorEntry tensor, Parameter parameter) {
    return (block, target) -> {
      long read = reader.read(tensor, parameter, block, target);
      if (checksums != null) {
        checksums.computeIfAbsent(parameter.id(), id -> new int[parameter.blocks()])[block] =
            Crc32c.of(target);
      }
      return read;
    };
  }

  /** Copies files of a version to a model that has files of their names and lengths. */
  static void copy(Reader version, List<Parameter> files, ModelHandle model, Session session)
      throws IOException {
    try (ModelWriter writer = new ModelWriter(session, model, 1, BUFFER_BYTES, _ -> {})) {
      for (Parameter file : files) {
        writer.copy(model.attachments().get(file.name()), version, file);
      }
      writer.finish();
    }
  }

  /** The same into a model that others can push to, for {@link #overwritten}. */
  void loadRecorded(Checkpoint checkpoint, ModelHandle model, Session session) throws IOException {
    checksums = new HashMap<>();
    load(checkpoint, model, session);
  }

  /** A parameter that a reader does not get as {@link #loadRecorded} pushed it. */
  Optional<Parameter> overwritten(Reader reader, ModelHandle model) {
    Map<Long, int[]> pushed = java.util.Objects.requireNonNull(checksums);
    List<BlockRange> ranges =
        pushed.keySet().stream()
            .map(model::parameter)
            .map(one -> TensorholdClient.range(one, 0, one.blocks()))
            .toList();
    AtomicLong other = new AtomicLong();
    reader.pullChecksums(
        model,
        ranges,
        null,
        (header, _) -> {
          if (pushed.get(header.getParameterId())[header.getBlock()] != header.getCrc32C()) {
            other.set(header.getParameterId());
          }
        });
    return other.get() == 0 ? Optional.empty() : Optional.of(model.parameter(other.get()));
  }

  /** Reads the whole checkpoint, and refuses it if the model would refuse one of its values. */
  static void requireFinite(Checkpoint checkpoint, ModelHandle model) throws IOException {
    if (model.model().getSpec().getAllowNonfinite()) {
      return;
    }
    Map<String, TensorEntry> tensors = new HashMap<>();
    checkpoint.tensors().forEach(tensor -> tensors.put(tensor.name(), tensor));
    try (Arena arena = Arena.ofShared()) {
      BlockReader reader = new BlockReader(checkpoint, arena);
      MemorySegment memory = arena.allocate(BUFFER_BYTES);
      for (Parameter parameter : model.parameters()) {
        Codec codec = parameter.codec();
        for (int block = 0; codec.computable() && block < parameter.blocks(); block++) {
          int elements = parameter.elementsIn(block);
          MemorySegment stored = memory.asSlice(0, codec.bytes(parameter.dtype(), elements));
          var _ = reader.read(tensors.get(parameter.name()), parameter, block, stored);
          int at = codec.firstNonFinite(Kernels.best(), stored, 0, elements);
          if (at >= 0) {
            throw new CliFailure(
                "element %d of %s is NaN or infinite as %s, which model %s does not take; nothing was loaded"
                    .formatted(
                        (long) block * parameter.blockElements() + at,
                        parameter.name(),
                        codec.label(),
                        model.name()));
          }
        }
      }
    }
  }

  /** Reads blocks of a checkpoint in the codecs of a model. */
  private static final class BlockReader {
    private final Checkpoint checkpoint;
    private final Arena arena;
    private @Nullable MemorySegment raw;
    private @Nullable MemorySegment values;

    BlockReader(Checkpoint checkpoint, Arena arena) {
      this.checkpoint = checkpoint;
      this.arena = arena;
    }

    /** Fills the target with a block; returns the bytes that it has in the checkpoint. */
    long read(TensorEntry tensor, Parameter parameter, int block, MemorySegment target)
        throws IOException {
      Codec codec = parameter.codec();
      int elements = parameter.elementsIn(block);
      Codec natural = tensor.codec();
      long offset = natural.bytes(tensor.dtype(), (long) block * parameter.blockElements());
      long natives = natural.bytes(tensor.dtype(), elements);
      if (codec == natural && parameter.dtype() == tensor.dtype()) {
        checkpoint.read(tensor, offset, target.asByteBuffer());
      } else {
        if (raw == null) {
          raw = arena.allocate(BUFFER_BYTES);
          values = arena.allocate(BUFFER_BYTES);
        }
        checkpoint.read(tensor, offset, raw.asSlice(0, natives).asByteBuffer());
        MemorySegment f32 = java.util.Objects.requireNonNull(values);
        if (tensor.dtype() == DType.F64) {
          narrow(raw, f32, elements);
        } else {
          natural.decode(Kernels.best(), raw, 0, f32, 0, elements);
        }
        codec.encode(Kernels.best(), f32, 0, target, 0, elements);
      }
      return natives;
    }

    /** Doubles to floats, rounded to nearest, as PyTorch does before it narrows further. */
    private static void narrow(MemorySegment doubles, MemorySegment floats, int n) {
      for (int i = 0; i < n; i++) {
        double value = doubles.getAtIndex(ValueLayout.JAVA_DOUBLE_UNALIGNED, i);
        floats.setAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i, (float) value);
      }
    }
  }
}
