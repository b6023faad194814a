package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.proto.v1.DType;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Exports to folders that are not there yet, or have an earlier export. */
class ExportedFoldersTest extends Uploading {
  @Test
  void aNameWithASlashAtItsEndIsAFolder() throws Exception {
    hub.commit(created("team/slash"), model(1)).json();
    done("export", "team/slash@commit-1", folder + "/new/first/");
    assertSame("first", UploadedFiles.in(folder.resolve("new/first")), model(1));
  }

  @Test
  void hiddenFilesInSubfoldersAreLeftOut() throws Exception {
    var spec = AccessTest.model("nested").toBuilder();
    for (String file : List.of("sub/.git/config", "sub/config")) {
      spec.addParametersBuilder().setName(file).setDtype(DType.U8).addDims(2).setAttachment(true);
    }
    client.create(spec.build());
    done("export", "nested", folder.toString());
    assertThat(UploadedFiles.in(folder)).containsOnlyKeys(WEIGHTS, "sub/config");
  }

  @Test
  void theSizeOfAFolderIncludesItsAttachments() throws Exception {
    Map<String, byte[]> files = Map.of("pytorch_model.bin", text("whole"), ".env", text("theirs"));
    hub.commit(created("team/sized"), files).json();
    Files.writeString(folder.resolve(".env"), "mine"); // hidden files are left out
    assertThat(done("export", "team/sized", folder.toString())).contains("0 tensors, 5 B");
  }

  @Test
  @Tag("long")
  void noWeightsOfAnEarlierExportStayForReadersToPrefer() throws Exception {
    String name = created("team/exported-again");
    hub.commit(name, model(1)).json();
    for (String whole : new String[] {"--shard-size=1GB", "--tables=safetensors"}) {
      done("export", name, folder.toString(), "--shard-size=1MiB");
      done("export", name, folder.toString(), whole);
      assertThat(UploadedFiles.in(folder)).containsOnlyKeys(WEIGHTS, "config.json");
    }
    hub.commit(name, Map.of("pytorch_model.bin", text("whole")), WEIGHTS).json();
    done("export", name, folder.toString());
    assertSame("pickled", UploadedFiles.in(folder), hub.download(name, "main"));
    Map<String, byte[]> parts =
        Map.of(
            "pytorch_model-00001-of-00001.bin", text("part"),
            "pytorch_model.bin.index.json", text("{}"));
    hub.commit(name, parts, "pytorch_model.bin").json();
    done("export", name, folder.toString());
    assertSame("parts", UploadedFiles.in(folder), hub.download(name, "main"));
  }

  @Test
  void anAdapterThatWouldBeAppliedToTheWeightsIsNamed() throws Exception {
    hub.commit(created("team/merged"), model(1)).json();
    Path config = Files.writeString(folder.resolve("adapter_config.json"), "{}");
    RanCommand ran =
        RanCommand.of(
            "export", "team/merged", folder.toString(), "--servers=" + SharedServer.address());
    assertThat(ran.status()).isZero();
    assertThat(ran.err()).contains(config.toString());
  }

  @Test
  void noWeightsOfAnEarlierExportStayInSubfolders() throws Exception {
    String name = created("team/pipeline");
    Map<String, byte[]> first =
        Map.of(
            "text_encoder/model.safetensors", text("whole"),
            "unet/diffusion_pytorch_model-00001-of-00001.safetensors", text("part"),
            "unet/diffusion_pytorch_model.safetensors.index.json", text("{}"));
    hub.commit(name, first).json();
    done("export", name, folder.toString());
    Map<String, byte[]> second =
        Map.of(
            "text_encoder/pytorch_model.bin", text("pickled"),
            "unet/diffusion_pytorch_model.safetensors", text("whole"));
    hub.commit(name, second, first.keySet().toArray(String[]::new)).json();
    done("export", name, folder.toString());
    assertSame("second", UploadedFiles.in(folder), second);
    done("export", name + "@commit-1", folder.toString());
    assertThat(UploadedFiles.in(folder))
        .containsKeys(first.keySet().toArray(String[]::new))
        .doesNotContainKey("unet/diffusion_pytorch_model.safetensors");
  }

  @Test
  void filesThatAreNamedAfterTheWeightsComeBack() throws Exception {
    Path loaded = Files.createDirectory(folder.resolve("loaded"));
    Files.write(loaded.resolve(WEIGHTS), UploadedFiles.safetensors(new Tensor("w", "I32", 1, 1)));
    for (String file :
        List.of("config.json", WEIGHTS + ".sha256.txt", WEIGHTS + ".sig", "to_safetensors.py")) {
      Files.writeString(loaded.resolve(file), file);
    }
    done("load", loaded.toString(), "--name=team/signed");
    done("export", "team/signed", folder + "/again/");
    assertThat(UploadedFiles.in(folder.resolve("again")))
        .containsOnlyKeys(UploadedFiles.in(loaded).keySet());
  }

  @Test
  @Tag("long")
  void settingsOfALaterVersionThatOverrideThoseOfAnExportAreNamed() throws Exception {
    String name = created("team/gone-back");
    hub.commit(name, model(1)).json();
    hub.commit(name, Map.of("tokenizer_config.json", text("{}"))).json();
    hub.commit(
            name, Map.of("chat_template.jinja", text("new"), "generation_config.json", text("{}")))
        .json();
    assertThat(warningsOfExport(name)).doesNotContain("is not of");
    assertThat(warningsOfExport(name + "@commit-2"))
        .contains("chat_template.jinja", "generation_config.json");
    assertThat(warningsOfExport(name + "@commit-1")) // which takes the folder's tokenizer
        .doesNotContain("chat_template.jinja");
  }

  private String warningsOfExport(String name) {
    RanCommand ran =
        RanCommand.of("export", name, folder.toString(), "--servers=" + SharedServer.address());
    assertThat(ran.status()).isZero();
    return ran.err();
  }
}
