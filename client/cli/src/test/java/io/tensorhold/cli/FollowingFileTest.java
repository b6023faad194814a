package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** The file that {@code watch --out} keeps at what a name stands for. */
@ExtendWith(SharedServer.class)
class FollowingFileTest {
  private final TensorholdClient client = SharedServer.client();
  @TempDir private Path folder;

  private ModelHandle sealed(String name, int elements, String version) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name).putMetadata("of", version);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(elements);
    ModelHandle model = client.create(spec.build());
    client.versions(model).seal(version);
    return model;
  }

  private static RanCommand run(Object... args) {
    Stream<Object> all = Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()));
    return RanCommand.of(all.map(String::valueOf).toArray(String[]::new));
  }

  @Test
  @Timeout(60)
  void fileIsThatOfTheModelThatTakesTheNameAlsoIfItHasOtherTensors() throws Exception {
    sealed("narrow", 3, "v1");
    Path told = folder.resolve("told");
    assertThat(new ProcessBuilder("mkfifo", told.toString()).start().waitFor()).isZero();
    CompletableFuture<ModelHandle> wide =
        CompletableFuture.supplyAsync(
            () -> {
              try {
                Files.readString(told);
              } catch (IOException e) {
                throw new UncheckedIOException(e);
              }
              return client.replace(sealed("wide", 5, "v2"), "narrow", "narrow-before");
            });
    Path out = folder.resolve("out.safetensors");
    String command = // fails until it is told of v2, and so runs again
        "cd %s; test $TENSORHOLD_VERSION = v2 || { test -p told && echo > told; rm -f told; false; }"
            .formatted(folder);
    RanCommand ran = run("watch", "narrow", "--out", out, "--count", 2, "--run", command);
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v1\nv2\n");
    assertThat(wide.join().name()).isEqualTo("narrow");
    Path wanted = folder.resolve("wanted.safetensors");
    assertThat(run("export", "narrow@v2", wanted).status()).isZero();
    assertThat(out).hasSameBinaryContentAs(wanted);
  }

  @Test
  void folderOfAnotherModelStaysAsItIs() throws IOException {
    sealed("resident", 3, "v1");
    Path served = Files.createDirectory(folder.resolve("served"));
    Path other = Files.createDirectory(folder.resolve("other"));
    sealed("stranger", 5, "v1");
    assertThat(run("export", "resident", served).status()).isZero();
    assertThat(run("export", "stranger", other).status()).isZero();
    Files.writeString(served.resolve("config.json"), "{\"of\": \"resident\"}");
    Files.writeString(other.resolve("config.json"), "{\"of\": \"stranger\"}");
    assertThat(run("load", other, "--name", "mistaken", "--seal", "v1").status()).isZero();
    assertThat(run("watch", "mistaken", "--out", served, "--count", 1).err())
        .contains("export it anew");
    assertThat(served.resolve("config.json")).content().contains("resident");
  }
}
