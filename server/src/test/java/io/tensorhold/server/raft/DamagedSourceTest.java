package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The leader's database has damage that nobody has read, and another replica needs a copy. */
@Timeout(120)
@Tag("long")
class DamagedSourceTest {
  @Test
  void damageIsRepairedInsteadOfCopied(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ShardLog leader = nodes.node("a").shard(0);
      leader.append(Tensors.register()).join();
      leader.append(Tensors.assign(0)).join();
      nodes.node("a").flush();
      damageBlock(new DataFiles(directory.resolve("a")).shard(0).database());

      ShardReplica follower = (ShardReplica) nodes.node("b").shard(0);
      follower.fence().join();
      nodes.node("c").shard(0).fence().join();
      follower.stateMachine().markDamaged("a checksum does not match");
      until("b is repaired", () -> follower.stateMachine().damage() == null);
      var _ = follower.checksum(); // which reads every block
      until("a is repaired", () -> ((ShardReplica) leader).stateMachine().damage() == null);

      for (String id : List.of("a", "b", "c")) {
        ShardLog replica = nodes.node(id).shard(0);
        var _ = replica.checksum();
        assertThat(replica.state().parameters()).hasSize(1);
      }
    }
  }

  static void damageBlock(Path database) throws IOException {
    Path table =
        FileUtil.list(database).stream()
            .max(Comparator.comparingLong(file -> file.toFile().length()))
            .orElseThrow();
    try (RandomAccessFile file = new RandomAccessFile(table.toFile(), "rw")) {
      file.seek(file.length() / 2);
      file.write(1);
    }
  }
}
