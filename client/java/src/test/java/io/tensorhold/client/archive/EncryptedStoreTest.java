package io.tensorhold.client.archive;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.Manifest;
import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Random;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Archives that only the holder of a key can read. */
class EncryptedStoreTest {
  private static final int BYTES = 200_000;

  @TempDir private Path folder;
  private final byte[] content = new byte[BYTES];

  @BeforeEach
  void fill() {
    new Random(1).nextBytes(content);
  }

  private Path key(String digit) throws IOException {
    return Files.writeString(folder.resolve("key-" + digit), digit.repeat(64) + "\n");
  }

  private EncryptedStore store(String digit) throws IOException {
    return new EncryptedStore(
        new FolderStore(folder.resolve("archive")), EncryptedStore.key(key(digit)));
  }

  private static byte[] read(ObjectStore store, String name, int offset, int length)
      throws IOException {
    ByteBuffer target = ByteBuffer.allocate(length);
    store.read(name, offset, target);
    return target.array();
  }

  /** Or nobody could close the store, with its connections and threads. */
  @Test
  void keyIsRefusedBeforeTheStoreIsOpened() throws IOException {
    Path bad = key("x");
    assertThatThrownBy(() -> Archive.open("unknown://archive", bad))
        .hasMessageContaining("has no key of an archive");
  }

  @Test
  void readsAnyPartOfWhatItWrote() throws Exception {
    EncryptedStore store = store("a");
    assertThat(store.create("packs/one", ByteBuffer.wrap(content))).isTrue();
    assertThat(store.create("packs/one", ByteBuffer.wrap(content))).isFalse();
    assertThat(store.create("locks/none", ByteBuffer.allocate(0))).isTrue();
    assertThat(store.list("packs/")).extracting(ObjectStore.Entry::bytes).containsExactly(200_000L);
    assertThat(store.list("locks/")).extracting(ObjectStore.Entry::bytes).containsExactly(0L);
    int[][] parts = {
      {0, BYTES}, {0, 1}, {65_535, 2}, {65_536, 65_536}, {1, BYTES - 2}, {BYTES, 0}, {BYTES - 1, 1}
    };
    for (int[] part : parts) {
      assertThat(read(store("a"), "packs/one", part[0], part[1]))
          .isEqualTo(Arrays.copyOfRange(content, part[0], part[0] + part[1]));
    }
    assertThatThrownBy(() -> read(store, "packs/one", BYTES, 1)).isInstanceOf(EOFException.class);
    byte[] stored = Files.readAllBytes(folder.resolve("archive/packs/one"));
    assertThat(new String(stored, StandardCharsets.ISO_8859_1))
        .doesNotContain(new String(content, 1000, 16, StandardCharsets.ISO_8859_1));
  }

  @Test
  void refusesAnotherKeyPlainObjectsAndDamage() throws Exception {
    store("a").create("packs/one", ByteBuffer.wrap(content));
    assertThatThrownBy(() -> read(store("b"), "packs/one", 0, 1))
        .isInstanceOf(ArchiveException.class)
        .hasMessageContaining("encrypted with another key");
    Path file = folder.resolve("archive/packs/one");
    byte[] whole = Files.readAllBytes(file);

    Files.write(file.resolveSibling("two"), whole); // in the place of another
    assertThatThrownBy(() -> read(store("a"), "packs/two", 0, 1)).hasMessageContaining("damaged");
    for (int at : new int[] {16, 32, 40, 70_000, whole.length - 1}) {
      byte[] changed = whole.clone();
      changed[at] ^= 1;
      Files.write(file, changed);
      assertThatThrownBy(() -> read(store("a"), "packs/one", 0, BYTES - 1))
          .as("byte %d is another", at)
          .hasMessageContaining("damaged");
    }
    for (int length : new int[] {whole.length - 1, 40 + 65_552, 40, 39, 0}) {
      Files.write(file, Arrays.copyOf(whole, length));
      assertThatThrownBy(() -> read(store("a"), "packs/one", 0, BYTES))
          .as("only %d bytes are left", length)
          .isInstanceOf(IOException.class);
    }
    Files.write(file, content);
    assertThatThrownBy(() -> read(store("a"), "packs/one", 0, 1))
        .hasMessageContaining("is not encrypted");
    Path noKey = Files.writeString(folder.resolve("none"), "secret");
    assertThatThrownBy(() -> EncryptedStore.key(noKey))
        .hasMessageContaining("value=6 characters allowed=64 hexadecimal digits")
        .hasMessageNotContaining("secret");
  }

  @Test
  void archiveSaysWhatItsKeyIs() throws Exception {
    String where = folder.resolve("archive").toString();
    store("a").create("checkpoints/one", ManifestFile.write(where, Manifest.getDefaultInstance()));
    try (Archive archive = Archive.open(where, key("a"));
        Archive without = Archive.open(where)) {
      assertThat(archive.contents("one")).isEmpty();
      assertThatThrownBy(() -> without.contents("one")).hasMessageContaining("--key-file");
      Path file = folder.resolve("archive/checkpoints/one");
      Files.write(file, Arrays.copyOf(Files.readAllBytes(file), 60));
    }
    try (Archive cut = Archive.open(where, key("a"))) {
      assertThatThrownBy(() -> cut.contents("one")).isInstanceOf(IOException.class);
    }
  }
}
