package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.raft.Tensors;
import java.io.IOException;
import java.nio.file.Path;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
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
