package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.server.admin.Readiness;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.raft.log.LogRecords;
import io.tensorhold.server.raft.ratis.LogPurger;
import io.tensorhold.server.raft.statemachine.CatalogStateMachine;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.io.IOException;
import java.lang.management.BufferPoolMXBean;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Exchanger;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.ClientId;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.slf4j.LoggerFactory;

/** The only server of a cluster, over Apache Ratis and RocksDB. */
@Timeout(120)
@Tag("long")
class ClusterNodeTest extends NodeFixture {
  /** Ratis closes a group after any failure that it does not expect. */
  @Test
  void closedGroupIsRestarted() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long before = server.append(0, 1).join();

      server.node().member(0).close(); // as Ratis does after an unexpected failure

      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
    }
  }

  /** Elections at the same time slow each other down, and pushes wait for them. */
  @Test
  void leadershipIsHandedOverOneShardAfterAnotherUnlessWritesAreRefused() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 2)) {
      for (int shard = 0; shard < 2; shard++) {
        server.append(shard, 1).join();
      }
      Exchanger<Integer> meeting = new Exchanger<>();
      Map<Integer, String> met = new ConcurrentHashMap<>();

      server.node().beforeHandOver(shard -> met.put(shard, meet(meeting, shard, 100)));
      server.node().handOver();
      assertThat(met).isEqualTo(Map.of(0, "nobody", 1, "nobody"));

      server.node().beforeHandOver(shard -> met.put(shard, meet(meeting, shard, 30_000)));
      server.node().handOverAtOnce(any -> true);
      assertThat(met).isEqualTo(Map.of(0, "shard 1", 1, "shard 0"));
      server.node().beforeHandOver(shard -> {});
    }
  }

  /** Whom a shard meets that is handed over at the same time. */
  private static String meet(Exchanger<Integer> meeting, int shard, long millis) {
    try {
      return "shard " + meeting.exchange(shard, millis, TimeUnit.MILLISECONDS);
    } catch (TimeoutException | InterruptedException alone) {
      return "nobody";
    }
  }

  /** Ratis leaves a directory where it would not create another replica. */
  @Test
  void replicaThatCouldNotBeCreatedIsCreatedLater() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftServer raft = server.node().catalogMember().getRaftServer();
      RaftGroup group =
          RaftGroup.valueOf(RaftGroups.shardId(SingleServerNode.CLUSTER, 0), raft.getPeer());
      leave(server);
      Path obstacle = new DataFiles(directory).shard(0).directory().getParent();
      Files.delete(obstacle);
      Files.createFile(obstacle);
      assertThatThrownBy(() -> create(raft, group)).isInstanceOf(IOException.class);

      Files.delete(obstacle);
      create(raft, group);

      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  private static void leave(SingleServerNode server) throws IOException {
    SingleServerNode.until("the first entry", () -> server.node().applied(0) >= 0);
    server.node().leave(0, server.node().applied(0));
  }

  /** Its leader may have given it a vote, without which the group has no majority. */
  @Test
  void replicaThatHasGotFurtherSinceItWasNotCountedStays() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long before = server.node().applied(0);
      long index = server.append(0, 1).join();

      assertThatThrownBy(() -> server.node().leave(0, before))
          .hasMessageContaining("still gets entries");

      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 2).join()).isGreaterThan(index);
    }
  }

  /** A repair that goes on needs the files, and its state machine. */
  @Test
  void replicaThatIsStoppedDoesNotLeave() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftServer raft = server.node().catalogMember().getRaftServer();
      RaftGroupId group = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
      raft.groupManagement(
          GroupManagementRequest.newRemove(
              ClientId.randomId(), raft.getId(), 1, group, false, false));
      server.logs().quarantine(group);

      assertThatThrownBy(() -> server.node().leave(0, server.node().applied(0)))
          .hasMessageContaining("leaves once it runs");

      assertThat(new DataFiles(directory).shard(0).database()).isNotEmptyDirectory();
    }
  }

  /** Its disk may have no space for a copy. */
  @Test
  void replicaThatWaitsForItsRepairLeaves() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      nodes.stop("a");
      nodes.stop("b");
      ClusterNode node = nodes.node("c");
      ((ShardReplica) node.shard(0)).stateMachine().markDamaged("by a test");
      SingleServerNode.until("quarantine", () -> Files.notExists(nodes.shardLog("c").directory()));
      assertThat(node.notLed()).containsExactly(0);
      try (Readiness readiness = new Readiness(node, ClusterMap::getDefaultInstance, () -> false)) {
        readiness.start(_ -> {});
        assertThat(readiness.problems()).contains("shard 0: its replica is stopped");
      }

      SingleServerNode.until("it leaves between two attempts of the repair", () -> leaves(node));

      DataFiles files = new DataFiles(directory.resolve("c"));
      assertThat(files.shard(0).directory()).doesNotExist();
      assertThat(files.logs()).isDirectoryNotContaining("regex:.*[.](damaged|left)");
      assertThat(nodes.shardLog("c").former()).exists();
      assertThat(node.notLed()).isEmpty();
    }
  }

  private static boolean leaves(ClusterNode node) {
    try {
      node.leave(0, node.applied(0));
      return true;
    } catch (IOException beingRepaired) {
      return false;
    }
  }

  /** A failing disk may keep the log of one that has left. */
  @Test
  void replicaThatHasLeftIsCreatedAgainThoughItsLogIsStillThere() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftServer raft = server.node().catalogMember().getRaftServer();
      RaftGroupId group = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
      GroupLog log = new DataFiles(directory).log(group.getUuid());
      byte[] members = Files.readAllBytes(log.members());
      leave(server);
      Files.createDirectories(log.segments());
      Files.write(log.members(), members);

      create(raft, RaftGroup.valueOf(group, raft.getPeer()));

      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  private static void create(RaftServer raft, RaftGroup group) throws IOException {
    RaftNode.check(
        raft.groupManagement(
            GroupManagementRequest.newAdd(ClientId.randomId(), raft.getId(), 1, group)));
  }

  /** Ratis never writes it again, and acknowledges what it has in memory. */
  @Test
  void failedLogIsOpenedAgainOnceTheDiskHasSpace() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long before = server.append(0, 1).join();
      RaftServer.Division failed = server.node().member(0);

      server.setDiskFull(true);
      failed.getStateMachine().event().notifyLogFailed(new IOException("no space"), null);
      assertThat(server.node().repair().begin()).as("a restart").isFalse();
      assertThat(server.node().shard(0).leadership().leads()).as("reads go on").isTrue();
      server.setDiskFull(false);

      SingleServerNode.until("its end", () -> isClosed(failed));
      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
    }
  }

  /** Ratis leaves it without a result, so that clients would wait for their deadline. */
  @Test
  void pushUnderWayFailsWithTheLog() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftGroupId group = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
      Path payloads = new DataFiles(directory).log(group.getUuid()).payloadSegment(1);
      Path unwritable = Files.createDirectory(payloads);
      server.setDiskFull(true);

      assertThat(server.append(0, ENTRIES))
          .failsWithin(Duration.ofSeconds(30))
          .withThrowableThat()
          .withMessageContaining("could not be written");
      assertThatThrownBy(() -> server.node().shard(0).requireWritable())
          .isInstanceOf(Refusal.class);

      Files.delete(unwritable);
      server.setDiskFull(false);
      SingleServerNode.until(
          "a push", () -> server.append(0, 1).handle((index, e) -> e == null).join());
    }
  }

  @Test
  void failedLogOfTheCatalogIsOpenedAgain() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      ClusterNode node = server.node();
      RaftServer.Division failed = node.catalogMember();
      CatalogState state = node.catalog().state();
      long before = state.appliedIndex();

      failed.getStateMachine().event().notifyLogFailed(new IOException("no space"), null);

      SingleServerNode.until("its end", () -> isClosed(failed));
      SingleServerNode.until("a leader", () -> node.catalog().leadership().leads());
      assertThat(state.map().getServersList()).containsExactly(server.me());
      node.catalog().append(CatalogCommand.newBuilder().setJoin(server.me()).build()).join();
      assertThat(state.appliedIndex()).isGreaterThan(before);
    }
  }

  /** As Ratis does after a truncation that failed, or a received snapshot that can't be read. */
  @Test
  void closedCatalogIsOpenedAgain() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      ClusterNode node = server.node();
      long before = node.catalog().state().appliedIndex();
      server.setDiskFull(true);

      node.catalogMember().close();

      assertThat(node.catalog().leadership().leader()).isNull();
      assertThat(node.catalog().leadership().role()).isEqualTo("starting");
      server.setDiskFull(false);
      SingleServerNode.until("a leader", () -> node.catalog().leadership().leads());
      assertThat(appendToCatalog(server)).isGreaterThan(before);
      assertThat(node.hasLostCatalog()).isFalse();
    }
  }

  @Test
  void catalogIsNotSavedAfterAnEntryThatCouldNotBeApplied() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      CatalogStateMachine machine =
          (CatalogStateMachine) server.node().catalogMember().getStateMachine();
      LogEntryProto.Builder entry = LogEntryProto.newBuilder().setTerm(1).setIndex(1000);
      entry.getStateMachineLogEntryBuilder().setLogData(ByteString.copyFromUtf8("no command"));
      TransactionContext damaged = machine.startTransaction(entry.build(), RaftPeerRole.FOLLOWER);

      assertThatThrownBy(() -> machine.applyTransaction(damaged).join())
          .hasMessageContaining("entry 1000");

      assertThat(server.node().hasLostCatalog()).isTrue();
      assertThatThrownBy(machine::save).hasMessageContaining("could not be applied");
    }
  }

  /** Ratis refuses entries that do not follow the last one of its log. */
  @Test
  void catalogGoesOnFromAReceivedSnapshotThatIsAheadOfItsLog() throws IOException {
    long received;
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      received = receiveCatalog(server, 50);
    }
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(appendToCatalog(server)).as("after a start").isGreaterThan(received);

      received = receiveCatalog(server, 50);
      RaftServer.Division failed = server.node().catalogMember();
      failed.getStateMachine().event().notifyLogFailed(new IOException("no space"), null);
      SingleServerNode.until("its end", () -> isClosed(failed));
      SingleServerNode.until("a leader", () -> server.node().catalog().leadership().leads());

      assertThat(appendToCatalog(server)).as("opened again").isGreaterThan(received);
    }
  }

  /** Leaves a snapshot as a kill does after its download; index of its last entry. */
  private long receiveCatalog(SingleServerNode server, int ahead) throws IOException {
    CatalogSnapshot own = server.node().catalog().state().snapshot();
    CatalogSnapshot later = own.toBuilder().setIndex(own.getIndex() + ahead).build();
    Path received = Files.createDirectories(new DataFiles(directory).catalog().received());
    Files.write(received.resolve("snapshot"), later.toByteArray());
    return later.getIndex();
  }

  private static boolean isClosed(RaftServer.Division member) {
    return member.getInfo().getLifeCycleState().isClosingOrClosed();
  }

  /** Ratis would take 8 MiB of it for each group, and a server with 64 shards could not start. */
  @Test
  void logsLeaveTheJvmsDirectMemoryToRequests() throws Exception {
    BufferPoolMXBean direct =
        ManagementFactory.getPlatformMXBeans(BufferPoolMXBean.class).stream()
            .filter(pool -> pool.getName().equals("direct"))
            .findFirst()
            .orElseThrow();
    long before = direct.getMemoryUsed();
    try (SingleServerNode server = new SingleServerNode(directory, 8)) {
      var _ = server.append(0, 1).join();

      assertThat(direct.getMemoryUsed() - before).isLessThan(8 << 20);
    }
  }

  /** As Ratis does by itself after some failures. Every replica is sound. */
  @Test
  void endOfRaftIsNoDamage() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.node().hasEnded()).isFalse();

      server.node().endRaft();

      assertThat(server.node().hasEnded()).isTrue();
      assertThat(server.node().repair().begin()).as("a repair").isFalse();
      assertThat(server.logs().exists(RaftGroups.shardId(SingleServerNode.CLUSTER, 0))).isTrue();
    }
  }

  /** No other server has a replica, so none can know a better checksum. */
  @Test
  void onlyReplicaIgnoresClaimsThatItsChecksumDiffers() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      ShardLog shard = server.node().shard(0);
      long index = shard.append(LogEntry.of(EntryFormat.compare())).join().index();
      LocalReplicas replicas = server.node().replicas();
      SingleServerNode.until(
          "a checksum", () -> replicas.compare(0, index, OptionalLong.empty()).isPresent());
      long own = replicas.compare(0, index, OptionalLong.empty()).orElseThrow();

      assertThat(replicas.compare(0, index, OptionalLong.of(own + 1))).hasValue(own);

      assertThat(shard.leadership().leads()).isTrue();
      assertThat(shard.comparison().refetched()).isZero();
      assertThat(server.append(0, 1).join()).isGreaterThan(index);
    }
  }

  @Test
  void loneServerOfAnEarlierReleaseIsUpgradedAtItsStart() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1, true)) {
      CatalogState state = server.node().catalog().state();
      assertThat(state.formatLevel()).isEqualTo(FormatLevel.RELEASE_0_1);
      assertThat(state.secret().isEmpty()).isTrue();

      server.node().createCluster(1, SingleServerNode.secret(false)); // as each start does

      assertThat(state.formatLevel()).isEqualTo(FormatLevel.LATEST);
      assertThat(state.secret()).hasSize(32);
    }
  }

  /** So that nothing in a new cluster is ever logged as earlier releases did. */
  @Test
  void firstEntryOfANewClusterHasTheLatestFormatLevel() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.node().catalog().state().formatLevel()).isEqualTo(FormatLevel.LATEST);
    }
    CatalogCommand first = CatalogCommand.parseFrom(LogRecords.firstCommand(catalogLog()));
    assertThat(first.getFound().getUpgrade().getFormatLevel()).isEqualTo(FormatLevel.LATEST);
  }

  /** Names of almost 8 MiB were refused, and logged nevertheless. */
  @Test
  void longestEntryOfAnEarlierReleaseIsRead() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.node().catalog().state().secret()).hasSize(32);
    }
    int around = 43; // bytes of the entry beside the name
    CatalogCommand.Builder remove = CatalogCommand.newBuilder();
    remove.getRemoveBuilder().setServerId("x".repeat((8 << 20) - around));
    assertThat(LogRecords.append(catalogLog(), remove.build().toByteArray())).isEqualTo(8 << 20);

    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.node().catalog().state().secret()).hasSize(32);
    }
  }

  /** Pushes come so slowly that each flush ends before the next one. */
  @Test
  void logIsPurgedAfterAFlushThatNoEntryFollows() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftGroupId shard = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
      IntStream.range(0, ENTRIES)
          .mapToObj(entry -> server.append(0, 150))
          .toList()
          .getLast()
          .join();
      assertThat(firstIndex(server, shard)).isZero();

      server.node().flush();

      SingleServerNode.until("a shorter log", () -> firstIndex(server, shard) > 0);
    }
  }

  /** It stays closed until the disk has space, for example. */
  @Test
  void closedLogIsNotPurged() throws IOException {
    ListAppender<ILoggingEvent> warnings = new ListAppender<>();
    warnings.start();
    Logger logger = (Logger) LoggerFactory.getLogger(LogPurger.class);
    logger.addAppender(warnings);
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      server.append(0, 1).join();
      server.node().flush();

      server.node().member(0).getRaftLog().close();
      LockSupport.parkNanos(Duration.ofSeconds(3).toNanos()); // logs are purged every second

      assertThat(warnings.list).as("one purge may have begun").hasSizeLessThan(2);
    } finally {
      logger.detachAppender(warnings);
    }
  }

  @Test
  void logOfTheCatalogIsPurged() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      fillLogOfTheCatalog(server);

      RaftGroupId catalog = RaftGroups.catalogId(SingleServerNode.CLUSTER);
      SingleServerNode.until("a shorter log", () -> firstIndex(server, catalog) > 0);
    }
  }

  @Test
  void shardThatCantBeFlushedDoesNotKeepOthersFromIt() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 2)) {
      server.append(0, 1).join();
      long index = server.append(1, 1).join();
      Path staging = directory.resolve("shards/000/staging");
      FileUtil.delete(staging);
      Files.createFile(staging); // instead of the directory: nothing can be written there

      server.node().flush();

      assertThat(server.node().shard(0).state().flushedIndex()).isLessThan(0);
      assertThat(server.node().shard(1).state().flushedIndex()).isEqualTo(index);
    }
  }
}
