package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.raft.log.HeldTransactions;
import io.tensorhold.server.raft.log.LogWriters;
import io.tensorhold.server.shard.ShardState;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.raftlog.RaftLogBase;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A follower logs entries faster than it applies them, as one that catches up does. */
class SlowFollowerTest {
  /** Ratis holds the lock while a message has more entries than its writer's queue takes. */
  @Test
  @Tag("long")
  void payloadsAreWrittenWhileTheLogIsLocked(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      RaftServer.Division member = nodes.node("b").member(0);
      LogEntryProto first = LogWriters.entry(1, 100, ByteString.copyFrom(new byte[5000]));
      try (var _ = ((RaftLogBase) member.getRaftLog()).writeLock()) {
        assertThat(member.getStateMachine().data().write(first, null))
            .succeedsWithin(Duration.ofSeconds(30));
      }
    }
  }

  @Test
  @Tag("long")
  void entriesWaitInTheLogAndNotInRatisTransactions(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ShardLog leader = nodes.node("a").shard(0);
      RaftServer.Division member = nodes.node("b").member(0);
      ShardState follower = nodes.node("b").shard(0).state();
      long last;
      synchronized (follower) { // it applies nothing meanwhile
        leader.append(Tensors.register()).join();
        leader.append(Tensors.assign(0)).join();
        last = leader.append(Tensors.assign(1)).join().index();
        until("the follower's log", () -> member.getRaftLog().getFlushIndex() >= last);

        assertThat(new HeldTransactions(member).size()).as("the first, at most").isLessThan(2);
      }
      until("the follower", () -> follower.appliedIndex() == last);
      assertThat(follower.checksum()).isEqualTo(leader.state().checksum());
    }
  }
}
