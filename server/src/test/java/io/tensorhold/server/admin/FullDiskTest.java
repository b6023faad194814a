package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ReplicaSpace;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.raft.Tensors;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

@Tag("long")
class FullDiskTest {
  /** No push follows that would make a flush due, and only a flush purges the log. */
  @Test
  void memoryThatFillsTheDiskIsFlushedAsSoonAsItFits(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      node.shard(0).append(Tensors.register()).join();
      node.shard(0).append(Tensors.assign(0)).join();
      assertThat(node.unwrittenBytes()).isBetween(1L << 20, 2L << 20);

      AtomicLong space = new AtomicLong();
      FullDisk disk = new FullDisk(node, survey(node, () -> true), space::get, 0);
      disk.relieve();
      space.set(2 << 20);
      disk.relieve();

      SingleServerNode.until("the flush", () -> node.shard(0).state().dirtyBytes() == 0);
      assertThat(node.unwrittenBytes()).isZero();
    }
  }

  @Test
  void copiesOfReplicasLeaveTheSpaceOfWhatIsNotFlushed(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      long before = node.space().free();
      node.shard(0).append(Tensors.register()).join();
      node.shard(0).append(Tensors.assign(0)).join();
      assertThat(before - node.space().free()).isBetween(1L << 20, 2L << 20);
    }
  }

  @Test
  void writesAreTakenAsSoonAsTheOwnDiskHasSpace(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      AtomicBoolean full = new AtomicBoolean(true);
      FullDisk disk = new FullDisk(server.node(), survey(server.node(), full::get), () -> 0, 0);
      assertThat(disk.refusesWrites()).isTrue();
      disk.relieve();

      full.set(false);

      assertThat(disk.refusesWrites()).isFalse();
    }
  }

  @Test
  void entriesOfAFlattenSharePolls(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      ControllerTest.addServer(node);
      AtomicLong polls = new AtomicLong();
      ClusterSurvey survey =
          new ClusterSurvey(
              node,
              other -> {
                polls.incrementAndGet();
                ReplicaSpace space = new ReplicaSpace(1 << 30, 0);
                return new PeerStatus(other, List.of(), FormatLevel.LATEST, false, space, false);
              },
              new ClusterSecret(false),
              () -> false);
      Runnable beforeEntry = new FullDisk(node, survey, () -> 1L << 30, 0).admit(0, 1, () -> 1);

      IntStream.range(0, 1000).forEach(_ -> beforeEntry.run());

      assertThat(polls.get()).isBetween(1L, 500L);
    }
  }

  private static ClusterSurvey survey(ClusterNode node, BooleanSupplier full) {
    ClusterSecret secret = new ClusterSecret(false);
    secret.follow(node.catalog().state());
    return new ClusterSurvey(
        node,
        nobody -> {
          throw new IOException("there is no other server");
        },
        secret,
        full);
  }
}
