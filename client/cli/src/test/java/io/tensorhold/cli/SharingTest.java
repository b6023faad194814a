package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelCopy;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.SharedBytes;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongConsumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** What versions and forks take, and what travels to those who follow them. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
@Tag("long")
class SharingTest {
  private static final int BLOCK = 256;
  private final TensorholdClient client = SharedServer.client();
  private final Random random = new Random(7);

  private ModelHandle model(String name, DType dtype, int blocks) {
    return modelOf(name, dtype, blocks * BLOCK);
  }

  private ModelHandle modelOf(String name, DType dtype, int elements) {
    ModelHandle model =
        client.create(
            ModelSpec.newBuilder()
                .setName(name)
                .addParameters(
                    ParameterSpec.newBuilder()
                        .setName("w")
                        .setDtype(dtype)
                        .setBlockElements(BLOCK)
                        .addDims(elements))
                .build());
    float[] values = new float[elements];
    for (int i = 0; i < values.length; i++) {
      values[i] = random.nextFloat();
    }
    assign(model, values);
    return model;
  }

  private void assign(ModelHandle model, float[] values) {
    try (Session session = client.openSession("sharing")) {
      session
          .push(model.parameter("w"), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
  }

  /** Changes blocks from one on, and no other. */
  private void change(ModelHandle model, int first, int count) {
    Parameter w = model.parameter("w");
    float[] values = new float[count * BLOCK];
    for (int i = 0; i < values.length; i++) {
      values[i] = random.nextFloat();
    }
    var slice =
        io.tensorhold.numerics.Slice.parse(
            "%d:%d".formatted(first * BLOCK, (first + count) * BLOCK), w.shape());
    try (Session session = client.openSession("sharing")) {
      session.push(w, slice, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values)).join();
    }
  }

  /** Bytes that are stored besides those of other models. */
  private long stored(long others) {
    return client.sharedBytes().stored() - others;
  }

  private void assertFreed() {
    Replicas.until(
        "everything that nothing reaches to be freed", () -> client.sharedBytes().unreached() == 0);
  }

  @Test
  void versionsAndForksStoreWhatTheyChange() {
    int blocks = 100;
    final long others = client.sharedBytes().stored();
    ModelHandle model = model("base", DType.F32, blocks);
    long whole = stored(others);
    long block = whole / blocks;
    ModelVersions versions = client.versions(model);
    for (int i = 0; i < 20; i++) {
      String during = i == 5 ? versions.seal(BackupVersion.name()).getName() : null;
      versions.seal("v" + i);
      if (during != null) { // which every tenth version is does not depend on backups
        versions.delete(during);
      }
      change(model, i * 3 % blocks, 1);
    }
    assertThat(stored(others)).isEqualTo(whole + 20 * block);
    ModelHandle fork = versions.fork("v19", "fork");
    change(fork, 10, 2);
    SharedBytes shared = client.sharedBytes();
    assertThat(shared.unreached()).isZero();
    assertThat(shared.models().get(fork.id())).isEqualTo(2 * block);
    assertThat(shared.states().get(new SharedBytes.State(fork.id(), 0)).bytes()).isEqualTo(whole);
    // v19 is read by the fork too, but for the two blocks that it has changed.
    long v19 = versions.get("v19").getId();
    assertThat(shared.states().get(new SharedBytes.State(model.id(), v19)).unique()).isZero();
    Version backup = versions.seal(BackupVersion.name()); // of one that is under way
    assertThat(versions.prune(5, 10)).hasSize(13).contains("v1", "v9", "v11").doesNotContain("v10");
    assertFreed();
    // The first version is kept, and reads every block as it was.
    assertThat(stored(others)).isEqualTo(whole + 22 * block);
    versions.delete("v0");
    assertFreed();
    assertThat(stored(others)).isEqualTo(whole + 12 * block);
    client.delete("fork", false);
    versions.prune(1, 0);
    versions.delete(backup.getName());
    versions.delete("v19");
    assertFreed();
    assertThat(stored(others)).isEqualTo(whole);
    client.delete("base", false);
    assertFreed();
    assertThat(stored(others)).isZero();
  }

  @Test
  void whoFollowsGetsTheChangedElementsAlone() {
    ModelHandle model = model("followed", DType.BF16, 400);
    ModelVersions versions = client.versions(model);
    versions.seal("a");
    float[] values = client.pullFloats(model.parameter("w"));
    for (int i = 0; i < values.length / 100; i++) {
      values[random.nextInt(values.length)] = random.nextFloat();
    }
    assign(model, values);
    Version sealed = versions.seal("b");
    change(model, 7, 1);
    Version last = versions.seal("c");
    try (ModelCopy copy = versions.copy("a");
        ModelCopy whole = versions.copy("b")) {
      Parameter w = model.parameter("w");
      long bytes = copy.update(sealed);
      assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
      assertThat(bytes).isPositive().isLessThan(w.bytes() / 5); // small blocks: many headers
      copy.update(last);
      whole.update(last);
      assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
      // One that was cut off in the middle begins anew from where it was.
      copy.stored(w).asSlice(2 * 7 * BLOCK, 2 * BLOCK).fill((byte) 1);
      copy.update(versions.get("a"));
      whole.update(versions.get("a"));
      assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"F32", "F16", "BF16"})
  void copiesAreRightHoweverMuchHasChanged(DType dtype) {
    ModelHandle model = modelOf("density of " + dtype, dtype, 3 * BLOCK + 61); // no whole words
    ModelVersions versions = client.versions(model);
    Parameter w = model.parameter("w");
    float[] values = client.pullFloats(w);
    Version first = versions.seal("0");
    try (ModelCopy copy = versions.copy("0")) {
      for (int percent : new int[] {2, 15, 50, 100}) {
        for (int i = 0; i < values.length; i++) {
          values[i] = random.nextInt(100) < percent ? random.nextFloat() : values[i];
        }
        assign(model, values);
        copy.update(versions.seal("" + percent));
        try (ModelCopy whole = versions.copy("" + percent)) {
          assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
        }
      }
      copy.update(first);
      try (ModelCopy whole = versions.copy("0")) {
        assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
      }
    }
  }

  @Test
  void whoFollowsGoesOnWhenItsVersionWasDeleted() {
    ModelHandle model = model("pruned", DType.BF16, 400);
    ModelVersions versions = client.versions(model);
    versions.seal("a");
    try (ModelCopy copy = versions.copy("a")) {
      change(model, 7, 1);
      versions.delete("a");
      assertFreed();
      copy.update(versions.seal("b"));
      try (ModelCopy whole = versions.copy("b")) {
        Parameter w = model.parameter("w");
        assertThat(copy.stored(w).mismatch(whole.stored(w))).isEqualTo(-1);
      }
    }
  }

  private RanCommand run(Object... args) {
    return RanCommand.of(
        Stream.concat(
                Arrays.stream(args).map(Object::toString), Stream.of("-s", SharedServer.address()))
            .toArray(String[]::new));
  }

  private void done(Object... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.err()).isZero();
  }

