package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.CLUSTER;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.FsyncPolicy;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import org.apache.ratis.protocol.RaftGroupId;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Zeros in the open segment of a log: damage if it was fsynced there, else a torn write. */
@Timeout(120)
@Tag("long")
class ZeroedPageTest {
  private static final int PAGE = 4096;
  private static final RaftGroupId SHARD = RaftGroups.shardId(CLUSTER, 0);
  private static final RaftGroupId CATALOG = RaftGroups.catalogId(CLUSTER);

  @TempDir private Path directory;

  private static void append(SingleServerNode server) {
    for (int i = 0; i < 200; i++) {
      server.append(0, 1).join();
      server
          .node()
          .catalog()
          .append(CatalogCommand.newBuilder().setJoin(server.me()).build())
          .join();
    }
  }

  private GroupLog log(RaftGroupId group) {
    return new DataFiles(directory).log(group.getUuid());
  }

  @ParameterizedTest
  @EnumSource(FsyncPolicy.class)
  void fsyncedRecordsAreNeverTruncated(FsyncPolicy policy) throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, policy)) {
      append(server);
    }
    for (RaftGroupId group : List.of(CATALOG, SHARD)) {
      Path segment = log(group).openSegment(0);
      byte[] whole = Files.readAllBytes(segment);
      for (byte[] damaged :
          List.of(
              zeroed(whole, PAGE, 2 * PAGE),
              zeroed(whole, 0, whole.length),
              zeroed(whole, whole.length - 8, whole.length),
              Arrays.copyOf(whole, PAGE))) {
        Files.write(segment, damaged);
        assertThatThrownBy(() -> new SingleServerNode(directory, policy).close())
            .hasMessageContaining(segment + " is damaged at byte");
        assertThat(segment).hasBinaryContent(damaged);
      }
      Files.write(segment, whole);
    }
    new SingleServerNode(directory, policy).close();
  }

  @Test
  void recordsAfterTheLastFsyncAreTruncated() throws IOException {
    long last;
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      last = server.append(0, 1).join();
    }
    Path segment = log(SHARD).openSegment(0);
    byte[] torn = Arrays.copyOf(Files.readAllBytes(segment), 3 * PAGE);
    Arrays.fill(torn, PAGE, 2 * PAGE, (byte) 7); // the disk wrote the second page first
    Files.write(segment, torn);
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.append(0, 1).join()).isGreaterThan(last);
    }
  }

  private static byte[] zeroed(byte[] bytes, int from, int to) {
    byte[] copy = bytes.clone();
    Arrays.fill(copy, from, to, (byte) 0);
    return copy;
  }
}
