package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** The metadata of safetensors files ties their tensors, and does not name the files. */
class UploadedMetadataTest extends Uploading {
  private static final Tensor EMBEDDING = new Tensor("embedding", "I32", 8, 1);

  private static byte[] weights(String metadata) {
    return safetensors(metadata, List.of(EMBEDDING));
  }

  private Map<String, byte[]> exported(String model, String option) throws Exception {
    Path target = Files.createTempDirectory(folder, "export");
    done("export", model, target.toString(), option);
    return UploadedFiles.in(target);
  }

  @Test
  void tiedTensorsKeepAllTheirNames() throws Exception {
    String name = created("tied/whole");
    Map<String, byte[]> files = new HashMap<>();
    files.put(WEIGHTS, weights("{\"output\": \"embedding\"}"));
    hub.commit(name, files).json();
    files.put("notes.txt", text("later"));
    hub.commit(name, Map.of("notes.txt", text("later"))).json();

    String original = Files.write(folder.resolve(WEIGHTS), files.get(WEIGHTS)).toString();
    String pickled = folder.resolve("tied.pt").toString();
    done("verify", original, "--model", name);
    done("export", name, pickled);
    done("verify", original, pickled);
    assertSame("download", hub.download(name, "main"), files);
    assertSame("export", exported(name, "--tables=safetensors"), files);

    hub.commit(name, Map.of(WEIGHTS, weights("{}"))).json();
    assertThat(client.model(name).aliases()).isEmpty();
  }

  @Test
  void tiesInAnIndexOrInAPartThatStaysAreKept() throws Exception {
    String name = created("tied/parts");
    byte[] index =
        text(
            """
            {"metadata": {"total_size": 48, "tensorhold.alias:half": "4 2x2 embedding"},
             "weight_map": {"embedding": "a.safetensors", "head": "b.safetensors"}}
            """);
    byte[] tied = weights("{\"output\": \"embedding\"}");
    hub.commit(name, Map.of(WEIGHTS + ".index.json", index, "a.safetensors", tied)).json();
    for (int seed = 1; seed <= 2; seed++) {
      hub.commit(name, Map.of("b.safetensors", safetensors(head(seed)))).json();
      assertThat(client.model(name).aliases()).containsOnlyKeys("output", "half");
    }
  }

  @Test
  void weightsKeepTheNameOfTheirFileWhateverItsMetadataSays() throws Exception {
    byte[] named = weights("{\"weights_name\": \"other\", \"adapter_of\": \"base\"}");
    String name = created("named/uploaded");
    hub.commit(name, Map.of(WEIGHTS, named, "adapter_config.json", text("{}"))).json();
    assertThat(exported(name, "--shard-size=1GB")).containsKey(WEIGHTS);
  }

  @Test
  void soDoThoseOfAFolderThatIsLoaded() throws Exception {
    Files.write(folder.resolve(WEIGHTS), weights("{\"weights_name\": \"other\"}"));
    done("load", folder.toString(), "--name=named-loaded");
    assertThat(hub.download("named-loaded", "main")).containsOnlyKeys(WEIGHTS);
  }

  @Test
  void anEmptyKeyTiesNothing() throws Exception {
    String name = created("tied/nameless");
    Map<String, byte[]> files = Map.of(WEIGHTS, weights("{\"\": \"embedding\"}"));
    hub.commit(name, files).json();
    assertSame("download", hub.download(name, "main"), files);
  }
}
