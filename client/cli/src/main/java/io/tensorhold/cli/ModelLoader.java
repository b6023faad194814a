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
    FileSource file = FileSource.shaped(model, checkpoint);
    int shards = client.map().getShardCount();
    try (ModelWriter writer =
        new ModelWriter(session, model, shards, BUFFERS, BUFFER_BYTES, progress)) {
      for (Parameter parameter : model.parameters()) {
        writer.write(parameter, counted(file, parameter));
      }
      for (Parameter parameter : model.attachments().values()) {
        TensorEntry entry = file.entry(parameter);
        if (entry != null && entry.shape().equals(parameter.shape())) { // else it keeps its own
          writer.write(parameter, counted(file, parameter));
        }
      }
      writer.finish();
    }
  }

  /** The blocks of a parameter; each counts with the bytes that it has in the checkpoint. */
  private ModelWriter.Source counted(FileSource file, Parameter parameter) {
    ModelWriter.Source blocks = ModelWriter.blocks(parameter, file, parameter);
    return (block, target) -> {
      var _ = blocks.read(block, target);
      if (checksums != null) {
        checksums.computeIfAbsent(parameter.id(), id -> new int[parameter.blocks()])[block] =
            Crc32c.of(target);
      }
      TensorEntry entry = java.util.Objects.requireNonNull(file.entry(parameter));
      return entry.codec().bytes(entry.dtype(), parameter.elementsIn(block));
    };
  }

  /** Copies files of a version to a model that has files of their names and lengths. */
  static void copy(Reader version, List<Parameter> files, ModelHandle model, Session session)
      throws IOException {
    try (ModelWriter writer = new ModelWriter(session, model, 1, 1, BUFFER_BYTES, _ -> {})) {
      for (Parameter file : files) {
        writer.copy(model.attachments().get(file.name()), version.source(file.model()), file);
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
    FileSource file = FileSource.shaped(model, checkpoint);
    try (Arena arena = Arena.ofShared()) {
      MemorySegment memory = arena.allocate(BUFFER_BYTES);
      for (Parameter parameter : model.parameters()) {
        Codec codec = parameter.codec();
        for (int block = 0; codec.computable() && block < parameter.blocks(); block++) {
          int elements = parameter.elementsIn(block);
          MemorySegment stored = memory.asSlice(0, codec.bytes(parameter.dtype(), elements));
          var _ = ModelWriter.blocks(parameter, file, parameter).read(block, stored);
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
}
