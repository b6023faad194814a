package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.CLUSTER;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.GroupLogs;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.protocol.TermIndex;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The start of a lone server that lacks some of its files. */
@Timeout(120)
@Tag("long")
class LostFilesTest {
  private static final RaftGroupId SHARD = RaftGroups.shardId(CLUSTER, 0);
  private static final RaftGroupId CATALOG = RaftGroups.catalogId(CLUSTER);

  @TempDir private Path directory;

  @BeforeEach
  void write() throws IOException {
    try (SingleServerNode server = start()) {
      server.append(0, 1).join();
      server.node().flush();
      server.append(0, 1).join();
      server
          .node()
          .catalog()
          .append(CatalogCommand.newBuilder().setJoin(server.me()).build())
          .join();
      server.node().replicas().openCopy(-1, 0, ""); // writes the catalog's snapshot
    }
  }

  private SingleServerNode start() throws IOException {
    return new SingleServerNode(directory, 1);
  }

  private GroupLog log(RaftGroupId group) {
    return new DataFiles(directory).log(group.getUuid());
  }

  private void deleteSegments(RaftGroupId group) throws IOException {
    for (Path file : FileUtil.list(log(group).segments())) {
      if (GroupLog.isSegment(file)) {
        Files.delete(file);
      }
    }
  }

  @Test
  void deletedSegmentsAreRefusedUntilTheirLossIsAccepted() throws IOException {
    for (RaftGroupId group : List.of(SHARD, CATALOG)) {
      deleteSegments(group);
      assertThatThrownBy(() -> start().close())
          .hasMessageContaining("are gone")
          .hasMessageContaining(log(group).emptied().toString());

      Files.createFile(log(group).emptied());
      try (SingleServerNode server = start()) {
        assertThat(server.append(0, 1).join()).isPositive();
      }
      start().close();
      assertThat(log(group).emptied()).as("for this loss only").doesNotExist();
    }
  }

  /** As when the disk of the shards is not mounted. */
  @Test
  void anOnlyReplicaIsMadeAnewFromItsLogOnlyIfItsLossIsAccepted() throws IOException {
    Path replica = new DataFiles(directory).shard(0).directory();
    FileUtil.delete(replica);
    assertThatThrownBy(() -> start().close()).hasMessageContainingAll("mount", replica.toString());
    assertThat(replica).doesNotExist();

    Files.createDirectory(replica);
    try (SingleServerNode server = start()) {
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  /** Ratis would wait for the purged entries for ever, also as the leader. */
  @Test
  void catalogWhoseSnapshotEndsBeforeItsLogIsRefused() throws IOException {
    Path snapshot = new DataFiles(directory).catalog().snapshot();
    try (SingleServerNode server = start()) { // its term begins another segment
      server.node().replicas().openCopy(-1, 0, "");
    }
    Files.delete(FileUtil.list(log(CATALOG).segments()).getFirst()); // as a purge does
    start().close();

    Files.delete(snapshot);

    assertThatThrownBy(() -> start().close()).hasMessageContaining(snapshot.toString());
  }

  /** The process ends after it has deleted a log that its database covers. */
  @Test
  void logThatTheServerHasEmptiedItselfIsNoLoss() throws IOException {
    new GroupLogs(new DataFiles(directory)).fitTo(SHARD, TermIndex.valueOf(1, 100));

    try (SingleServerNode server = start()) {
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  /** Ratis deletes a segment without entries as it starts; the process ends before it has one. */
  @Test
  void logWhoseOnlySegmentHadNoEntriesIsNoLoss() throws IOException {
    deleteSegments(SHARD);
    Files.createFile(log(SHARD).openSegment(100));
    GroupLogs logs = new GroupLogs(new DataFiles(directory));
    logs.requireSegments(SHARD, "shard 0", "any");
    deleteSegments(SHARD);

    try (SingleServerNode server = start()) {
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  @Test
  void filesOfAReplicaThatWasLeavingAreDeleted() throws IOException {
    DataFiles files = new DataFiles(directory);
    new GroupLogs(files).discard(SHARD);
    GroupLog left = files.leftLog(SHARD.getUuid());
    Files.delete(left.vote()); // as far as the killed process came

    try (SingleServerNode server = start()) { // creates the shard anew
      assertThat(left.directory()).doesNotExist();
      assertThat(server.node().shard(0).state().flushedIndex()).isNegative();
    }
  }

  @Test
  void aDeletedLastSegmentIsRefusedUntilItsLossIsAccepted() throws IOException {
    try (SingleServerNode server = start()) { // its term begins another segment
      server.append(0, 1).join();
    }
    Files.delete(
        FileUtil.list(log(SHARD).segments()).stream()
            .filter(file -> file.toString().contains("inprogress"))
            .findAny()
            .orElseThrow());

    assertThatThrownBy(() -> start().close())
        .hasMessageContaining("the last log file of shard 0 is gone")
        .hasMessageContaining(log(SHARD).segmentMark().toString());

    Files.delete(log(SHARD).segmentMark());
    try (SingleServerNode server = start()) {
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }
}
