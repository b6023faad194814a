package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A server that has lost its logs joins as a new one, with the databases that it had. */
class DamagedNewReplicaTest {
  @Test
  @Tag("long")
  void joinsItsGroupAfterTheRepair(@TempDir Path directory) throws IOException {
    Path database = new DataFiles(directory.resolve("d")).shard(0).database();
    Files.createDirectories(database);
    Files.writeString(database.resolve("CURRENT"), "damaged");
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      long last = a.shard(0).append(Tensors.register()).join().index();
      nodes.join("d");
      ClusterNode d = nodes.node("d");
      until(
          "a listener",
          () ->
              a.align(any -> true, any -> true).isEmpty()
                  && d.catalog().state().map().getShardsCount() > 0);

      List<String> holders = List.of("a", "b", "d");
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place.getPlaceBuilder().addAllReplicas(List.of("a", "b", "c"));
      place.getPlaceBuilder().addShardsBuilder().addAllServers(holders);
      a.catalog().append(place.build()).join();

      until(
          "the move",
          () ->
              a.align(any -> true, any -> true).isEmpty() && a.shard(0).members().equals(holders));

      until("the new replica", () -> d.shard(0).state().appliedIndex() > last);
    }
  }

  /** Its disk is full, say, and the shard was placed elsewhere before it got a log again. */
  @Test
  @Tag("long")
  void databaseWithoutALogCanLeave(@TempDir Path directory) throws IOException {
    DataFiles.Replica files = new DataFiles(directory.resolve("d")).shard(0);
    Files.createDirectories(files.database());
    try (LocalNodes nodes = new LocalNodes(directory)) {
      nodes.join("d");
      ClusterNode d = nodes.node("d");
      assertThat(d.notLed()).containsExactly(0);

      d.leave(0, d.applied(0));

      assertThat(files.directory()).doesNotExist();
      assertThat(d.notLed()).isEmpty();
    }
  }

  /** The log of a replica that joins a group of one names that one alone, as here. */
  @Test
  @Tag("long")
  void doesNotTakeItselfForTheOnlyReplica(@TempDir Path directory) throws IOException {
    try (SingleServerNode other = new SingleServerNode(directory.resolve("d"), 1)) {
      other.node().shard(0).append(Tensors.register()).join();
      other.node().shard(0).append(Tensors.assign(0)).join();
      other.node().flush();
    }
    DamagedSourceTest.damageBlock(new DataFiles(directory.resolve("d")).shard(0).database());
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ShardReplica joiner = (ShardReplica) nodes.start("d").shard(0);
      until("its group", () -> joiner.members().equals(List.of("me")));

      assertThatThrownBy(joiner::checksum)
          .isInstanceOfSatisfying(StoreException.class, e -> assertThat(e.beingMended()).isTrue());
    }
  }
}