  @Test
  void forkHasOtherNumberOfWorkers() {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder()
            .setName("of two")
            .setConsistency(Consistency.SSP)
            .setStaleness(1)
            .setWorkers(2)
            .addParameters(ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(1));
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    ModelHandle model = client.create(spec.build());
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    for (int rank = 0; rank < 2; rank++) {
      try (Worker worker = client.joinModel("of two", rank, 2)) {
        worker.step(1, Map.of(model.parameter("w"), one)).join();
      }
    }
    client.versions(model).seal("v");
    done("fork", "of two@v", "of three", "--workers", 3);
    ModelHandle fork = client.model("of three");
    assertThat(fork.model().getSpec().getWorkers()).isEqualTo(3);
    try (Worker worker = client.joinModel("of three", 2, 3)) {
      assertThat(worker.lastStep()).isEqualTo(1);
    }
  }

  @Test
  void fileOfAnOlderVersionTakesWhatHasChanged(@TempDir Path folder) throws Exception {
    ModelHandle model = model("exported", DType.BF16, 400);
    ModelVersions versions = client.versions(model);
    versions.seal("a");
    Path file = folder.resolve("model.safetensors");
    Path wanted = folder.resolve("wanted.safetensors");
    done("export", "exported@a", file);
    final byte[] first = Files.readAllBytes(file);
    change(model, 100, 100);
    versions.seal("b");
    change(model, 7, 1);
    done("export", "exported@b", wanted);

    // Cut off in the middle: the file is as it was, and the next one goes on from there.
    AtomicLong right = new AtomicLong();
    LongConsumer cut =
        bytes -> {
          if (right.addAndGet(bytes) > 350 * 2 * BLOCK) {
            throw new TensorholdException("CUT", "off");
          }
        };
    assertThatThrownBy(() -> versions.update(file, "a", "b", cut)).hasMessage("off");
    assertThat(file).hasBinaryContent(first);
    assertThat(versions.update(file, "a", "b", bytes -> {}).blocks()).isBetween(40L, 60L);
    assertThat(file).hasSameBinaryContentAs(wanted);

    done("pull", "exported", "--since", "b", "--out", file);
    done("export", "exported", wanted);
    assertThat(file).hasSameBinaryContentAs(wanted);
    // It is right, too, if the file is not what it was said to be.
    done("pull", "exported@a", "--since", "b", "--out", file);
    assertThat(file).hasBinaryContent(first);
    done("watch", "exported", "--out", file, "--count", 1);
    done("export", "exported@b", wanted);
    assertThat(file).hasSameBinaryContentAs(wanted);
    assertThat(folder).isDirectoryNotContaining("glob:**update");

    versions.seal("c");
    model("other", DType.BF16, 3);
    client.versions(client.model("other")).seal("a");
    assertThat(run("pull", "other@a", "--since", "a", "--out", file).err())
        .contains("\"w\" is BF16[102400]", "BF16[768] in the model");
    assertThat(file).hasSameBinaryContentAs(wanted);
  }

