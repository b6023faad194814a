package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * Recognises files that look like a model and have only what one rank of a distributed job held, by
 * their content. By their names {@link ModelParts} does, and {@link RankSlices} joins some.
 */
final class SlicedTensors {
  /** Of PyTorch's HuggingFaceStorageWriter: where in the whole tensors those of the file begin. */
  static final String OFFSETS = "DCP_SHARDING_INFO";

  private static final Pattern LATER =
      Pattern.compile("\"saved_offsets\"\\s*:\\s*\\[[\\s,0]*+[1-9]");

  /** All parameters of a module in a row, as FSDP keeps them. */
  private static final Pattern FLAT = Pattern.compile("(?:.*\\.)?_?flat_param(?:_[0-9]+)?");

  private static final Pattern WEIGHT = Pattern.compile("(?:.*\\.)?weight");

  static final String OF_DCP =
      "save it with HuggingFaceStorageWriter(…, enable_consolidation=True), or join its files with"
          + " torch.distributed.checkpoint._consolidate_hf_safetensors";

  private SlicedTensors() {}

  /** A checkpoint, if it is not closed and refused. */
  static Checkpoint whole(Path path, Checkpoint checkpoint) throws IOException {
    String problem = problem(checkpoint.metadata(), checkpoint.tensors());
    if (problem == null) {
      return checkpoint;
    }
    checkpoint.close();
    throw new CheckpointException(path, problem);
  }

  /** Why the content of a file is no whole model; null: it may be one. */
  static @Nullable String problem(Map<String, String> metadata, List<TensorEntry> tensors) {
    String offsets = metadata.get(OFFSETS);
    if (offsets != null && LATER.matcher(offsets).find()) {
      return "has a slice of each tensor, from one rank of a distributed job: " + OF_DCP;
    }
    for (TensorEntry tensor : tensors) {
      if (FLAT.matcher(tensor.name()).matches()) {
        return "has %s, one rank's slice of the weights under FSDP: save the model with FULL_STATE_DICT"
            .formatted(quote(tensor.name()));
      }
    }
    List<String> empty =
        tensors.stream()
            .filter(tensor -> tensor.bytes() == 0 && tensor.shape().rank() == 1)
            .map(TensorEntry::name)
            .filter(name -> WEIGHT.matcher(name).matches())
            .toList();
    return empty.isEmpty()
        ? null
        : ("has %d weights without elements, such as %s, which ranks hold under DeepSpeed's ZeRO-3:"
                + " save with stage3_gather_16bit_weights_on_model_save, or make a model of the"
                + " checkpoint with zero_to_fp32.py")
            .formatted(empty.size(), quote(empty.getFirst()));
  }
}
