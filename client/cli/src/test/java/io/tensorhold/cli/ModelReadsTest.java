package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What pull, stat, verify, diff and export make of a stored model. */
@ExtendWith(SharedServer.class)
class ModelReadsTest {
  private final TensorholdClient client = SharedServer.client();

  @TempDir private Path folder;

  @Test
  void tensorIsNamedAfterATag() {
    ModelVersions versions = client.versions(create("tagged", 7));
    versions.tag(versions.seal("v1").getName(), "production");
    assertThat(printed("pull", "tagged@production/w[0:1]")).contains("max 7.0");
    assertThat(run("pull", "tagged@producton/w").err()).contains("no version \"producton");
  }

  @Test
  @Tag("long")
  void tagThatMovesBetweenEditionsIsReadAsOneOfThem() {
    ModelVersions versions = client.versions(create("moving", 1));
    Version first = versions.seal("a");
    var wider = new NewModel("moving").tensor("w", 2).spec().build();
    try (NextEdition next = versions.nextEdition(wider, first)) {
      next.publish("b", Commit.newBuilder().setTitle("b").build(), null);
    }
    versions.tag("a", "production");
    String file = folder.resolve("a.safetensors").toString();
    printed("export", "moving@a", file);
    AtomicBoolean done = new AtomicBoolean();
    var moves =
        CompletableFuture.runAsync(
            () -> {
              while (!done.get()) {
                versions.tag("b", "production");
                versions.tag("a", "production");
              }
            });
    try {
      for (int i = 0; i < 10; i++) {
        printed("stat", "moving@production");
        printed("pull", "moving@production", "w");
        RanCommand verify = run("verify", file, "--model", "moving@production");
        assertThat(verify.out()).as(verify.err()).contains("byte-identical");
      }
    } finally {
      done.set(true);
      moves.join();
    }
  }

  @Test
  void quantizedBf16EqualsItsGgufFile() {
    client.create(new NewModel("quantized").tensor("w", DType.BF16, Codec.Q8_0, 2, 32));
    String file = folder.resolve("q.gguf").toString();
    printed("export", "quantized", file);
    assertThat(printed("verify", file, "--model", "quantized")).contains("1 of 1");
  }

  @Test
  void relativeChangeLeavesOutUnchangedInfinities() {
    create("masked", Float.NEGATIVE_INFINITY, 4);
    create("masked-tuned", Float.NEGATIVE_INFINITY, 5);
    assertThat(printed("diff", "masked", "masked-tuned")).contains("0.250");
  }

  @Test
  void exportSaysThatItsFolderIsAFile() throws IOException {
    create("misplaced", 1);
    Path file = Files.createFile(folder.resolve("taken"));
    assertThat(run("export", "misplaced", file + "/").err()).contains("is a file");
  }

  private ModelHandle create(String name, float... values) {
    NewModel described = new NewModel(name).tensor("w", values.length);
    described.spec().setAllowNonfinite(true);
    ModelHandle model = client.create(described);
    try (Session session = client.openSession(name)) {
      session
          .push(model.parameter("w"), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
    return model;
  }

  private static String printed(String... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.out() + ran.err()).isZero();
    return ran.out();
  }

  private static RanCommand run(String... args) {
    return RanCommand.of(
        Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()))
            .toArray(String[]::new));
  }
}
