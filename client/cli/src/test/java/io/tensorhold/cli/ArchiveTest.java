package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.archive.ObjectStore;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.server.store.BlockLayout;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongConsumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Checkpoints to archives, and what comes back from them. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class ArchiveTest {
  private static final int STEPS = 60;

  /** Bytes of 256 weights and Adam's state. */
  private static final long BLOCK = 3 * 4 * 256;

  @TempDir private Path folder;
  private final TrainedModel trained = new TrainedModel();
  private LocalServer server;
  private TensorholdClient client;

  @BeforeAll
  void start(@TempDir Path data) throws IOException {
    server = new LocalServer(data, "32MiB", "1MiB", 4);
    client = server.connect();
  }

  @AfterAll
  void stop() {
    trained.close();
    client.close();
    server.close();
  }

  private static RanCommand run(LocalServer on, Object... args) {
    return RanCommand.of(
        Stream.concat(Arrays.stream(args).map(Object::toString), Stream.of("-s", on.address()))
            .toArray(String[]::new));
  }

  private static String done(LocalServer on, Object... args) {
    RanCommand ran = run(on, args);
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran.out();
  }

  @Test
  @Tag("long")
  void trainingGoesOnToTheSameBitsOnOtherShards() throws Exception {
    TrainedModel.ids(client, client.create(TrainedModel.spec("bsp", Consistency.BSP).build()));
    CountDownLatch under = new CountDownLatch(20);
    CompletableFuture<?> training = trained.train(client, "bsp", STEPS, under::countDown);
    under.await();
    assertThat(done(server, "checkpoint", "bsp", folder, "--name", "under-way"))
        .startsWith("under-way: 1 model, 24 blocks");
    training.join();
    Map<String, ByteBuffer> expected = TrainedModel.stored(client, "bsp");
    assertThat(client.versions(client.model("bsp")).list()).isEmpty();
    assertThat(done(server, "verify", folder)).contains("all 24 blocks are whole");
    try (LocalServer other = new LocalServer(folder.resolve("7"), "32MiB", "1MiB", 7);
        TensorholdClient there = other.connect()) {
      there.create(TrainedModel.spec("ids are others here", Consistency.ASP).build());
      assertThat(done(other, "restore", folder)).contains("bsp restored");
      List<Long> from = trained.train(there, "bsp", STEPS, () -> {}).join();
      assertThat(from.getFirst()).isEqualTo(from.getLast()).isBetween(10L, STEPS - 1L);
      assertThat(TrainedModel.stored(there, "bsp")).isEqualTo(expected);
      assertThat(there.model("bsp").model().getSpec().getMadeStepsList())
          .isEqualTo(from.subList(0, 1));
    }
  }

  @Test
  @Tag("long")
  void ranksOfAnAsynchronousModelGoOnWhereTheyWere() throws Exception {
    client.create(TrainedModel.spec("asp", Consistency.ASP).build());
    for (int rank = 0; rank < TrainedModel.WORKERS; rank++) {
      try (Worker worker = client.joinModel("asp", rank, TrainedModel.WORKERS)) {
        for (int step = 1; step <= 3 + 2 * rank; step++) {
          worker.step(step, TrainedModel.gradients(worker.model(), step, rank)).join();
        }
      }
    }
    done(server, "checkpoint", "asp", folder, "--name", "asp");
    done(server, "restore", folder, "asp", "--name", "asp", "--as", "asp-2");
    assertThat(TrainedModel.stored(client, "asp-2")).isEqualTo(TrainedModel.stored(client, "asp"));
    done(server, "checkpoint", "asp-2", folder, "--name", "untrained");
    done(server, "restore", folder, "asp-2", "--name", "untrained", "--as", "asp-3");
    assertThat(trained.train(client, "asp-2", 6, () -> {}).join()).containsExactly(3L, 5L);
    assertThat(trained.train(client, "asp-3", 6, () -> {}).join()).containsExactly(3L, 5L);
  }

  @Test
  void onlyNewBlocksAreWrittenAndDamageIsFound() throws Exception {
    ModelHandle model = client.create(TrainedModel.spec("grows", Consistency.ASP).build());
    TrainedModel.ids(client, model);
    Path archive = folder.resolve("incremental");
    assertThat(done(server, "checkpoint", "grows", archive, "--name", "a", "--json"))
        .contains("\"blocks\" : 2")
        .contains("\"new_bytes\" : 3280");
    try (Session session = client.openSession("test")) {
      float[] values = new float[5000];
      Arrays.fill(values, 700, 710, 1);
      session
          .push(model.parameter("w"), Operation.ADD, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
    // 19 blocks of zeros are one.
    assertThat(done(server, "checkpoint", "--all", archive, "--name", "b", "--json"))
        .contains("\"grows\"");
    assertThat(done(server, "checkpoint", "grows", archive, "--name", "c"))
        .contains("22 blocks")
        .contains("of which 0 B were new");
    assertThat(done(server, "restore", archive, "--list")).contains("a ", "b ", "c ");
    done(server, "restore", archive, "grows", "--name", "c", "--as", "grown");
    assertThat(TrainedModel.stored(client, "grown"))
        .isEqualTo(TrainedModel.stored(client, "grows"));

    assertThat(run(server, "checkpoint", "grows", archive, "--name", "a").err())
        .contains("has a checkpoint a: name another");
    assertThat(run(server, "restore", archive, "grows", "--name", "c").err())
        .contains("a model named \"grows\" exists");
    assertThat(run(server, "restore", archive, "none").err()).contains("has no model \"none\"");
    assertThat(run(server, "restore", archive, "--name", "d").err()).contains("no checkpoint d");

    List<Path> packs;
    try (Stream<Path> files = Files.walk(archive.resolve("packs"))) {
      packs = files.filter(Files::isRegularFile).toList();
    }
    for (Path pack : packs) {
      byte[] bytes = Files.readAllBytes(pack);
      bytes[bytes.length - 1] ^= 1;
      Files.write(pack, bytes);
    }
    RanCommand damaged = run(server, "verify", archive);
    assertThat(damaged.status()).isOne();
    assertThat(damaged.err()).contains("block", "\"grows\"", "is damaged");
    assertThat(run(server, "restore", archive, "grows", "--as", "torn").err()).contains("damaged");
    assertThat(done(server, "ls", "torn")).doesNotContain("torn");
    for (Path pack : packs) {
      Files.delete(pack);
    }
    assertThat(run(server, "verify", archive).err()).contains("is lost");
  }

  /** Keeps objects in memory, replaces those that it has, and fails after so many writes. */
  private static final class FailingStore implements ObjectStore {
    private final Map<String, byte[]> objects = new ConcurrentHashMap<>();
    private final AtomicInteger writesLeft = new AtomicInteger();

    @Override
    public boolean create(String name, ByteBuffer content) throws IOException {
      if (!name.startsWith("locks/") && writesLeft.getAndDecrement() <= 0) {
        throw new IOException("the store is gone");
      }
      byte[] bytes = new byte[content.remaining()];
      content.get(bytes);
      objects.put(name, bytes);
      return true;
    }

    @Override
    public void read(String name, long offset, ByteBuffer target) {
      target.put(objects.get(name), (int) offset, target.remaining());
    }

    @Override
    public List<Entry> list(String prefix) {
      return objects.entrySet().stream()
          .filter(object -> object.getKey().startsWith(prefix))
          .map(o -> new Entry(o.getKey(), o.getValue().length, java.time.Instant.EPOCH))
          .toList();
    }

    @Override
    public void delete(String name) {
      objects.remove(name);
    }

    @Override
    public void close() {}
  }

  @Test
  @Tag("long")
  void interruptedCheckpointIsNone() throws Exception {
    ModelHandle model = client.create(TrainedModel.spec("cut", Consistency.ASP).build());
    TrainedModel.ids(client, model);
    FailingStore store = new FailingStore();
    try (Archive archive = new Archive(store)) {
      for (int writes = 0; writes < 2; writes++) {
        store.writesLeft.set(writes);
        assertThatThrownBy(() -> archive.save(client, "x", List.of("cut"), 1, bytes -> {}))
            .hasMessage("the store is gone");
        assertThat(archive.checkpoints()).isEmpty();
        assertThat(client.versions(model).list()).isEmpty();
      }
      store.writesLeft.set(100);
      archive.save(client, "x", List.of("cut"), 1, bytes -> {});
      assertThat(archive.checkpoints()).containsExactly("x");
      // Who was taken for dead may build on what was deleted.
      LongConsumer taken = bytes -> store.objects.keySet().removeIf(o -> o.startsWith("locks/"));
      assertThatThrownBy(() -> archive.save(client, "y", List.of("cut"), 1, taken))
          .hasMessageContaining("silent for so long");
      assertThat(archive.checkpoints()).containsExactly("x");
    }
  }

  /** Changes the first rows of 100 elements, so that no two blocks are alike. */
  private static void fill(Session session, Parameter w, int rows, float first) {
    float[] values = new float[100 * rows];
    for (int i = 0; i < values.length; i++) {
      values[i] = first + i;
    }
    Slice part = Slice.parse("0:%d,:".formatted(rows), w.shape());
    session.push(w, part, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values)).join();
  }

  private static long packBytes(Path archive) throws IOException {
    try (Stream<Path> files = Files.walk(archive.resolve("packs"))) {
      return files.filter(Files::isRegularFile).mapToLong(file -> file.toFile().length()).sum();
    }
  }

  @Test
  @Tag("long")
  void deletedCheckpointsFreeWhatNoOtherReaches() throws Exception {
    ModelHandle model = client.create(TrainedModel.spec("aged", Consistency.ASP).build());
    Path archive = folder.resolve("aged");
    try (Session session = client.openSession("test")) {
      fill(session, model.parameter("w"), 50, 0);
      done(server, "checkpoint", "aged", archive, "--name", "a", "--lanes", 1);
      fill(session, model.parameter("w"), 40, 1); // of 20 blocks 4 stay
      done(server, "checkpoint", "aged", archive, "--name", "b", "--lanes", 1);
    }
    final long both = packBytes(archive);
    assertThat(both).isGreaterThan(35 * BLOCK);
    // The four lie in a pack that holds little else any more: they are written anew.
    done(server, "checkpoint", "aged", archive, "--name", "c", "--lanes", 1);
    assertThat(packBytes(archive)).isBetween(both + 3 * BLOCK, both + 4 * BLOCK);
    Path left = Files.createDirectories(archive.resolve("packs/00")).resolve("0".repeat(64));
    Files.write(left, new byte[1000]); // by one that was interrupted

    long before = packBytes(archive);
    assertThat(done(server, "prune", archive, "--keep-last", 1, "--dry-run"))
        .contains("a\nb\n", "would be freed");
    assertThat(packBytes(archive)).isEqualTo(before);
    assertThat(run(server, "prune", archive, "a", "none").err()).contains("no checkpoint none");
    Path mistyped = archive.resolveSibling("archiv");
    assertThat(run(server, "prune", mistyped, "--keep-last", 1).err())
        .contains("is this the archive");
    assertThat(mistyped).doesNotExist();
    Path writing = Files.createDirectories(archive.resolve("locks")).resolve("write-1-0");
    Files.write(writing, new byte[1]);
    assertThat(run(server, "prune", archive, "a").err()).contains("a checkpoint is being written");
    assertThat(packBytes(archive)).isEqualTo(before);
    Files.setLastModifiedTime(writing, FileTime.from(Instant.now().minusSeconds(3600))); // killed
    assertThat(done(server, "prune", archive, "--keep-last", 1)).contains("b deleted");
    assertThat(packBytes(archive)).isLessThan(before - 19 * BLOCK);
    assertThat(left).doesNotExist();
    assertThat(archive.resolve("locks")).isEmptyDirectory();
    assertThat(done(server, "restore", archive, "--list")).contains("c ").doesNotContain("b ");
    done(server, "verify", archive);

    Path deleting = Files.write(archive.resolve("locks/delete-1-0"), new byte[1]);
    CompletableFuture<String> waits =
        CompletableFuture.supplyAsync(
            () -> done(server, "checkpoint", "aged", archive, "--name", "d"));
    Replicas.until("the other's lock", () -> archive.resolve("locks").toFile().list().length == 2);
    assertThat(archive.resolve("checkpoints/d")).doesNotExist();
    Files.delete(deleting);
    waits.join();
    done(server, "verify", archive);
  }

  /** A model may be named like a version of another one. */
  @Test
  @Tag("long")
  void modelAndItsVersionsAreInOneCheckpoint() throws IOException {
    ModelHandle model = client.create(TrainedModel.spec("state", Consistency.ASP).build());
    client.create(TrainedModel.spec("state@old", Consistency.ASP).build());
    Parameter w = model.parameter("w");
    try (Session session = client.openSession("test")) {
      fill(session, w, 1, 10);
      client.versions(model).seal("v1");
      fill(session, w, 1, 20);
    }
    Path archive = folder.resolve("states");
    done(server, "checkpoint", "state@v1", "state", "state@old", "state", archive);
    assertThat(done(server, "restore", archive, "--list"))
        .contains(" state-v1 ", " state ", " state@old ");
    done(server, "restore", archive, "state-v1");
    done(server, "restore", archive, "state", "--as", "state-now");
    assertThat(first(client.model("state-v1"))).isEqualTo(10);
    assertThat(first(client.model("state-now"))).isEqualTo(20);
  }

  /** A fine-tune stores what differs from its base; an archive has all of it. */
  @Test
  @Tag("long")
  void modelOnAnotherIsWhole() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("below");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(50).addDims(100);
    ModelHandle base = client.create(spec.build());
    try (Session session = client.openSession("test")) {
      fill(session, base.parameter("w"), 50, 1);
    }
    client.versions(base).seal("v1");
    Path file = folder.resolve("below.safetensors");
    done(server, "export", "below", file);
    done(server, "load", file, "--name", "above", "--base", "below@v1");
    Path archive = folder.resolve("above");
    done(server, "checkpoint", "above", archive);
    done(server, "restore", archive, "above", "--as", "above again");
    done(server, "verify", file, "--model", "above again");
    done(server, "rm", "below", "--flatten"); // its blocks are the fork's own now
    done(server, "checkpoint", "above", archive, "--name", "alone");
    done(server, "restore", archive, "above", "--name", "alone", "--as", "above alone");
    done(server, "verify", file, "--model", "above alone");
  }

  private float first(ModelHandle model) {
    return client.reader(Duration.ZERO).pullFloats(model.parameter("w"))[0];
  }

  @Test
  void whatIsNoBlockIsNotRestored() {
    ModelHandle model = client.create(TrainedModel.spec("strict", Consistency.ASP).build());
    Parameter ids = model.parameter("ids");
    MemorySegment block = MemorySegment.ofArray(new byte[BlockLayout.HEADER_BYTES + 256 * 8]);
    BlockLayout.clear(block, Codec.RAW.id(), 256, 256 * 8, 0);
    try (Session session = client.openSession("test")) {
      refused(session, ids, 0, Codec.RAW, block, "CRC-32C of a block");
      BlockLayout.seal(block);
      refused(session, ids, 1, Codec.RAW, block, "takes 1192 bytes as it is stored");
      refused(
          session, model.parameter("w"), 0, Codec.BF16, block, "as they are stored: value=bf16");
      BlockLayout.clear(block, Codec.RAW.id(), 255, 256 * 8, 0);
      BlockLayout.seal(block);
      refused(session, ids, 0, Codec.RAW, block, "has 256 elements of raw: value=255");
      assertThat(client.versions(model).list()).isEmpty();
    }
  }

  private static void refused(
      Session session, Parameter of, int block, Codec codec, MemorySegment bytes, String text) {
    List<BlockPayload> blocks = List.of(new BlockPayload(of, block, codec, bytes));
    assertThatThrownBy(() -> session.restoreBlocks(of.model(), blocks).join())
        .hasMessageContaining(text);
  }

  /** What they have beyond their last checkpoint into the log is in the archive's, too. */
  @Test
  @Tag("long")
  void whatLeadersHaveInMemoryIsThere() {
    ModelSpec.Builder spec = TrainedModel.spec("beside", Consistency.ASP);
    ModelHandle model = client.create(spec.setDurability(Durability.CHECKPOINTED).build());
    TrainedModel.ids(client, model);
    Table rows =
        client.create(RowsTest.spec("rows", Durability.CHECKPOINTED).build()).table("rows");
    try (Session session = client.openSession("rows")) {
      var _ =
          session.pushRows(rows, Operation.GRADIENT, new long[] {1, 2}, new float[2 * rows.dim()]);
    }
    Path archive = folder.resolve("beside");
    done(server, "checkpoint", "beside", "rows", archive);
    done(server, "restore", archive, "beside", "--as", "again");
    done(server, "restore", archive, "rows", "--as", "rows again");
    assertThat(TrainedModel.stored(client, "again"))
        .isEqualTo(TrainedModel.stored(client, "beside"));
    assertThat(ArchivedTablesTest.stored(client, client.model("rows again").table("rows")))
        .hasSize(2)
        .isEqualTo(ArchivedTablesTest.stored(client, rows));
    for (String restored : List.of("again", "rows again")) { // it is in the log already
      assertThat(client.checkpoint(client.model(restored)).bytes()).isZero();
    }
    client.delete("rows", false);
    client.delete("rows again", false);
    client.delete("beside", false);
    client.delete("again", false);
  }

  @Test
  void aCheckpointDoesNotReplaceOneOfItsNameThatEndedMeanwhile() throws Exception {
    TrainedModel.ids(client, client.create(TrainedModel.spec("slow", Consistency.ASP).build()));
    var _ = client.create(TrainedModel.spec("quick", Consistency.ASP).build());
    FailingStore store = new FailingStore();
    store.writesLeft.set(Integer.MAX_VALUE);
    AtomicBoolean overtaken = new AtomicBoolean();
    try (Archive archive = new Archive(store)) {
      LongConsumer overtake =
          bytes -> {
            try {
              if (!overtaken.getAndSet(true)) {
                archive.save(client, "x", List.of("quick"), 1, _ -> {});
              }
            } catch (IOException e) {
              throw new UncheckedIOException(e);
            }
          };
      assertThatThrownBy(() -> archive.save(client, "x", List.of("slow"), 1, overtake))
          .hasMessageContaining("has a checkpoint x");
      assertThat(archive.contents("x")).map(Archive.Held::model).containsExactly("quick");
    }
  }
}
