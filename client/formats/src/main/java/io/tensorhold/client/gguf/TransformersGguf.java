package io.tensorhold.client.gguf;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorSpec;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * A model of transformers as llama.cpp and other engines want it in a GGUF file: with its
 * architecture and tokenizer as entries, and ggml's names of tensors. What can't be told whole is
 * refused.
 *
 * @param entries a GGUF file without tensors
 * @param tensors by their names in transformers; those that the file leaves out are missing
 */
public record TransformersGguf(ByteBuffer entries, Map<String, Placed> tensors) {
  /** The files beside a model's weights that say what it is. */
  public static final List<String> FILES =
      List.of("config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja");

  private static final String KNOWN = "llama, mistral, qwen2, qwen3";

  private static final Pattern LAYER =
      Pattern.compile("model\\.layers\\.(\\d{1,6})\\.([a-z_.]+)\\.(weight|bias)");

  private static final Map<String, String> PARTS =
      Map.ofEntries(
          Map.entry("input_layernorm", "attn_norm"),
          Map.entry("self_attn.q_proj", "attn_q"),
          Map.entry("self_attn.k_proj", "attn_k"),
          Map.entry("self_attn.v_proj", "attn_v"),
          Map.entry("self_attn.o_proj", "attn_output"),
          Map.entry("self_attn.q_norm", "attn_q_norm"),
          Map.entry("self_attn.k_norm", "attn_k_norm"),
          Map.entry("post_attention_layernorm", "ffn_norm"),
          Map.entry("mlp.gate_proj", "ffn_gate"),
          Map.entry("mlp.up_proj", "ffn_up"),
          Map.entry("mlp.down_proj", "ffn_down"));

  private static final Map<String, String> OUTSIDE =
      Map.of(
          "model.embed_tokens.weight", "token_embd.weight",
          "model.norm.weight", "output_norm.weight",
          "lm_head.weight", "output.weight");

  /**
   * A tensor in the file.
   *
   * @param heads whose rows are {@linkplain #interleave interleaved}; 0: none is
   */
  public record Placed(String name, int heads) {}

  /**
   * Puts the rows of heads in ggml's order: the first of the first half, the first of the second,
   * and so on. By their position, ggml rotates neighbours where transformers rotates halves.
   *
   * @param heads whole ones, from the first to the last byte
   */
  public static void interleave(ByteBuffer heads, int headBytes, int rowBytes) {
    byte[] head = new byte[headBytes];
    int half = headBytes / 2;
    for (int begin = 0; begin < heads.limit(); begin += headBytes) {
      heads.get(begin, head);
      for (int row = 0; row < half; row += rowBytes) {
        heads.put(begin + 2 * row, head, row, rowBytes);
        heads.put(begin + 2 * row + rowBytes, head, half + row, rowBytes);
      }
    }
  }

  /**
   * Describes a model.
   *
   * @param target the file to be written, which errors name
   * @param name of the model
   * @param files that it was loaded with, by name: config.json and its tokenizer's
   * @throws CheckpointException naming what GGUF needs and the model lacks, or has too much
   */
  public static TransformersGguf of(
      Path target, String name, Map<String, byte[]> files, List<TensorSpec> tensors)
      throws IOException {
    ConfigFile config = ConfigFile.of(target, "config.json", files);
    String type = config.get("model_type").asText();
    if (!List.of(KNOWN.split(", ")).contains(type)) {
      throw config.bad("model_type", KNOWN);
    }
    String architecture = type.equals("mistral") ? "llama" : type;
    Map<String, Placed> placed = placed(target, architecture, config, tensors);
    GgufEntries entries = new GgufEntries();
    entries.text("general.architecture", architecture);
    entries.text("general.name", name);
    entries.number("general.quantization_version", 2);
    sizes(entries, architecture, config);
    int rows =
        tensors.stream()
            .filter(tensor -> tensor.name().equals("model.embed_tokens.weight"))
            .mapToInt(tensor -> Math.toIntExact(tensor.shape().dim(0)))
            .findFirst()
            .orElseThrow();
    if (config.number("vocab_size") != rows) {
      throw config.bad("vocab_size", rows + ", the rows of the embedding");
    }
    TokenizerEntries.add(entries, target, files, config, rows);
    return new TransformersGguf(entries.file(), placed);
  }

