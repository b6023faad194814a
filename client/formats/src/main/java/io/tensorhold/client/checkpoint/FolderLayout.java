package io.tensorhold.client.checkpoint;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * How a model's folder names its weights, as the library that reads it looks for them: {@code
 * model}, for transformers; {@code adapter_model}, for PEFT; {@code diffusion_pytorch_model}, for
 * diffusers; {@code open_clip_model}, for OpenCLIP. Files are called that, {@code .safetensors}
 * and, if they are several, {@code -00001-of-00003}.
 *
 * @param weights what the names of the files begin with
 * @param metadata of the files: the model's, but for what only says what its folder was like
 */
public record FolderLayout(String weights, Map<String, String> metadata) {
  static final String MODEL = "model";
  static final String ADAPTER = "adapter_model";
  static final String DIFFUSION = "diffusion_pytorch_model";
  static final String OPEN_CLIP = "open_clip_model";

  /** The configuration of an adapter. */
  static final String ADAPTER_CONFIG = "adapter_config.json";

  /** Metadata of a model: which other one it adapts, as its configuration says. */
  static final String ADAPTER_OF = "adapter_of";

  /** Metadata of a model: what its weights were called, if not {@link #MODEL}. */
  static final String WEIGHTS = "weights_name";

  private static final Pattern DOCUMENTATION =
      Pattern.compile(".*\\.md|(?:license|notice|use_policy).*", Pattern.CASE_INSENSITIVE);

  private static final Pattern NAME = Pattern.compile("[A-Za-z0-9_]{1,64}");

  /**
   * The layout of a stored model.
   *
   * @param metadata of the model
   * @param files names of those that travel along with it
   */
  public static FolderLayout of(Map<String, String> metadata, Set<String> files) {
    Map<String, String> own = new HashMap<>(metadata);
    String named = own.remove(WEIGHTS);
    // Release 0.2 only said whose adapter a model is. A whole model may have such a file, too.
    boolean adapter = ADAPTER.equals(named) || (named == null && own.containsKey(ADAPTER_OF));
    if (adapter && files.contains(ADAPTER_CONFIG)) {
      own.remove(ADAPTER_OF); // the configuration says so
      return new FolderLayout(ADAPTER, own);
    }
    boolean usable = named != null && NAME.matcher(named).matches();
    return new FolderLayout(usable ? named : MODEL, own);
  }

  /** The names that weights can have, in the order in which they are taken for a folder's model. */
  public static List<String> names() {
    return List.of(MODEL, ADAPTER, DIFFUSION, OPEN_CLIP);
  }

  /** What the names of the files begin with if weights of a name are in PyTorch's {@code .bin}. */
  public static String pickled(String weights) {
    return switch (weights) {
      case MODEL -> "pytorch_model";
      case OPEN_CLIP -> "open_clip_pytorch_model";
      default -> weights;
    };
  }

  /** Metadata by which {@link #of} knows which of the {@link #names} a model's weights had. */
  public static Map<String, String> metadataOf(String weights) {
    return weights.equals(MODEL) ? Map.of() : Map.of(WEIGHTS, weights);
  }

  /** Whether a model computes the same without a file that travels along, by its name. */
  public static boolean isOptional(String file) {
    return isDocumentation(file)
        || !(FolderFiles.isRead(file) || file.equals(GgufCheckpoint.ENTRIES));
  }

  /** Whether a file that travels along is for people alone, by its name. */
  public static boolean isDocumentation(String file) {
    return DOCUMENTATION.matcher(file).matches();
  }
}
