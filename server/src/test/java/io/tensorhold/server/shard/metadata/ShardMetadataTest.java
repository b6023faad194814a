package io.tensorhold.server.shard.metadata;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import java.io.IOException;
import java.io.InputStream;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.zip.ZipEntry;
import java.util.zip.ZipInputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A server that is upgraded can go back, and replicas of both releases have equal checksums. */
class ShardMetadataTest {
  private static final Path RELEASED = Path.of("../compat/03ca252/stopped.zip");

  private static void unzipShards(Path target) throws IOException {
    try (InputStream in = Files.newInputStream(RELEASED);
        ZipInputStream entries = new ZipInputStream(in)) {
      for (ZipEntry entry = entries.getNextEntry(); entry != null; entry = entries.getNextEntry()) {
        Path file = target.resolve(entry.getName());
        if (entry.isDirectory()) {
          Files.createDirectories(file);
        } else if (entry.getName().startsWith("shards/")) {
          Files.copy(entries, file);
        }
      }
    }
  }

  @Test
  void stateIsWrittenAsTheFirstReleaseWroteItUntilASessionHasATag(@TempDir Path folder)
      throws IOException {
    unzipShards(folder);
    Path shard = folder.resolve("shards/000");
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ShardStore store = new ShardStore(shard.resolve("db"), shard.resolve("staging"), rocks)) {
      List<byte[]> records = new ArrayList<>();
      store.readState(record -> records.add(record.toArray(ValueLayout.JAVA_BYTE)));
      byte[] released = records.getFirst();
      ShardMetadata metadata = new ShardMetadata();
      metadata.read(released);
      assertThat(metadata.toBytes()).isEqualTo(released);

      long tagged = SessionNumber.untagged(1, false, 3);
      List<Push.Tag> tags = List.of(new Push.Tag(tagged, 1, 1));
      metadata.applied(
          new BlockPush(tags, Push.Operation.ADD, List.of(), MemorySegment.NULL), null);
      byte[] later = metadata.toBytes();
      assertThat(later[0]).isEqualTo((byte) 6);
      ShardMetadata read = new ShardMetadata();
      read.read(later);
      assertThat(read.toBytes()).isEqualTo(later);
    }
  }
}
