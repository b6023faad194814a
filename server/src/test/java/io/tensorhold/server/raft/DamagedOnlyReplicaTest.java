package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.CLUSTER;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A lone server whose database is damaged. */
@Timeout(120)
@org.junit.jupiter.api.Tag("long")
class DamagedOnlyReplicaTest {
  private static final int DIM = 1024;
  private static final int ROWS = 8;
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          256,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  @TempDir private Path directory;

  private SingleServerNode start() throws IOException {
    return new SingleServerNode(directory, 1);
  }

  private Path database() {
    return new DataFiles(directory).shard(0).database();
  }

  @BeforeEach
  void write() throws IOException {
    try (SingleServerNode server = start()) {
      long[] keys = LongStream.range(0, ROWS).toArray();
      MemorySegment values = MemorySegment.ofArray(new float[ROWS * DIM]);
      RowPush push =
          new RowPush(new Tag(1, 1, 1), Operation.ASSIGN, TABLE.id(), Codec.F32, keys, values);
      server.node().shard(0).append(LogEntry.of(EntryFormat.register(TABLE))).join();
      server.node().shard(0).append(LogEntry.of(EntryFormat.step(null, push))).join();
    }
    try (SingleServerNode server = start()) { // its term begins another segment
      server.node().flush();
    }
  }

  private void purge() throws IOException {
    Path segments =
        new DataFiles(directory).log(RaftGroups.shardId(CLUSTER, 0).getUuid()).segments();
    Files.delete(FileUtil.list(segments).getFirst());
  }

  @Test
  void shardIsServedOnceWhatWasMissingIsBack() throws IOException {
    purge();
    Path away = directory.resolve("away");
    for (Path missing : List.of(database(), database().resolve("CURRENT"))) {
      Files.move(missing, away);
      for (int i = 0; i < 2; i++) {
        try (SingleServerNode server = start()) {
          assertThat(server.node().shard(0).leadership().role()).isEqualTo("failed");
        }
      }
      FileUtil.delete(missing);
      Files.move(away, missing);

      try (SingleServerNode server = start()) {
        assertThat(server.node().shard(0).state().parameter(TABLE.id())).isNotNull();
        assertThat(server.append(0, 1).join()).isPositive();
      }
    }
  }

  /** All replicas would have the damage, and each would wait for a repair from another. */
  @ParameterizedTest
  @CsvSource({"true, me b c", "false, me b c", "true, b"})
  void damagedDatabaseIsNotCopied(boolean purged, String holders) throws IOException {
    if (purged) {
      purge();
    }
    for (Path file : FileUtil.list(database())) {
      if (file.toString().endsWith(".sst")) {
        byte[] bytes = Files.readAllBytes(file);
        bytes[bytes.length / 2] ^= 1;
        Files.write(file, bytes);
      }
    }
    try (SingleServerNode server = start()) {
      CatalogLog catalog = server.node().catalog();
      for (String id : List.of("b", "c")) {
        Server.Builder other =
            Server.newBuilder().setId(id).setAddress(id + ":1").setRaftAddress(id + ":2");
        catalog.append(CatalogCommand.newBuilder().setJoin(other).build()).join();
      }
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place
          .getPlaceBuilder()
          .addReplicas("me")
          .addShardsBuilder()
          .addAllServers(List.of(holders.split(" ")));
      catalog.append(place.build()).join();

      assertThat(server.node().align(any -> false, any -> true).get("shard 0"))
          .contains("only replica is damaged");
    }
  }
}
