package io.tensorhold.cli;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import java.util.function.LongConsumer;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Checkpoints that are loaded as the next version of a model. */
@Tag("long")
class NextVersionTest extends NextVersionFixture {
  @Test
  void nobodyTrainsAModelThatIsLoaded() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("loaded alone");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
    ModelHandle model = client.create(spec.build());
    JoinOptions options = new JoinOptions(null, 0);
    try (Worker trainer = client.joinModel(model.name(), new JoinOptions(1, 0))) {
      assertThatThrownBy(() -> load(model, bytes -> {})).hasMessageContaining("has a worker");
      assertThat(trainer.rank()).isEqualTo(1);
    }
    load(
        model,
        bytes -> {
          for (JoinOptions one : List.of(options, new JoinOptions(0, 0))) {
            assertThat(
                    catchThrowableOfType(
                            TensorholdException.class, () -> client.joinModel(model.name(), one))
                        .reason())
                .isEqualTo("RANK_TAKEN");
          }
        });
    ModelVersions versions = client.versions(model);
    assertThat(versions.reader("main").pullFloats(model.parameter("w"))).containsExactly(1, 2);
    client.joinModel(model.name(), options).close();
  }

  @Test
  void loadKeepsWhatWasPushedSinceTheLatestVersion() throws IOException {
    for (boolean pushed : List.of(true, false)) {
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("pushed to " + pushed);
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
      ModelHandle model = client.create(spec.build());
      ModelVersions versions = client.versions(model);
      versions.tag(versions.seal("v0").getName(), "main");
      if (pushed) {
        try (Session session = client.openSession("trainer")) {
          var _ =
              session
                  .push(
                      model.parameter("w"),
                      Operation.ADD,
                      Codec.F32,
                      MemorySegment.ofArray(new float[] {5, 6}))
                  .join();
        }
      }
      load(model, bytes -> {});
      assertThat(versions.list())
          .extracting(Version::getName)
          .isEqualTo(pushed ? List.of("v0", "before-v1", "v1") : List.of("v0", "v1"));
      if (pushed) {
        assertThat(versions.reader("before-v1").pullFloats(model.parameter("w")))
            .containsExactly(5, 6);
      }
    }
  }

  @Test
  void refusedNameOfAVersionChangesNothing() throws IOException {
    done("load", file(1), "--name=misnamed", "--seal=v1");
    done("tag", "misnamed@v1", "production");
    ModelHandle model = client.model("misnamed");
    for (String name : List.of("v1", "production", "main", "v@2", "", "v".repeat(513))) {
      assertThat(run("load", file(2), "--name=misnamed", "--seal", name).status()).isOne();
      assertThat(client.pullFloats(model.parameter("t0"))).as(name).containsOnly(1);
    }
    for (String name : List.of("main", "v@2")) {
      assertThat(run("load", file(2), "--name=never made", "--seal", name).status()).isOne();
      assertThat(client.list("never made", true)).isEmpty();
    }
  }

  /** The file is sent in several pushes, of which only the last has the value. */
  @Test
  void refusedValueChangesNothing() throws IOException {
    float[] values = new float[2100];
    done("load", file(values), "--name=diverged", "--seal=v1", "--codec=f16");
    ModelHandle model = client.model("diverged");
    Arrays.fill(values, 2);
    for (float refused : new float[] {Float.NaN, 1e6f}) {
      values[2099] = refused;
      RanCommand ran = run("load", file(values), "--name=diverged", "--seal=v2");
      assertThat(ran.err()).contains("t2099 is NaN or infinite");
      assertThat(client.pullFloats(model.parameter("t0"))).containsOnly(0);
    }
  }

  /**
   * The archive has what readers get, and not only the present state, which is a part of a load.
   */
  @ParameterizedTest
  @ValueSource(strings = {"f32", "bf16", "fp8_e4m3", "q8_0", "q4_0", "nf4", "q8_linear"})
  void modelOfF16HasNoValueThatItsExportCouldNotHold(String codec) throws IOException {
    String name = "--name=f16 as " + codec;
    assertThat(run("load", file(1e5f), name, "--dtype=f16", "--codec", codec).err())
        .contains("infinite as f16");
    done("load", file(-65504, 65504), name, "--dtype=f16", "--codec", codec);
    Path out = folder.resolve("out.safetensors");
    done("export", "f16 as " + codec, out.toString());
    try (FileSource exported = FileSource.open(out)) {
      for (Parameter tensor : exported.model().tensors()) {
        ByteBuffer first = ByteBuffer.allocate(Float.BYTES).order(ByteOrder.LITTLE_ENDIAN);
        assertThat(Math.abs(exported.read(tensor, Codec.F32, 0, first).getFloat(0)))
            .isBetween(61440f, 65504f);
      }
    }
  }

  @Test
  void nextVersionHasItsOwnSettingsOfAnotherLength() throws IOException {
    for (String scale : List.of("1", "10")) {
      Path next = Files.createDirectory(folder.resolve(scale));
      Files.move(Path.of(file(1)), next.resolve("model.safetensors"));
      Files.writeString(next.resolve("config.json"), "{}");
      Files.writeString(next.resolve("config.yaml"), "scale: " + scale);
      done("load", next.toString(), "--name=with settings", "--seal=v" + scale);
    }
    done("export", "with settings@main", folder.resolve("out") + "/");
    assertThat(folder.resolve("out/config.yaml")).hasContent("scale: 10");

    Files.delete(folder.resolve("out/config.yaml"));
    Files.createDirectory(folder.resolve("out/config.yaml"));
    assertThat(run("export", "with settings@main", folder.resolve("out") + "/").err())
        .contains("is a folder");
    assertThat(folder.resolve("out/model.safetensors")).exists();
  }

  @Test
  void nextVersionHasNoFormerWeightsInAnotherFormat() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("in two formats");
    spec.addParametersBuilder().setName("t0").setDtype(DType.F32).addDims(32).addDims(32);
    spec.addParametersBuilder()
        .setName("pytorch_model.bin")
        .setDtype(DType.U8)
        .addDims(2)
        .setAttachment(true);
    client.create(spec.build());
    done("load", file(2), "--name=in two formats", "--seal=v2");
    assertThat(client.model("in two formats").attachments()).isEmpty();
  }

  @Test
  void partOfALoadIsKnownAsSuchWithoutMain() throws IOException {
    String whole = file(1);
    done("load", whole, "--name=torn alone", "--seal=v1");
    done("tag", "torn alone@v1", "unfinished-load");
    done("tag", "torn alone@main", "--delete");
    String archive = folder.resolve("archive").toString();
    done("checkpoint", "torn alone", archive);
    assertThat(run("stat", "torn alone", "--archive", archive).err()).contains("part of a load");
    done("verify", whole, "--model=torn alone@v1", "--archive", archive);
  }

  @Test
  void pushDuringALoadDoesNotGetIntoItsVersion() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("pushed to meanwhile");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
    ModelHandle model = client.create(spec.build());
    ModelVersions versions = client.versions(model);
    try (Session session = client.openSession("nightly job")) {
      MemorySegment other = MemorySegment.ofArray(new float[] {7, 8});
      load(
          model,
          bytes ->
              assertThat(
                      session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, other).copy())
                  .failsWithin(Duration.ofSeconds(1))
                  .withThrowableOfType(TimeoutException.class));
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(7, 8);
    assertThat(versions.reader("main").pullFloats(model.parameter("w"))).containsExactly(1, 2);
  }

  @Test
  void partOfALoadTakesNoPushThatTheNextWouldOverwrite() throws IOException {
    ModelHandle model = client.create(new NewModel("pushed to when torn").tensor("w", 2));
    ModelVersions versions = client.versions(model);
    versions.tag(versions.seal("v0").getName(), "unfinished-load");
    try (Session session = client.openSession("nightly job")) {
      MemorySegment more = MemorySegment.ofArray(new float[] {7, 8});
      Runnable push =
          () -> session.push(model.parameter("w"), Operation.ADD, Codec.F32, more).join();
      assertThatThrownBy(push::run).hasMessageContaining("load again");
      assertThatThrownBy(() -> client.joinAlone(model, "editor"))
          .hasMessageContaining("load again");
      load(model, bytes -> {});
      push.run();
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(8, 10);
  }

  @Test
  void modelThatHidesAVersionIsNotTakenSilently() throws IOException {
    done("load", file(1), "--name=hidden", "--seal=v1");
    assertThat(done("load", file(2), "--name=hidden@v2").err()).contains("--seal v2");
    String copy = folder.resolve("copy.safetensors").toString();
    assertThat(done("export", "hidden@v2", copy).err()).doesNotContain("hides");
    done("load", file(3), "--name=hidden", "--seal=v2");
    assertThat(done("export", "hidden@v2", copy).err()).contains("hides");
    done("mv", "hidden@v2", "hidden@main");
    assertThat(done("stat", "hidden@main/t0").err()).contains("hides");
    assertThat(RanCommand.of("rm", "hidden@main", "--servers=" + SharedServer.address()).err())
        .contains("neither is deleted");
    done("mv", "hidden@main", "hidden@v1/t0");
    assertThat(done("stat", "hidden@v1/t0").err()).contains("hides v1/t0 of hidden");
  }

  @Test
  void checkpointsOfATrainerAndBareWeightsAreNextVersions() throws IOException {
    Path saved = Files.createDirectory(folder.resolve("saved"));
    Files.writeString(saved.resolve("config.json"), "{}");
    for (int step : new int[] {500, 1000}) {
      Files.write(saved.resolve("model.safetensors"), Files.readAllBytes(Path.of(file(step))));
      Files.writeString(saved.resolve("trainer_state.json"), "{\"global_step\": " + step + "}");
      RanCommand ran = done("load", saved.toString(), "--name=trainer's", "--seal=s" + step);
      assertThat(ran.err().contains("has them: trainer_state.json")).isEqualTo(step == 1000);
    }
    assertThat(done("load", file(7), "--name=trainer's", "--seal=bare").err())
        .contains("config.json");
    ModelHandle model = client.model("trainer's");
    ModelVersions versions = client.versions(model);
    assertThat(versions.reader("s1000").pullFloats(model.parameter("t0"))).containsOnly(1000);
    assertThat(versions.reader("main").pullFloats(model.parameter("t0"))).containsOnly(7);
  }

  /** A GGUF file of one tensor, whose only entry is an architecture. */
  private String gguf(String architecture) throws IOException {
    ByteBuffer file = ByteBuffer.allocate(256).order(ByteOrder.LITTLE_ENDIAN);
    file.put("GGUF".getBytes(UTF_8)).putInt(3).putLong(1).putLong(1);
    file.putLong(20).put("general.architecture".getBytes(UTF_8)).putInt(8);
    file.putLong(architecture.length()).put(architecture.getBytes(UTF_8));
    file.putLong(1).put((byte) 'w').putInt(1).putLong(8).putInt(0).putLong(0);
    int end = Math.ceilDiv(file.position(), 32) * 32 + 8 * Float.BYTES;
    Path path = folder.resolve(architecture + ".gguf");
    return Files.write(path, Arrays.copyOf(file.array(), end)).toString();
  }

  @Test
  void weightsOfAGgufFileDoNotGetTheEntriesOfAnother() throws IOException {
    done("load", gguf("llama"), "--name=of engines", "--seal=v1");
    for (String next : List.of("qwen2", "mistral3")) {
      done("load", gguf(next), "--name=of engines", "--seal=" + next);
      Path exported = folder.resolve("exported.gguf");
      done("export", "of engines@" + next, exported.toString());
      assertThat(exported).hasSameBinaryContentAs(Path.of(gguf(next)));
    }
  }

  @Test
  void weightsDoNotGetFormerModulesOfTheirCode() throws IOException {
    Path saved = Files.createDirectory(folder.resolve("saved"));
    Files.copy(Path.of(file(1)), saved.resolve("model.safetensors"));
    Files.writeString(saved.resolve("config.json"), "{}");
    Files.writeString(saved.resolve("rotary.py"), "BASE = 10000");
    done("load", saved.toString(), "--name=with a script", "--seal=v1");
    Files.writeString(saved.resolve("modeling_own.py"), "from .rotary import BASE");
    done("load", saved.toString(), "--name=with code", "--seal=v1", "--optimizer=sgd");
    Files.writeString(saved.resolve("rotary.py"), "BASE = 500000");
    done("load", saved.toString(), "--name=with a script", "--seal=v2");
    RanCommand ran = run("load", saved.toString(), "--name=with code", "--seal=v2");
    assertThat(ran.status()).isOne();
    assertThat(ran.err()).contains("rotary.py");
  }

  @Test
  void rmNamesForksOfAForkThatIsDeleted() throws IOException {
    done("load", file(1, 1), "--name=eldest", "--seal=v1");
    done("load", file(1, 2), "--name=middle", "--base=eldest@v1", "--seal=v1");
    done("fork", "middle@v1", "youngest");
    assertThat(done("rm", "middle", "eldest", "--flatten", "--dry-run").out().lines())
        .hasSize(2)
        .allMatch(line -> line.contains("what they read there: youngest"));
    done("rm", "middle", "--flatten");
    assertThat(done("rm", "eldest", "--dry-run").out()).contains("needs --flatten: youngest");
  }

  @Test
  void commandsForSeveralModelsSayWhatTheyDidBeforeTheyFailed() throws IOException {
    String archive = folder.resolve("archive").toString();
    done("load", file(1), "--name=first of two");
    done("load", file(2), "--name=second of two");
    done("checkpoint", "first of two", "second of two", archive);
    assertThat(run("rm", "first of two", "misspelt").err()).contains("deleted: first of two");
    assertThat(run("restore", archive, "first of two", "second of two").err())
        .contains("restored: first of two", "MODEL_EXISTS");
  }

  /** The values of a name that is tied otherwise would be those of the wrong tensor. */
  @Test
  void otherTiesAreRefusedForAModelThatIsTrained() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("tied");
    spec.getOptimizerBuilder().setKind("sgd");
    spec.addParametersBuilder().setName("v").setDtype(DType.F32).addDims(2);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
    spec.addAliasesBuilder().setName("head").setOf("v").addDims(2);
    List<TensorSpec> tensors =
        client.create(spec.build()).parameters().stream()
            .map(one -> new TensorSpec(one.name(), one.dtype(), one.shape()))
            .toList();
    for (String of : List.of("w", "v")) {
      Path file = folder.resolve(of + ".safetensors");
      try (SafetensorsWriter writer = SafetensorsWriter.create(file, tensors, Map.of("head", of))) {
        for (TensorSpec tensor : tensors) {
          writer.write(tensor.name(), 0, ByteBuffer.allocate(8));
        }
        writer.finish();
      }
      RanCommand ran =
          RanCommand.of(
              "load",
              file.toString(),
              "--name",
              "tied",
              "--seal",
              of,
              "-s",
              SharedServer.address());
      if (of.equals("w")) {
        assertThat(ran.err()).contains("ties head to w from element 0 on, and the model to v");
      } else {
        assertThat(ran.status()).as(ran.err()).isZero();
      }
    }
  }

  /** An export of any version has the metadata that the model was created with. */
  @Test
  void metadataThatIsKeptIsNamed() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("epochs").putMetadata("epoch", "1");
    client.create(spec.putMetadata("format", "pt").build());
    Path file = folder.resolve("epoch-2.safetensors");
    Map<String, String> metadata = Map.of("epoch", "2", "format", "pt", "loss", "0.3");
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, List.of(), metadata)) {
      writer.finish();
    }
    RanCommand ran =
        RanCommand.of(
            "load", file.toString(), "--name=epochs", "--seal=2", "-s", SharedServer.address());
    assertThat(ran.status()).isZero();
    assertThat(ran.err()).contains("for all of its versions: metadata epoch, loss");
  }

  @Test
  void partOfALoadIsNotSealedTrainedOrExported() throws IOException {
    float[] values = new float[2100]; // one of four shards gets a full batch of 512 blocks
    done("load", file(values), "--name=cut short", "--seal=v1", "--allow-nonfinite");
    ModelHandle model = client.model("cut short");
    ModelVersions versions = client.versions(model);
    Arrays.fill(values, 2);
    CompletableFuture<Void> pushed = new CompletableFuture<>();
    try (Checkpoint whole = Checkpoint.open(Path.of(file(values)))) {
      InvocationHandler unreadable =
          (proxy, method, args) -> {
            if (method.getName().equals("read") && args[0].equals(whole.tensors().getLast())) {
              pushed.join();
              assertThatThrownBy(() -> versions.seal("during")).hasMessageContaining("finished");
              throw new IOException("gone");
            }
            return method.invoke(whole, args);
          };
      Checkpoint cut =
          (Checkpoint)
              Proxy.newProxyInstance(
                  getClass().getClassLoader(), new Class<?>[] {Checkpoint.class}, unreadable);
      NextVersion next = new NextVersion(client, model, "v2");
      assertThatThrownBy(() -> next.loadInPlace(client, cut, bytes -> pushed.complete(null)))
          .hasMessage("gone");
    }
    assertThatThrownBy(() -> versions.seal("after")).hasMessageContaining("not finished");
    assertThatThrownBy(() -> client.joinModel(model.name(), new JoinOptions(null, 0)))
        .hasMessageContaining("not finished");
    String out = folder.resolve("out.safetensors").toString();
    assertThat(run("export", "cut short", out).err()).contains("such as cut short@main");
    done("export", "cut short@main", out);

    done("load", file(values), "--name=cut short", "--seal=v3");
    assertThat(versions.tags()).containsOnlyKeys("main");
    assertThat(versions.list()).extracting(Version::getName).containsExactly("v1", "v3");
    done("export", "cut short", out);
  }

  /** Between its last push and its seal, a load loses its lease and another one runs. */
  @Test
  void overtakenLoadSealsNothing() throws IOException {
    done("load", file(1), "--name=overtaken", "--seal=v1");
    ModelHandle model = client.model("overtaken");
    String later = file(3);
    LongConsumer paused =
        bytes -> {
          long session = client.training(model).sessions().getFirst().getSession();
          ManagedChannel channel =
              Grpc.newChannelBuilder(SharedServer.address(), InsecureChannelCredentials.create())
                  .build();
          var _ =
              TrainingGrpc.newBlockingStub(channel)
                  .leave(LeaveRequest.newBuilder().setSession(session).build());
          channel.shutdownNow();
          done("load", later, "--name=overtaken", "--seal=v3");
        };
    try (Checkpoint checkpoint = Checkpoint.open(Path.of(file(2)))) {
      NextVersion next = new NextVersion(client, model, "v2");
      assertThatThrownBy(() -> next.loadInPlace(client, checkpoint, paused))
          .hasMessageContaining("lease");
    }
    assertThat(client.versions(model).list())
        .extracting(Version::getName)
        .containsExactly("v1", "v3");
  }

  @Test
  void oneCommandLineLoadsEveryVersion() throws IOException {
    done("load", file(1), "--name=nightly base", "--seal=v", "--codec=q8_0", "--dtype=bf16");
    String options =
        "--base=nightly base@v,--codec=q8_0,--dtype=bf16,--optimizer=adam,--hyper=lr=0.1,"
            + "--consistency=bsp,--workers=2,--allow-nonfinite";
    for (int night = 1; night <= 2; night++) {
      done("load,%s,--name=nightly,--seal=%d,%s".formatted(file(night), night, options).split(","));
    }
    for (String other :
        List.of("--codec=q4_0", "--dtype=f16", "--optimizer=sgd", "--base=nightly@1")) {
      assertThat(run("load", file(3), "--name=nightly", "--seal=3", other).err())
          .contains("is not as " + other.substring(0, other.indexOf('=')));
    }
    assertThat(
            run(
                    "load",
                    file(3),
                    "--name=nightly",
                    "--seal=3",
                    "--optimizer=adam",
                    "--hyper=lr=0.1",
                    "--quorum=2")
                .err())
        .contains("is not as --quorum");
    assertThat(client.versions(client.model("nightly")).list()).hasSize(2);
  }

  @Test
  void roundingToTheModelsDtypeIsNamed() throws IOException {
    done("load", file(1), "--name=narrow", "--seal=v1", "--dtype=bf16");
    assertThat(done("load", file(1.001f), "--name=narrow", "--seal=v2").err())
        .contains("such as t0 from F32 to BF16");
  }
}
