package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** The index of an upload's own parts is no copy of its weights, and no file that others lack. */
@Tag("long")
class LoadAfterUploadTest extends Uploading {
  private String forkOfUpload(String name, Map<String, byte[]> files) throws Exception {
    hub.commit(created(name), files).json();
    done("fork", name + "@main", name + "-fork");
    return name + "-fork";
  }

  private String sharded(String name) throws Exception {
    List<String> parts = List.of("model-1-of-2.safetensors", "model-2-of-2.safetensors");
    Map<String, byte[]> files = new TreeMap<>();
    files.put(WEIGHTS + ".index.json", UploadedFiles.index(parts, part -> part + ".w"));
    parts.forEach(part -> files.put(part, safetensors(new Tensor(part + ".w", "I32", 1, 1))));
    for (Map.Entry<String, byte[]> file : files.entrySet()) {
      Files.write(folder.resolve(file.getKey()), file.getValue());
    }
    return forkOfUpload(name, files);
  }

  @Test
  void ownIndexDoesNotPreventTheNextVersion() throws Exception {
    String name = sharded("team/own-index");
    done("load", folder.toString(), "--name=" + name, "--seal=v2");
    done("export", name + "@v2", folder + "/out/");
    done("verify", folder + "/out", "--model", name + "@v2");
  }

  @Test
  void ownIndexIsNoDifference() throws Exception {
    assertThat(done("diff", "--file", folder.toString(), sharded("team/same-index")))
        .doesNotContain("only in");
  }
}
