package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.metadata.FlushPressure;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.raftlog.RaftLog;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A leader and its followers. Each test needs the first term of a new cluster. */
@Timeout(240)
@Tag("long")
class ReplicationTest {
  private static final Duration PATIENCE = Duration.ofMinutes(1);

  private LocalNodes nodes;

  @BeforeEach
  void start(@TempDir Path directory) throws IOException {
    nodes = new LocalNodes(directory);
  }

  @AfterEach
  void stop() throws IOException {
    nodes.close();
  }

  /** Appends an entry that has an external payload; its index. */
  private CompletableFuture<Long> append() {
    byte[] entry = EntryFormat.of(Collections.nCopies(300, EntryFormat.drop(7, 7)));
    return nodes.node("a").shard(0).append(LogEntry.of(entry)).thenApply(AppendResult::index);
  }

  private void untilApplied(String id, long index) {
    until(
        "index %d on server %s".formatted(index, id),
        () -> {
          try {
            ShardState state = nodes.node(id).shard(0).state();
            return state.appliedIndex() >= index;
          } catch (Refusal replaced) {
            return false;
          }
        });
  }

  @Test
  void followerThatNeedsADamagedPayloadFetchesTheDatabase() throws IOException {
    nodes.stop("b");
    long index = append().join();
    Path payloads = nodes.shardLog("a").payloadSegment(1);
    byte[] bytes = Files.readAllBytes(payloads);
    bytes[100] ^= 1;
    Files.write(payloads, bytes);

    nodes.start("b");

    untilApplied("b", index);
    nodes.stop("c");
    assertThat(append()).succeedsWithin(PATIENCE);
  }

  /** Ratis has purged the follower's log by then, so the former database can't go on. */
  @Test
  void followerWhoseCopyCanNotBeOpenedFetchesAnother() throws IOException {
    untilApplied("b", append().join());
    nodes.node("b").flush();
    nodes.stop("b");
    ClusterNode leader = nodes.node("a");
    RaftLog log = leader.member(0).getRaftLog();
    long missed = log.getNextIndex();
    byte[] entry = EntryFormat.of(Collections.nCopies(150, EntryFormat.drop(7, 7)));
    until(
        "the purge",
        () -> {
          leader.shard(0).append(LogEntry.of(entry)).join();
          if (log.getNextIndex() % 50 == 0) {
            leader.deleteSpares(); // and keeps no log for those who are away
            leader.flush();
          }
          return log.getStartIndex() > missed + 1;
        });
    nodes.damageNextCopy();

    nodes.start("b");

    untilApplied("b", append().join());
  }

  @Test
  void leaderThatCanNotFlushItsFullMemoryGivesWay() throws IOException {
    ShardLog leader = nodes.node("a").shard(0);
    Path staging = ((ShardReplica) leader).stateMachine().files().staging();
    Files.delete(staging);
    Files.createFile(staging); // in the place of the folder: nothing can be written there
    leader.append(Tensors.register()).join();
    int block = 0;
    while (leader.state().pressure() != FlushPressure.NOW) {
      leader.append(Tensors.assign(block++)).join();
    }

    var _ = leader.append(Tensors.assign(block));

    List<ShardLog> others = List.of(nodes.node("b").shard(0), nodes.node("c").shard(0));
    until("another leader", () -> others.stream().anyMatch(one -> one.leadership().leads()));
    Files.delete(staging);
    Files.createDirectories(staging);
    untilApplied("a", others.getFirst().state().appliedIndex());
  }

  /** The first voters of the catalog were listeners before, which Ratis never counts as members. */
  @Test
  void leaderStepsDownForTheLaterTermOfAFormerListener() throws IOException {
    RaftServer.Division leader = nodes.node("a").catalogMember();
    nodes.stop("b");
    Files.write(nodes.catalogLog("b").vote(), new byte[0]);

    nodes.start("b");

    until("a later term", () -> leader.getInfo().getCurrentTerm() > 1_000_000_000);
  }

  /** Ratis would wait for it, give the change up, and send it nothing from then on. */
  @Test
  void listenerThatIsDownWhileAnotherServerJoinsGetsTheCatalogLater() throws IOException {
    handCatalogOver("a", "b"); // a leader of a later term counts the other voters as members
    handCatalogOver("b", "a");
    ClusterNode leader = nodes.node("a");
    nodes.join("d");
    untilListens("d");
    nodes.stop("d");
    RaftServer.Division catalog = leader.catalogMember();
    until("the silence of d", () -> isSilent(catalog, "d"));
    nodes.join("e");
    untilListens("e");

    nodes.start("d");

    leader.catalog().append(CatalogCommand.newBuilder().setJoin(leader.me()).build()).join();
    long index = leader.catalog().state().appliedIndex();
    until("the catalog", () -> nodes.node("d").catalog().state().appliedIndex() >= index);
  }

  private static boolean isSilent(RaftServer.Division leader, String follower) {
    return leader.getInfo().getRoleInfoProto().getLeaderInfo().getFollowerInfoList().stream()
        .filter(one -> one.getId().getId().toStringUtf8().equals(follower))
        .allMatch(one -> one.getLastRpcElapsedTimeMs() > leader.properties().maxRpcTimeoutMs());
  }

  private void handCatalogOver(String from, String to) {
    until(
        "the catalog on server " + to,
        () -> {
          nodes.node(from).moveLeaders(List.of(-1), to::equals);
          return nodes.node(to).catalog().leadership().leads();
        });
  }

  private void untilListens(String id) throws IOException {
    ClusterNode leader = nodes.node("a");
    RaftServer.Division catalog = leader.catalogMember();
    until(
        "listener " + id,
        () ->
            leader.align(server -> nodes.node(server.getId()) != null, any -> true).isEmpty()
                && catalog.getRaftConf().getPreviousPeers().isEmpty()
                && catalog.getRaftConf().getPeer(RaftPeerId.valueOf(id), RaftPeerRole.LISTENER)
                    != null);
  }

  /** No entry follows the copy, which would begin a log that they are before. */
  @Test
  void repairedFollowerFreesThePayloadsOfItsFormerLog() throws IOException {
    for (int starts = 0; starts < 2; starts++) { // each begins a file
      untilApplied("b", append().join());
      nodes.stop("b");
      nodes.start("b");
    }
    untilApplied("b", append().join());
    Path database = ((ShardReplica) nodes.node("b").shard(0)).stateMachine().files().database();
    nodes.stop("b");
    GroupLog log = nodes.shardLog("b");
    List<Path> former = List.of(log.payloadSegment(1), log.payloadSegment(2));
    assertThat(former).allMatch(Files::exists);
    long index = append().join();
    nodes.node("a").flush();
    Files.writeString(database.resolve("CURRENT"), "damaged");

    nodes.start("b");

    untilApplied("b", index);
    until("their deletion", () -> former.stream().noneMatch(Files::exists));
    untilApplied("b", append().join());
  }
}
