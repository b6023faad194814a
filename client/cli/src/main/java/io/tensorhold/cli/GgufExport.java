package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.GgufWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.gguf.TransformersGguf;
import io.tensorhold.client.gguf.TransformersGguf.Placed;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * What a GGUF file of a model has: the entries that it came with; of a model of transformers, those
 * that engines need, and ggml's names; of any other, its tensors alone. GGUF has no aliases: each
 * has its bytes.
 *
 * @param stored the file's tensors in their order, and how each is stored
 * @param tensors their bytes, in the same order
 */
record GgufExport(
    ByteBuffer entries, Map<TensorSpec, Codec> stored, List<ModelExporter.Tensor> tensors) {
  /** The attachment with the entries of a model that came as GGUF. */
  static final String ENTRIES = "entries.gguf";

  /**
   * Describes the file of a model.
   *
   * @param named its tensors by the names that they are exported under
   */
  static GgufExport of(Path target, ModelSource source, Map<String, Parameter> named)
      throws IOException {
    Map<String, Parameter> files = source.model().attachments();
    if (!files.containsKey(ENTRIES) && files.containsKey("config.json")) {
      try {
        return forEngines(target, source, named);
      } catch (CheckpointException missing) {
        Output.error(
            "engines can't run this file, which has the model's tensors under their own names: "
                + missing.getMessage());
      }
    }
    Parameter entries = files.get(ENTRIES);
    GgufExport file = empty(entries == null ? ByteBuffer.allocate(0) : content(source, entries));
    for (Map.Entry<String, Parameter> tensor : named.entrySet()) {
      file.add(target, new Placed(tensor.getKey(), 0), tensor.getValue(), false);
    }
    return file;
  }

  /** Describes the file of a model of transformers. */
  private static GgufExport forEngines(
      Path target, ModelSource source, Map<String, Parameter> named) throws IOException {
    Map<String, Parameter> files = source.model().attachments();
    Map<String, byte[]> read = new HashMap<>();
    files.forEach(
        (name, file) -> {
          if (TransformersGguf.FILES.contains(name)
              || name.startsWith("additional_chat_templates/")) {
            read.put(name, content(source, file).array());
          }
        });
    List<TensorSpec> specs = new ArrayList<>();
    named.forEach((name, p) -> specs.add(new TensorSpec(name, p.dtype(), p.shape())));
    TransformersGguf gguf = TransformersGguf.of(target, source.model().name(), read, specs);
    if (gguf.tensors().values().stream()
        .anyMatch(one -> one.name().matches(".*\\.(attn_output|ffn_[a-z]+)\\.bias"))) {
      Output.error(
          "the file has the biases of attention_bias or mlp_bias, which transformers' reader of"
              + " GGUF leaves out: it computes other logits");
    }
    GgufExport file = empty(gguf.entries());
    for (Map.Entry<String, Placed> placed : gguf.tensors().entrySet()) {
      Parameter parameter = named.get(placed.getKey());
      if (placed.getKey().equals("lm_head.weight") && isEmbedding(parameter, named)) {
        continue; // engines take the embedding where a file has no output matrix
      }
      // Engines take vectors as f32 only.
      file.add(target, placed.getValue(), parameter, parameter.shape().isVector());
    }
    return file;
  }

  /** By what is stored: a config.json may call two tensors tied that were trained apart. */
  private static boolean isEmbedding(Parameter head, Map<String, Parameter> named) {
    Parameter embedding = named.get("model.embed_tokens.weight");
    return head.tensor().id() == embedding.tensor().id()
        && head.firstElement() == embedding.firstElement()
        && head.shape().equals(embedding.shape());
  }

  private static GgufExport empty(ByteBuffer entries) {
    return new GgufExport(entries, new LinkedHashMap<>(), new ArrayList<>());
  }

  private static ByteBuffer content(ModelSource source, Parameter attachment) {
    ByteBuffer content = ByteBuffer.allocate(Math.toIntExact(attachment.bytes()));
    return source.read(attachment, attachment.codec(), 0, content).flip();
  }

  private void add(Path target, Placed placed, Parameter parameter, boolean asF32)
      throws IOException {
    DType dtype = asF32 ? DType.F32 : parameter.dtype();
    TensorSpec spec = new TensorSpec(placed.name(), dtype, parameter.shape());
    boolean decoded = parameter.isView() || asF32;
    Codec form = decoded ? Codec.nativeOf(dtype) : parameter.codec();
    stored.put(spec, form);
    Codec written = GgufWriter.codec(target, spec, form);
    tensors.add(new ModelExporter.Tensor(placed.name(), parameter, written, placed.heads()));
  }
}
