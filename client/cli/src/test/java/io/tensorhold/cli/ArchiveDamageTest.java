package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.archive.ObjectStore;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Manifest;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.MessageDigest;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArraySet;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.io.TempDir;

/** Archives whose files were lost, cut or linked, and folders with files of others. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class ArchiveDamageTest {
  @TempDir private Path folder;
  private LocalServer server;
  private TensorholdClient client;

  @BeforeAll
  void start(@TempDir Path data) throws IOException {
    server = new LocalServer(data, "32MiB", "1MiB", 1);
    client = server.connect();
    TrainedModel.ids(client, client.create(TrainedModel.spec("m", Consistency.ASP).build()));
  }

  @AfterAll
  void stop() {
    client.close();
    server.close();
  }

  private void saveAndVerify(Archive archive, String name) throws IOException {
    archive.save(client, name, List.of("m"), 1, bytes -> {});
    archive.verify(name, 1, bytes -> {});
  }

  private Path pack() throws IOException {
    try (Stream<Path> files = Files.walk(folder.resolve("packs"))) {
      return files.filter(Files::isRegularFile).findFirst().orElseThrow();
    }
  }

  private Path oldFile(String name) throws IOException {
    Path file = folder.resolve(name);
    Files.createDirectories(file.getParent());
    return Files.setLastModifiedTime(Files.writeString(file, "mine"), FileTime.fromMillis(0));
  }

  @Test
  void noCheckpointOfNothingFollowsOneOfModels() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      RanCommand ran =
          RanCommand.of(
              "checkpoint", "--all", folder.toString(), "--except=m", "-s", server.address());
      assertThat(ran.err()).contains("--all finds no model");
      assertThat(archive.checkpoints()).containsExactly("a");
    }
  }

  @Test
  void pruneDeletesNoWholeCheckpointInFavourOfADamagedOne() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      client.create(new NewModel("unwritten").tensor("w", 1));
      archive.save(client, "whole", List.of("unwritten"), 1, bytes -> {});
      client.delete("unwritten", false);
      saveAndVerify(archive, "damaged");
      Path pack = pack();
      Files.write(pack, new byte[1]);
      assertThatThrownBy(() -> archive.prune(List.of("whole"), false, 1))
          .hasMessageContaining("nothing is deleted: damaged;");
      Files.delete(pack);
      assertThatThrownBy(() -> archive.prune(List.of("whole"), false, 1))
          .hasMessageContaining("nothing is deleted: damaged;");
      archive.prune(List.of("damaged"), false, 1);
      assertThat(archive.checkpoints()).containsExactly("whole");
    }
  }

  @Test
  void pruneDeletesNoFilesOfOthers() throws IOException {
    List<Path> others = List.of(oldFile("packs/billing/app.rb"), oldFile("locks/poetry.lock"));
    try (Archive archive = Archive.open(folder.toString())) {
      assertThatThrownBy(() -> archive.prune(List.of(), false, 1))
          .hasMessageContaining("is this the archive?");
      saveAndVerify(archive, "a");
      archive.prune(List.of("a"), false, 1);
    }
    assertThat(others).allMatch(Files::exists);
  }

  @Test
  void pruneKeepsThePacksOfLinkedCheckpoints() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      for (Path link : List.of(folder.resolve("checkpoints/a"), folder.resolve("checkpoints"))) {
        Path moved = Files.move(link, folder.resolve("moved-" + link.getFileName()));
        Files.createSymbolicLink(link, moved);
        assertThat(archive.prune(List.of(), false, 1).freedBytes()).isZero();
      }
      archive.verify("a", 1, bytes -> {});
      Files.delete(folder.resolve("moved-a")); // as on a disk that is not mounted
      assertThatThrownBy(() -> archive.prune(List.of(), false, 1))
          .hasMessageContaining("checkpoints/a is a link");
      assertThat(pack()).exists();
    }
  }

  @Test
  void pruneKeepsThePacksOfARenamedCheckpoint() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      oldFile("checkpoints/.DS_Store");
      archive.prune(List.of(), false, 1);
      Files.move(folder.resolve("checkpoints/a"), folder.resolve("checkpoints/a (keep)"));
      assertThatThrownBy(() -> archive.prune(List.of(), false, 1)).hasMessageContaining("a (keep)");
      assertThat(pack()).exists();
    }
  }

  @Test
  void orderSurvivesACopyWithoutFileTimes() throws IOException {
    Path key = Files.writeString(folder.resolve("key"), "0".repeat(64));
    Path plain = folder.resolve("plain");
    Path secret = folder.resolve("secret");
    for (Path where : List.of(plain, secret)) {
      try (Archive archive =
          where.equals(plain)
              ? Archive.open(where.toString())
              : Archive.open(where.toString(), key)) {
        saveAndVerify(archive, "old");
        saveAndVerify(archive, "new");
        Files.setLastModifiedTime(where.resolve("checkpoints/new"), FileTime.fromMillis(0));
        assertThat(archive.checkpoints()).containsExactly("old", "new");
      }
    }
  }

  @Test
  void damagedManifestStopsNoLaterCheckpoint() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      saveAndVerify(archive, "b");
      Files.writeString(folder.resolve("checkpoints/b"), "damaged");
      saveAndVerify(archive, "c");
      assertThat(archive.checkpoints()).containsExactly("a", "b", "c");
    }
    Path key = Files.writeString(folder.resolve("key"), "0".repeat(64));
    try (Archive encrypted = Archive.open(folder.toString(), key)) {
      assertThatThrownBy(() -> saveAndVerify(encrypted, "d"))
          .hasMessageContaining("is not encrypted");
    }
  }

  /** A store whose rules have moved some objects to cold storage. */
  private static final class ColdStore implements ObjectStore {
    private final Map<String, byte[]> objects = new ConcurrentHashMap<>();
    private final Set<String> cold = new CopyOnWriteArraySet<>(Set.of("checkpoints/a"));

    /** So many listings lack a new checkpoint. */
    private final AtomicInteger lag = new AtomicInteger();

    @Override
    public List<Entry> list(String prefix) {
      return objects.entrySet().stream()
          .filter(one -> one.getKey().startsWith(prefix))
          .filter(one -> !one.getKey().startsWith("checkpoints/") || lag.getAndDecrement() <= 0)
          .map(
              one ->
                  new Entry(
                      one.getKey(),
                      one.getValue().length,
                      Instant.now(),
                      cold.contains(one.getKey())))
          .toList();
    }

    @Override
    public boolean create(String name, ByteBuffer content) {
      byte[] bytes = new byte[content.remaining()];
      content.duplicate().get(bytes);
      return objects.putIfAbsent(name, bytes) == null;
    }

    @Override
    public void read(String name, long offset, ByteBuffer target) throws IOException {
      if (cold.contains(name)) {
        throw new IOException("InvalidObjectState");
      }
      target.put(objects.get(name), Math.toIntExact(offset), target.remaining());
    }

    @Override
    public void delete(String name) {
      objects.remove(name);
    }

    @Override
    public void close() {}
  }

  @Test
  void manifestThatTheStoreWithholdsStopsNoLaterCheckpoint() throws IOException {
    try (Archive archive = new Archive(new ColdStore())) {
      archive.save(client, "a", List.of("m"), 1, bytes -> {});
      saveAndVerify(archive, "b");
      assertThatThrownBy(archive::checkpoints).hasMessageContaining("InvalidObjectState");
    }
  }

  @Test
  void checkpointEndsOnlyWhenAPruneWouldSeeIt() throws IOException {
    ColdStore store = new ColdStore();
    store.lag.set(3);
    try (Archive archive = new Archive(store)) {
      archive.save(client, "b", List.of("m"), 1, bytes -> {});
      assertThat(archive.checkpoints()).containsExactly("b");
    }
  }

  @Test
  void packsInColdStorageAreWrittenAgain() throws IOException {
    ColdStore store = new ColdStore();
    try (Archive archive = new Archive(store)) {
      saveAndVerify(archive, "b");
      store.list("packs/").forEach(pack -> store.cold.add(pack.name()));
      assertThat(store.cold).hasSizeGreaterThan(1);
      saveAndVerify(archive, "c");
    }
  }

  @Test
  void listNamesTheCheckpointsBesideADamagedOne() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "monday");
      Files.writeString(folder.resolve("checkpoints/tuesday"), "damaged");
    }
    RanCommand ran = RanCommand.of("restore", folder.toString(), "--list");
    assertThat(ran.out()).contains("monday");
    assertThat(ran.err()).contains("tuesday: is no manifest");
    assertThat(ran.status()).isEqualTo(1);
  }

  /** The first one was taken on a host whose clock was a day ahead. */
  @Test
  void orderSurvivesAWrongClock() throws Exception {
    try (Archive archive = Archive.open(folder.toString())) {
      byte[] message =
          Manifest.newBuilder()
              .setUnixMs(System.currentTimeMillis() + 86_400_000)
              .build()
              .toByteArray();
      ByteBuffer file = ByteBuffer.allocate(48 + message.length).order(ByteOrder.LITTLE_ENDIAN);
      file.put("THCKPT".getBytes(StandardCharsets.US_ASCII)).putShort((short) 1);
      file.putLong(message.length).put(MessageDigest.getInstance("SHA-256").digest(message));
      Files.write(oldFile("checkpoints/old"), file.put(message).array());
      saveAndVerify(archive, "new");
      Files.setLastModifiedTime(folder.resolve("checkpoints/new"), FileTime.fromMillis(0));
      assertThat(archive.checkpoints()).containsExactly("old", "new");
    }
  }

  @Test
  void blocksOfALostPackAreWrittenAgain() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      Files.delete(pack());
      saveAndVerify(archive, "b");
    }
  }

  @Test
  void blocksOfACutPackAreWrittenAgain() throws IOException {
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      Files.write(pack(), new byte[10]);
      saveAndVerify(archive, "b");
    }
  }

  /** As when the first checkpoint is interrupted because its key was forgotten. */
  @Test
  void packThatWasLeftWithoutTheKeyIsNotUsed() throws IOException {
    try (Archive plain = Archive.open(folder.toString())) {
      saveAndVerify(plain, "a");
    }
    Files.delete(folder.resolve("checkpoints/a"));
    Path key = Files.writeString(folder.resolve("key"), "0".repeat(64));
    try (Archive encrypted = Archive.open(folder.toString(), key)) {
      saveAndVerify(encrypted, "a");
    }
  }

  @Test
  void pruneDeletesNothingThroughTheLinkOfAnotherUser(@TempDir Path other) throws IOException {
    assumeTrue(System.getProperty("user.name").equals("root"), "it changes an owner");
    try (Archive archive = Archive.open(folder.toString())) {
      saveAndVerify(archive, "a");
      String free = Files.exists(folder.resolve("packs/ff")) ? "ee" : "ff";
      Path pack = Files.writeString(other.resolve(free.repeat(32)), "of another archive");
      Files.setLastModifiedTime(pack, FileTime.fromMillis(0));
      Path link = Files.createSymbolicLink(folder.resolve("packs/" + free), other);
      Files.setAttribute(link, "unix:uid", 65534, LinkOption.NOFOLLOW_LINKS);
      assertThatThrownBy(() -> archive.prune(List.of(), false, 1))
          .hasMessageContaining("is a link of the user");
      assertThat(pack).exists();
    }
  }
}
