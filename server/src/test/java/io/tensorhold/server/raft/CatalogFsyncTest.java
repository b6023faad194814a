package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.CLUSTER;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.FsyncPolicy;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import jdk.jfr.Recording;
import jdk.jfr.consumer.RecordingFile;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A catalog that lost an entry would give its ids out again, with what shards hold under them. */
@Timeout(120)
@Tag("long")
class CatalogFsyncTest {
  @TempDir private Path directory;

  /** That thread reports an entry as flushed, so it can't do so before its own fsync has ended. */
  @ParameterizedTest
  @EnumSource(FsyncPolicy.class)
  void logIsFsyncedByTheThreadThatWritesIt(FsyncPolicy policy) throws IOException {
    Path events = directory.resolve("events.jfr");
    Path segment;
    try (SingleServerNode server = new SingleServerNode(directory, policy);
        Recording recording = new Recording()) {
      segment = server.logs().of(RaftGroups.catalogId(CLUSTER)).openSegment(0);
      recording.enable("jdk.FileWrite").withoutThreshold();
      recording.enable("jdk.FileForce").withoutThreshold();
      recording.start();
      server
          .node()
          .catalog()
          .append(CatalogCommand.newBuilder().setJoin(server.me()).build())
          .join();
      recording.dump(events);
    }
    assertThat(threads(events, "jdk.FileForce", segment))
        .hasSize(1)
        .isEqualTo(threads(events, "jdk.FileWrite", segment));
  }

  private static List<Long> threads(Path events, String type, Path file) throws IOException {
    return RecordingFile.readAllEvents(events).stream()
        .filter(event -> event.getEventType().getName().equals(type))
        .filter(event -> file.toString().equals(event.getString("path")))
        .map(event -> event.getThread().getJavaThreadId())
        .distinct()
        .toList();
  }
}