  private static void sizes(GgufEntries entries, String architecture, ConfigFile config)
      throws CheckpointException {
    if (!config.get("hidden_act").asText("silu").equals("silu")) {
      throw config.bad("hidden_act", "silu");
    }
    if (config.get("sliding_window").isNumber()
        && config.get("use_sliding_window").asBoolean(!architecture.startsWith("qwen"))) {
      throw config.bad("sliding_window", "null");
    }
    long hidden = config.number("hidden_size");
    long heads = config.number("num_attention_heads");
    long head = config.number("head_dim", hidden / heads);
    String prefix = architecture + ".";
    entries.number(prefix + "vocab_size", config.number("vocab_size"));
    entries.number(prefix + "context_length", config.number("max_position_embeddings"));
    entries.number(prefix + "embedding_length", hidden);
    entries.number(prefix + "block_count", config.number("num_hidden_layers"));
    entries.number(prefix + "feed_forward_length", config.number("intermediate_size"));
    entries.number(prefix + "attention.head_count", heads);
    entries.number(prefix + "attention.head_count_kv", config.number("num_key_value_heads", heads));
    entries.number(prefix + "attention.key_length", head);
    entries.number(prefix + "attention.value_length", head);
    entries.real(
        prefix + "attention.layer_norm_rms_epsilon", config.get("rms_norm_eps").asDouble(1e-6));
    entries.number(prefix + "rope.dimension_count", head);
    entries.real(prefix + "rope.freq_base", ropeBase(config));
  }

  /** The base of the frequencies of rotary positions, which may be scaled by no rule. */
  private static double ropeBase(ConfigFile config) throws CheckpointException {
    for (String key : List.of("rope_parameters", "rope_scaling")) {
      JsonNode rope = config.get(key);
      String rule = rope.path("rope_type").asText(rope.path("type").asText("default"));
      if (!rule.equals("default")) {
        throw config.bad(key, "rope_type default");
      }
    }
    JsonNode base = config.get("rope_parameters").path("rope_theta"); // since transformers 5
    return (base.isNumber() ? base : config.get("rope_theta")).asDouble(10_000);
  }

  private static Map<String, Placed> placed(
      Path target, String architecture, ConfigFile config, List<TensorSpec> tensors)
      throws CheckpointException {
    boolean tied = config.get("tie_word_embeddings").asBoolean();
    long layers = Math.min(config.number("num_hidden_layers"), tensors.size());
    Set<String> missing = required(architecture, layers, tied);
    Map<String, Placed> placed = new LinkedHashMap<>();
    for (TensorSpec tensor : tensors) {
      String name = tensor.name();
      if (name.endsWith(".rotary_emb.inv_freq")) {
        continue; // computed by engines
      }
      Matcher layer = LAYER.matcher(name);
      String part = layer.matches() ? PARTS.get(layer.group(2)) : null;
      String ggml =
          part == null
              ? OUTSIDE.get(name)
              : "blk.%s.%s.%s".formatted(layer.group(1), part, layer.group(3));
      if (ggml == null) {
        throw new CheckpointException(
            target,
            "%s has no tensor %s in GGUF: leave it out with load --only, or rename it"
                .formatted(architecture, quote(name)));
      }
      missing.remove(ggml);
      int heads = architecture.equals("llama") ? rotated(part, config) : 0;
      if (heads > 0 && tensor.shape().dim(0) % (2L * heads) != 0) {
        throw config.bad("num_attention_heads", "what divides the rows of " + quote(name));
      }
      placed.put(name, new Placed(ggml, heads));
    }
    if (!missing.isEmpty()) {
      throw new CheckpointException(
          target,
          "%s needs %d tensors that the model lacks, the first is %s"
              .formatted(architecture, missing.size(), quote(missing.iterator().next())));
    }
    return placed;
  }

  private static int rotated(@Nullable String part, ConfigFile config) throws CheckpointException {
    int heads = (int) config.number("num_attention_heads");
    return switch (part) {
      case "attn_q" -> heads;
      case "attn_k" -> (int) config.number("num_key_value_heads", heads);
      case null, default -> 0;
    };
  }

  private static Set<String> required(String architecture, long layers, boolean tied) {
    Set<String> names = new HashSet<>(OUTSIDE.values());
    if (tied) {
      names.remove("output.weight");
    }
    for (int layer = 0; layer < layers; layer++) {
      for (String part : PARTS.values()) {
        if (!part.matches("attn_[qk]_norm") || architecture.equals("qwen3")) {
          names.add("blk.%s.%s.weight".formatted(layer, part));
        }
        if (part.matches("attn_[qkv]") && architecture.equals("qwen2")) {
          names.add("blk.%s.%s.bias".formatted(layer, part));
        }
      }
    }
    return names;
  }
}
