package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Plans of folders whose weights have not been downloaded. */
class PlanFolderTest {
  @TempDir private Path folder;

  @Test
  void folderWithoutWeightsIsPlannedByItsConfig() throws IOException {
    assertThat(RanCommand.of("plan", folder.toString()).err()).contains("holds no checkpoint");
    Path config = folder.resolve("config.json");
    Files.writeString(
        config,
        """
        {"model_type": "llama", "hidden_size": 64, "intermediate_size": 128, "vocab_size": 100,
         "num_hidden_layers": 2, "num_attention_heads": 4, "dtype": "bfloat16"}
        """);
    String expected = RanCommand.of("plan", config.toString(), "--json").out();
    assertThat(expected).contains("weight_bytes");
    assertThat(RanCommand.of("plan", folder.toString(), "--json").out()).isEqualTo(expected);

    Files.writeString(
        folder.resolve("model.safetensors.index.json"),
        "{\"weight_map\": {\"t\": \"model-00001-of-00002.safetensors\"}}");
    RanCommand indexed = RanCommand.of("plan", folder.toString(), "--json");
    assertThat(indexed.out()).isEqualTo(expected);
    assertThat(indexed.err()).contains("planned by config.json", "model-00001-of-00002");
  }
}
