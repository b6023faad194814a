package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Session;
import io.tensorhold.client.Worker;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.LongConsumer;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Backups, exports and reads of a model that gets other versions meanwhile. */
@Tag("long")
class CopiesOfChangingModelsTest extends NextVersionFixture {
  @Test
  void backupDuringALoadHasTheVersionOfReaders() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("backed up");
    spec.addParametersBuilder().setName("v").setDtype(DType.F32).addDims(2);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
    ModelHandle model = client.create(spec.build());
    try (Session session = client.openSession("first");
        Archive archive = Archive.open(folder.resolve("archive").toString())) {
      MemorySegment former = MemorySegment.ofArray(new float[] {7, 8});
      session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, former).join();
      load(
          model,
          pushed -> {
            try {
              archive.save(client, "during", List.of(model.name()), 2, bytes -> {});
            } catch (IOException e) {
              throw new UncheckedIOException(e);
            }
          });
      archive.verify("during", 2, bytes -> {});
      LongConsumer unseen = bytes -> assertThat(client.list("restored", false)).isEmpty();
      archive.restore(client, "during", model.name(), "restored", 2, unseen);
      archive.save(client, "after", List.of(model.name()), 2, bytes -> {});
      archive.restore(client, "after", model.name(), "restored after", 2, bytes -> {});
    }
    ModelVersions after = client.versions(client.model("restored after"));
    assertThat(after.tags().get("main").getName()).isEqualTo("v1");
    ModelHandle restored = client.model("restored");
    ModelVersions versions = client.versions(restored);
    assertThat(versions.tags().get("main").getName()).isEqualTo("before-v1");
    assertThat(versions.reader("main").pullFloats(restored.parameter("v"))).containsExactly(0, 0);
    assertThat(versions.reader("main").pullFloats(restored.parameter("w"))).containsExactly(7, 8);
    assertThat(client.reader(Duration.ZERO).pullFloats(restored.parameter("w")))
        .containsExactly(1, 2);
  }

  @Test
  void partOfALoadIsNotRestoredOrPulledAsWhole() throws IOException {
    done("load", file(1, 1), "--name=torn", "--seal=v1");
    String copy = folder.resolve("copy.safetensors").toString();
    String archive = folder.resolve("archive").toString();
    done("export", "torn", copy);
    // As a killed load leaves it.
    assertThat(done("tag", "torn@v1", "unfinished-load").err()).contains("discards it");
    done("checkpoint", "torn", archive, "--name=torn");
    done("restore", archive, "--as=torn again");
    assertThat(run("export", "torn again", copy).err()).contains("has not finished");
    assertThat(run("seal", "torn again", "v2").err()).contains("has not finished");
    assertThat(run("pull", "torn", "--since=v1", "--out", copy).err()).contains("has not finished");
    assertThat(run("stat", "torn").err()).contains("has not finished");
    assertThat(run("diff", "torn@v1", "torn").err()).contains("has not finished");
    assertThat(run("verify", copy, "--model=torn").err()).contains("has not finished");
    assertThat(run("stat", "torn@v1").err()).isEmpty();

    done("load", file(2, 2), "--name=torn again", "--seal=v2");
    done("checkpoint", "torn again", archive, "--name=whole");
    done("restore", archive, "--name=whole", "--as=torn no more");
    done("export", "torn no more", copy);
  }

  @Test
  void readThatALoadOvertakesDoesNotPassForWhole() throws IOException {
    done("load", file(1), "--name=overtaken read", "--seal=v1");
    ConcurrentLoadCheck present =
        ConcurrentLoadCheck.begin(client, ModelAt.of(client, "overtaken read"));
    ConcurrentLoadCheck sealed =
        ConcurrentLoadCheck.begin(client, ModelAt.of(client, "overtaken read@v1"));
    present.coverAllTensors();
    done("seal", "overtaken read", "as it is");
    present.end(folder);
    done("load", file(2), "--name=overtaken read", "--seal=v2");
    done("tag", "overtaken read@v1", "main");
    sealed.end(folder);
    assertThatThrownBy(() -> present.end(folder)).hasMessageEndingWith("of overtaken read@main");
  }

  @Test
  void readOfAModelThatWorkersChangeAndSealDoesNotFail() throws IOException {
    done("load", file(1), "--name=read in training", "--seal=v1");
    ModelAt named = ModelAt.of(client, "read in training");
    ConcurrentLoadCheck loads = ConcurrentLoadCheck.begin(client, named);
    loads.coverAllTensors();
    try (Worker worker = client.joinModel("read in training", new JoinOptions(null, 0))) {
      var _ =
          worker
              .session()
              .push(
                  named.model().parameter("t0"),
                  Operation.ASSIGN,
                  Codec.F32,
                  MemorySegment.ofArray(new float[1024]));
      worker.session().flush();
      done("seal", "read in training", "v2");
      loads.requireNone();
    }
    assertThatThrownBy(loads::requireNone).hasMessageContaining("got a new version");
  }

  @Test
  void exportThatALoadOvertakesLeavesTheFormerFiles() throws IOException {
    done("load", file(1), "--name=overtaken export", "--seal=v1");
    ModelAt named = ModelAt.of(client, "overtaken export");
    ConcurrentLoadCheck loads = ConcurrentLoadCheck.begin(client, named);
    loads.source().read(named.model().tensors().getFirst(), Codec.F32, 0, ByteBuffer.allocate(4));
    done("load", file(2), "--name=overtaken export", "--seal=v2");
    done("tag", "overtaken export@v1", "main");
    Path out = Files.createDirectory(folder.resolve("out"));
    Path former = Files.writeString(out.resolve("model.safetensors"), "former");
    for (Path target : List.of(former, out)) {
      var export = new ModelExporter(loads.source(), _ -> {}, List.of(), loads::requireNone);
      assertThatThrownBy(() -> export.write(target, 0))
          .hasMessageContaining("nothing was replaced");
      assertThat(former).hasContent("former");
    }
  }

  @Test
  void exportTakesNoEmptyNameOrAddressForAFolder() throws IOException {
    done("load", file(1), "--name=exported nowhere");
    assertThat(run("export", "exported nowhere", "s3://bucket/a/").err()).contains("of this host");
    assertThat(run("export", "exported nowhere", "").err()).contains("has an empty name");
    assertThat(run("checkpoint", "exported nowhere", "").err()).contains("has an empty name");
    assertThat(run("load", "", "--name=from nowhere").err()).contains("has an empty name");
  }

  @Test
  void backupTellsOfNamesThatMayBeSlips() throws IOException {
    String archive = folder.resolve("archive").toString();
    done("load", file(1), "--name=saved alone");
    done("load", file(1), "--name", archive);
    assertThat(done("checkpoint", "saved alone", archive).err()).contains("is a model");
  }

  @Test
  void exportDeletesWhatAKilledOneHasLeft() throws IOException {
    done("load", file(1), "--name=exported twice");
    Path left = Files.writeString(folder.resolve(".out.pt.ffffff-123.tmp"), "part");
    Path part = Files.writeString(folder.resolve(".out-00001-of-00002.pt.fffffd-1.tmp"), "part");
    Path other = Files.writeString(folder.resolve(".other.pt.ffffff-123.tmp"), "part");
    Path held = Files.writeString(folder.resolve(".out.pt.fffffe-123.tmp"), "part");
    try (FileChannel writer = FileChannel.open(held, StandardOpenOption.WRITE);
        var _ = writer.lock()) {
      done("export", "exported twice", folder.resolve("out.pt").toString());
    }
    assertThat(List.of(left, part)).noneMatch(Files::exists);
    assertThat(List.of(other, held)).allMatch(Files::exists);
  }

  /** Takes a checkpoint of a model, and does something while another one before it is written. */
  private String savedAfter(String model, Runnable meanwhile) throws IOException {
    String first = "before " + model.replace('@', ' ');
    done("load", file(9), "--name", first);
    String where = folder.resolve("archive").toString();
    try (Archive archive = Archive.open(where)) {
      AtomicBoolean begun = new AtomicBoolean();
      LongConsumer once =
          bytes -> {
            if (!begun.getAndSet(true)) {
              meanwhile.run();
            }
          };
      archive.save(client, "saved", List.of(first, model), 1, once);
    }
    return where;
  }

  @Test
  void backupHasMainAlthoughItWasMovedToAnotherEdition() throws IOException {
    String good = file(1);
    done("load", good, "--name=taken back", "--seal=good");
    done("load", file(2, 2), "--name=taken back", "--seal=bad");
    String archive = savedAfter("taken back", () -> done("tag", "taken back@good", "main"));
    done("verify", good, "--model=taken back@main", "--archive", archive);
    done("verify", good, "--model=taken back", "--archive", archive);
  }

  @Test
  void exportFromAnArchiveTellsOfAMainThatDiffers() throws IOException {
    done("load", file(1), "--name=withdrawn", "--seal=v1");
    done("load", file(2), "--name=withdrawn", "--seal=v2");
    done("tag", "withdrawn@v1", "main");
    String archive = "--archive=" + folder.resolve("archive");
    done("checkpoint", "withdrawn", folder.resolve("archive").toString());
    String out = folder.resolve("out.pt").toString();
    assertThat(done("export", "withdrawn", out, archive).err()).contains("main is v1");
    assertThat(done("export", "withdrawn@main", out, archive).err()).doesNotContain("main is");
  }

  @Test
  void backupOfATagHasTheVersionThatItBeganWith() throws IOException {
    String first = file(1);
    String next = file(2, 2);
    done("load", first, "--name=moving", "--seal=v1");
    String archive =
        savedAfter("moving@main", () -> done("load", next, "--name=moving", "--seal=v2"));
    done("verify", first, "--model=moving", "--archive", archive);
  }

  @Test
  void backupNamesTheModelThatWasDeletedMeanwhile() throws IOException {
    done("load", file(1), "--name=short-lived");
    assertThatThrownBy(() -> savedAfter("short-lived", () -> done("rm", "short-lived")))
        .hasMessageContaining("model \"short-lived\" was deleted");
  }

  @Test
  void backupOfListedModelsGoesOnWithoutThoseThatAreDeleted() throws IOException {
    for (String name : List.of("listed a", "listed b", "listed c", "listed d")) {
      done("load", file(1, 2), "--name=" + name);
    }
    var listed = client.list("listed ", false);
    AtomicBoolean changed = new AtomicBoolean();
    LongConsumer change =
        bytes -> {
          if (!changed.getAndSet(true)) { // while the first is written
            client.delete("listed a", false);
            client.delete("listed b", false);
            var _ = client.rename(client.model("listed c"), "renamed c");
          }
        };
    try (Archive archive = Archive.open(folder.resolve("archive").toString())) {
      archive.saveListed(client, "all", listed, 1, change);
      assertThat(archive.contents("all"))
          .map(Archive.Held::model)
          .containsExactly("listed c", "listed d");
      archive.verify("all", 2, bytes -> {});
    }
  }

  @Test
  void backupOfListedModelsHasTheOneThatWasSetAside() throws IOException {
    String former = file(3, 4);
    done("load", file(1, 2), "--name=staged a");
    done("load", former, "--name=staged b");
    var listed = client.list("staged ", false);
    var _ = client.replace(client.model("staged a"), "staged b", "set aside");
    String where = folder.resolve("archive").toString();
    try (Archive archive = Archive.open(where)) {
      archive.saveListed(client, "all", listed, 1, bytes -> {});
      assertThat(archive.contents("all"))
          .map(Archive.Held::model)
          .containsExactly("staged a", "staged b", "set aside");
    }
    done("verify", former, "--model=set aside", "--archive", where);
  }
}
