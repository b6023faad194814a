package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import org.apache.ratis.protocol.ClientId;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.assertj.core.api.InstanceOfAssertFactories;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The disk fails while the group of a shard stops, or starts again. */
@Timeout(120)
@Tag("long")
class GroupRestartTest {
  private static final RaftGroupId GROUP = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);

  @TempDir private Path directory;
  private SingleServerNode server;
  private RaftServer.Division member;
  private RaftServer raft;
  private GroupLog log;

  @BeforeEach
  void stopGroup() throws IOException {
    server = new SingleServerNode(directory, 1);
    server.node().repair().close();
    member = server.node().member(0);
    raft = member.getRaftServer();
    log = server.logs().of(GROUP);
    var _ = server.append(0, 1).join();
    RaftNode.check(
        raft.groupManagement(
            GroupManagementRequest.newRemove(
                ClientId.randomId(), raft.getId(), 1, GROUP, false, false)));
  }

  @AfterEach
  void close() throws IOException {
    server.close();
  }

  private void startGroup() throws IOException {
    RaftNode.check(
        raft.groupManagement(
            GroupManagementRequest.newAdd(
                ClientId.randomId(), raft.getId(), 1, RaftGroup.valueOf(GROUP), false)));
  }

  private void startsOnlyOnceItCanRead(Path file) throws IOException {
    Path aside = Files.move(file, directory.resolve("aside"));
    Files.createDirectory(file);

    assertThatThrownBy(this::startGroup).isInstanceOf(IOException.class);

    Files.delete(file);
    Files.move(aside, file);
    startGroup();
    untilItLeads();
  }

  private void untilItLeads() {
    until("a leader", () -> server.node().shard(0).leadership().leads());
  }

  private long cacheThreads() {
    return Thread.getAllStackTraces().keySet().stream()
        .filter(thread -> thread.getName().startsWith(member.getMemberId() + "-cacheEviction"))
        .count();
  }

  @Test
  void logThatFailsToOpenKeepsNeitherItsLockNorItsThread() throws IOException {
    startsOnlyOnceItCanRead(log.openSegment(0));

    until("the thread of the open log alone", () -> cacheThreads() == 1);
  }

  @Test
  void groupDoesNotStartWithoutItsMembers() throws IOException {
    Files.delete(log.openSegment(0)); // as after a purge, no entry names them

    startsOnlyOnceItCanRead(log.members());
  }

  /** Each new leader appends an entry with them, also on a full disk. */
  @Test
  void groupWhoseMembersCannotBeWrittenTakesEntries() throws IOException {
    Files.createDirectories(Path.of(log.members() + ".tmp", "obstacle"));

    startGroup();

    untilItLeads();
    assertThat(server.append(0, 1).join()).isPositive();
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "ffffff"})
  void damagedMembersAreTakenFromTheLog(String content) throws IOException {
    Files.write(log.members(), HexFormat.of().parseHex(content));

    startGroup();

    untilItLeads();
    assertThat(server.node().shard(0).members()).containsExactly(server.me().getId());
  }

  /** Ratis forgets a group first, and then closes its log, which writes what the buffer has. */
  @Test
  void failedWriteIsDiscardedAfterRatisHasForgottenTheGroup() {
    ByteBuffer buffer =
        assertThat(member.getRaftLog())
            .extracting(
                "fileLogWorker.writeBuffer", InstanceOfAssertFactories.type(ByteBuffer.class))
            .actual();
    buffer.position(1);

    member.getStateMachine().event().notifyLogFailed(new IOException("no space"), null);

    assertThat(buffer.position()).isZero();
  }
}
