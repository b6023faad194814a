package io.tensorhold.client.archive;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A prune that meets a checkpoint. */
class PruneTest {
  /** A checkpoint that deletes the lock of a suspended prune goes on to write packs. */
  @Test
  void pruneThatLostItsLockDeletesNothing(@TempDir Path folder) throws IOException {
    FolderStore files = new FolderStore(folder);
    String pack = Pack.name(ByteString.copyFrom(new byte[Sha256.BYTES]));
    files.create(pack, ByteBuffer.allocate(1));
    ObjectStore suspending =
        new Forwarding(files) {
          @Override
          public List<Entry> list(String prefix) throws IOException {
            if (prefix.equals(Pack.FOLDER)) {
              for (Entry lock : files.list(ArchiveLock.FOLDER)) {
                files.delete(lock.name());
              }
            }
            return files.list(prefix);
          }
        };
    try (Archive archive = new Archive(suspending)) {
      assertThatThrownBy(() -> archive.prune(List.of(), false, 1))
          .hasMessageContaining("silent for so long");
    }
    assertThat(folder.resolve(pack)).exists();
  }

  @Test
  void lockIsHeldInAStoreThatListsLate(@TempDir Path folder) throws IOException {
    FolderStore files = new FolderStore(folder);
    String left = ArchiveLock.FOLDER + "delete-00-0";
    files.create(left, ByteBuffer.allocate(1));
    Files.setLastModifiedTime(folder.resolve(left), FileTime.fromMillis(1000));
    ObjectStore late =
        new Forwarding(files) {
          private String hidden = "";
          private int listings;

          @Override
          public List<Entry> list(String prefix) throws IOException {
            boolean shown = ++listings > 3;
            return files.list(prefix).stream()
                .filter(entry -> shown || !entry.name().equals(hidden))
                .toList();
          }

          @Override
          public boolean create(String name, ByteBuffer content) throws IOException {
            hidden = name;
            listings = 0;
            return files.create(name, content);
          }
        };
    try (ArchiveLock lock = ArchiveLock.delete(late)) {
      lock.requireHeld();
    }
    assertThat(files.list(ArchiveLock.FOLDER)).isEmpty();
  }

  /** A store that does what another does, unless a test overrides it. */
  private static class Forwarding implements ObjectStore {
    private final ObjectStore to;

    Forwarding(ObjectStore to) {
      this.to = to;
    }

    @Override
    public List<Entry> list(String prefix) throws IOException {
      return to.list(prefix);
    }

    @Override
    public boolean create(String name, ByteBuffer content) throws IOException {
      return to.create(name, content);
    }

    @Override
    public void read(String name, long offset, ByteBuffer target) throws IOException {
      to.read(name, offset, target);
    }

    @Override
    public void delete(String name) throws IOException {
      to.delete(name);
    }

    @Override
    public void close() {}
  }
}
