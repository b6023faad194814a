package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** All servers start again, and too few replicas of a shard can be opened to elect a leader. */
@Timeout(180)
@Tag("long")
class LeaderlessRepairTest {
  private static final List<String> ALL = List.of("a", "b", "c");

  @TempDir private Path directory;

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void replicaThatWasNeverFlushedRepairsAnother(boolean purged) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      long last = write(nodes, purged ? 200 : 1);
      if (purged) {
        nodes.node("a").deleteSpares(); // no log is kept for others
        nodes.node("a").flush();
        until("a purge", () -> logStart("a") > 0);
      }
      stopAll(nodes);
      Files.writeString(database("a").resolve("CURRENT"), "damaged");

      nodes.start("a");
      nodes.start("b"); // c is lost

      awaitServed(nodes, List.of("a", "b"), last);
    }
  }

  @Test
  void copyThatIsOpenedAtAStartBringsItsMembers() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      nodes.stop("c");
      nodes.join("d");
      List<String> later = List.of("a", "c", "d");
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place.getPlaceBuilder().addAllReplicas(ALL).addShardsBuilder().addAllServers(later);
      nodes.node("a").catalog().append(place.build()).join();
      until(
          "another voter",
          () -> {
            var _ = nodes.node("a").align(any -> true, any -> true);
            return nodes.node("a").shard(0).members().equals(later);
          });
      nodes.node("a").shard(0).append(Tensors.register()).join();
      DataFiles.Replica files = new DataFiles(directory.resolve("c")).shard(0);
      Files.writeString(files.database().resolve("CURRENT"), "MANIFEST-999999\n");
      Files.createFile(files.receiving());
      nodes.start("c");
      FileUtil.delete(files.staging());
      Files.createFile(files.staging()); // this process can't open the copy
      Files.delete(files.receiving());
      until("the copy", () -> Files.exists(files.received()));
      nodes.stop("c");
      Files.delete(files.staging());

      ClusterNode repaired = nodes.start("c");

      until("its members", () -> repaired.shard(0).members().equals(later));
    }
  }

  @Test
  void databasesThatWereAwayAtOneStartAreOpenedAtTheNext() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      long last = write(nodes, 1);
      stopAll(nodes);
      for (String id : ALL) {
        Path current = database(id).resolve("CURRENT");
        byte[] intact = Files.readAllBytes(current);
        Files.writeString(current, "MANIFEST-999999\n");
        ShardReplica replica = (ShardReplica) nodes.start(id).shard(0);
        assertThat(replica.stateMachine().damage()).isNotNull();
        nodes.stop(id);
        Files.write(current, intact);
      }

      for (String id : ALL) {
        nodes.start(id);
      }

      awaitServed(nodes, ALL, last);
      for (String id : ALL) {
        assertThat(FileUtil.list(nodes.shardLog(id).directory()))
            .noneMatch(file -> file.endsWith("UNOPENED"));
      }
    }
  }

  @Test
  void startWithAManifestThatEndsEarlyDeletesNoTableFile() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      Path database = database("a");
      write(nodes, 200);
      Path manifest = database.resolve(Files.readString(database.resolve("CURRENT")).strip());
      byte[] early = Files.readAllBytes(manifest);
      nodes.node("a").deleteSpares();
      nodes.node("a").flush();
      until("a purge", () -> logStart("a") > 0);
      stopAll(nodes);
      List<Path> files = FileUtil.list(database);
      Files.write(manifest, early);

      ShardReplica replica = (ShardReplica) nodes.start("a").shard(0);

      assertThat(replica.stateMachine().damage()).contains("the log begins at");
      assertThat(FileUtil.list(database))
          .containsAll(files)
          .anyMatch(file -> file.toString().endsWith(".sst"));
    }
  }

  @Test
  void voterThatTheShardMovesFromRepairsAnother() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      long last = write(nodes, 1);
      nodes.join("d");
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place
          .getPlaceBuilder()
          .addAllReplicas(ALL)
          .addShardsBuilder()
          .addAllServers(List.of("a", "b", "d"));
      nodes.node("a").catalog().append(place.build()).join();
      nodes.stop("b");

      ((ShardReplica) nodes.node("a").shard(0)).stateMachine().markDamaged("a flipped bit");

      awaitServed(nodes, List.of("a", "c"), last);
    }
  }

  /** Logs entries on all replicas, too small for a flush, and returns the last index. */
  private static long write(LocalNodes nodes, int entries) {
    ShardLog leader = nodes.node("a").shard(0);
    long last = leader.append(Tensors.register()).join().index();
    byte[] entry = EntryFormat.of(Collections.nCopies(300, EntryFormat.time(1)));
    for (int i = 0; i < entries; i++) {
      last = leader.append(LogEntry.of(entry)).join().index();
    }
    ALL.forEach(id -> nodes.node(id).shard(0).fence().join());
    return last;
  }

  private static void stopAll(LocalNodes nodes) throws IOException {
    for (String id : ALL) {
      nodes.stop(id);
    }
  }

  private static void awaitServed(LocalNodes nodes, List<String> servers, long index) {
    for (String id : servers) {
      ShardReplica replica = (ShardReplica) nodes.node(id).shard(0);
      until(id + " is intact", () -> replica.stateMachine().damage() == null);
      until(id + " has all entries", () -> replica.state().appliedIndex() > index);
      assertThat(replica.state().parameters()).hasSize(1);
    }
  }

  private Path database(String id) {
    return new DataFiles(directory.resolve(id)).shard(0).database();
  }

  private long logStart(String id) {
    try {
      return new GroupLogs(new DataFiles(directory.resolve(id)))
          .firstIndex(RaftGroups.shardId(SingleServerNode.CLUSTER, 0));
    } catch (IOException e) {
      throw new AssertionError(e);
    }
  }
}