  @Test
  void watchThatGoesOnWithUpdatesWaitsForTheDisk(@TempDir Path folder) throws Exception {
    ModelVersions versions = client.versions(model("resumed", DType.F32, 3));
    versions.seal("v1");
    done("watch", "resumed", "--deltas", folder, "--for", "vllm", "--count", 0);
    versions.seal("v2");
    done("watch", "resumed", "--deltas", folder, "--for", "vllm", "--count", 1);
    versions.seal("v3");
    String full = // until the next update is begun a second time
        """
        cd %s; test $TENSORHOLD_NUMBER = 2 && exit; mkdir .changes
        { until grep -q v3 versions.json; do sleep .05; done; first=$(ls -i versions.json)
          while test "$(ls -i versions.json)" = "$first"; do sleep .05; done; rmdir .changes; } &
        """
            .formatted(folder);
    done("watch", "resumed", "--deltas", folder, "--for", "vllm", "--count", 1, "--run", full);
    assertThat(folder.resolve("patch-000000000002.safetensors")).exists();
  }

  @Test
  void checkpointOfAnEngineHasNothingOfAnExportThatWasKilled(@TempDir Path folder)
      throws Exception {
    client.versions(model("engine", DType.F32, 3)).seal("v1");
    Path begun = Files.createDirectory(folder.resolve(".checkpoint"));
    Files.createFile(begun.resolve(".model.safetensors.7-7.tmp"));
    done("watch", "engine", "--deltas", folder, "--for", "sglang", "--count", 0);
    assertThat(folder.resolve("checkpoint/model.safetensors")).exists();
    assertThat(folder.resolve("checkpoint")).isDirectoryNotContaining("glob:**tmp");
  }

  @Test
  void commandRunsOnAFolderOfTheNewVersionUntilItSucceeds(@TempDir Path folder) throws Exception {
    ModelHandle model = model("served", DType.F32, 3);
    client.versions(model).seal("v1");
    Path out = Files.createDirectory(folder.resolve("engine"));
    Path log = folder.resolve("log");
    String reload =
        "cp \"$TENSORHOLD_OUT/model.safetensors\" %s; echo $TENSORHOLD_VERSION >> %s; test $(wc -l < %2$s) = 2"
            .formatted(folder.resolve("served.safetensors"), log);
    done("watch", "served", "--out", out, "--count", 1, "--run", reload);
    assertThat(log).hasContent("v1\nv1\n");
    Path wanted = folder.resolve("wanted.safetensors");
    done("export", "served@v1", wanted);
    assertThat(folder.resolve("served.safetensors")).hasSameBinaryContentAs(wanted);
  }

  @Test
  void newVersionsAreWaitedFor() throws Exception {
    ModelHandle model = model("watched", DType.F32, 1);
    ModelVersions versions = client.versions(model);
    Version first = versions.seal("first");
    assertThat(versions.await(null, Duration.ofSeconds(60))).containsExactly(first);
    CompletableFuture<List<Version>> next =
        CompletableFuture.supplyAsync(() -> versions.await(first, Duration.ofSeconds(60)));
    assertThat(next).isNotDone();
    Version second = versions.seal("second");
    assertThat(next.get()).containsExactly(second);
    ClientOptions brief =
        new ClientOptions(List.of(SharedServer.address())).withDeadline(Duration.ofSeconds(4));
    try (TensorholdClient other = TensorholdClient.connect(brief)) { // servers wait longer
      assertThat(other.versions(model).await(second, Duration.ZERO)).isEmpty();
    }
  }

  @Test
  @Timeout(300)
  void blocksThatWereNeverWrittenTakeNoTimeToCount() {
    ParameterSpec.Builder wide =
        ParameterSpec.newBuilder()
            .setName("w")
            .setDtype(DType.F32)
            .setBlockElements(BLOCK)
            .addDims((long) BLOCK << 30);
    client.create(ModelSpec.newBuilder().setName("wide").addParameters(wide).build());
    ModelHandle model = client.model("wide");
    change(model, 5, 2);
    long reached = client.sharedBytes().models().get(model.id());
    assertThat(reached).isGreaterThanOrEqualTo(2L * BLOCK * Float.BYTES);
    client.status(true); // the checksum of all that is stored
    client.delete("wide", false);
    assertFreed(); // others count what is stored
  }
}
