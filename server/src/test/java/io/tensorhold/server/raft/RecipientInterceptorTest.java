package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.ratis.proto.RaftProtos.AppendEntriesReplyProto;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.InstallSnapshotReplyProto;
import org.apache.ratis.proto.RaftProtos.InstallSnapshotRequestProto;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftConfigurationProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.proto.RaftProtos.RaftRpcRequestProto;
import org.apache.ratis.proto.RaftProtos.RequestVoteRequestProto;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.proto.RaftProtos.TermIndexProto;
import org.apache.ratis.proto.grpc.RaftServerProtocolServiceGrpc;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.RaftServerAsynchronousProtocol;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.storage.RaftStorage;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.thirdparty.io.grpc.ManagedChannel;
import org.apache.ratis.thirdparty.io.grpc.netty.NettyChannelBuilder;
import org.apache.ratis.thirdparty.io.grpc.stub.StreamObserver;
import org.apache.ratis.util.LifeCycle;
import org.apache.ratis.util.ProtoUtils;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** What a leader says to one server's port of Raft, over the wire. */
@Timeout(60)
@Tag("long")
class RecipientInterceptorTest {
  private static final RaftGroupId GROUP = RaftGroupId.valueOf(UUID.randomUUID());

  @TempDir Path directory;
  private final CountDownLatch opening = new CountDownLatch(1);
  private final CountDownLatch opens = new CountDownLatch(1);
  private final CompletableFuture<TermIndex> toldOfSnapshot = new CompletableFuture<>();
  private RaftNode node;
  private Server self;
  private ManagedChannel channel;

  /** A replica whose database takes as long to open as the test wants. */
  private final class SlowMachine extends BaseStateMachine {
    @Override
    public void initialize(RaftServer server, RaftGroupId group, RaftStorage storage)
        throws IOException {
      super.initialize(server, group, storage);
      opening.countDown();
      try {
        opens.await();
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
    }

    @Override
    public CompletableFuture<TermIndex> notifyInstallSnapshotFromLeader(
        RoleInfoProto role, TermIndex firstInLog) {
      toldOfSnapshot.complete(firstInLog);
      return new CompletableFuture<>();
    }
  }

  @BeforeEach
  void start() throws IOException {
    int port = FreePort.find();
    self = Server.newBuilder().setId("self").setRaftAddress("127.0.0.1:" + port).build();
    node =
        new RaftNode(
            RaftSettings.DEFAULT,
            "self",
            new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
            new DataFiles(directory),
            Long.MAX_VALUE,
            group -> new SlowMachine(),
            GROUP::equals,
            null);
    node.start();
    channel = NettyChannelBuilder.forAddress("127.0.0.1", port).usePlaintext().build();
  }

  @AfterEach
  void stop() throws IOException {
    opens.countDown();
    channel.shutdownNow();
    node.close();
  }

  private static <T> StreamObserver<T> completing(CompletableFuture<T> answer) {
    return new StreamObserver<>() {
      @Override
      public void onNext(T reply) {
        answer.complete(reply);
      }

      @Override
      public void onError(Throwable error) {
        answer.completeExceptionally(error);
      }

      @Override
      public void onCompleted() {}
    };
  }

  /** A leader whose log begins at 10 tells the server to get the state before that. */
  private InstallSnapshotReplyProto tellOfSnapshot(String addressee) {
    return tellOfSnapshot(addressee, InstallSnapshotRequestProto.newBuilder().setLeaderTerm(1));
  }

  private InstallSnapshotReplyProto tellOfSnapshot(
      String addressee, InstallSnapshotRequestProto.Builder request) {
    CompletableFuture<InstallSnapshotReplyProto> answer = new CompletableFuture<>();
    StreamObserver<InstallSnapshotRequestProto> stream =
        RaftServerProtocolServiceGrpc.newStub(channel).installSnapshot(completing(answer));
    stream.onNext(
        request
            .setServerRequest(
                RaftRpcRequestProto.newBuilder()
                    .setRequestorId(RaftPeerId.valueOf("leader").toByteString())
                    .setReplyId(RaftPeerId.valueOf(addressee).toByteString())
                    .setRaftGroupId(ProtoUtils.toRaftGroupIdProtoBuilder(GROUP)))
            .setNotification(
                InstallSnapshotRequestProto.NotificationProto.newBuilder()
                    .setFirstAvailableTermIndex(
                        TermIndexProto.newBuilder().setTerm(1).setIndex(10)))
            .build());
    return answer.orTimeout(30, TimeUnit.SECONDS).join();
  }

  /** Ratis would note that a snapshot is under way, fail, and never ask for one again. */
  @Test
  void newMemberGetsItsSnapshotThoughTheLeaderSpokeBeforeItHadStarted() throws Exception {
    CompletableFuture<Void> prepared =
        CompletableFuture.runAsync(
            () -> {
              try {
                node.groups().prepare(GROUP, self);
              } catch (IOException e) {
                throw new UncheckedIOException(e);
              }
            });
    opening.await();

    assertThatThrownBy(() -> tellOfSnapshot("self"))
        .hasMessageContaining("has not started its replica");

    opens.countDown();
    prepared.join();
    tellOfSnapshot("self");
    assertThat(toldOfSnapshot.orTimeout(30, TimeUnit.SECONDS).join())
        .isEqualTo(TermIndex.valueOf(1, 10));
  }

  private static RaftRpcRequestProto.Builder fromLeader() {
    return from("leader");
  }

  private static RaftRpcRequestProto.Builder from(String sender) {
    return RaftRpcRequestProto.newBuilder()
        .setRequestorId(RaftPeerId.valueOf(sender).toByteString())
        .setReplyId(RaftPeerId.valueOf("self").toByteString())
        .setRaftGroupId(ProtoUtils.toRaftGroupIdProtoBuilder(GROUP));
  }

  private static LogEntryProto members(long index, List<String> now, List<String> former) {
    RaftConfigurationProto.Builder members = RaftConfigurationProto.newBuilder();
    now.forEach(id -> members.addPeers(peer(id)));
    former.forEach(id -> members.addOldPeers(peer(id)));
    return LogEntryProto.newBuilder()
        .setTerm(1)
        .setIndex(index)
        .setConfigurationEntry(members)
        .build();
  }

  private static RaftPeerProto peer(String id) {
    return RaftPeer.newBuilder().setId(id).setAddress("127.0.0.1:1").build().getRaftPeerProto();
  }

  /** Whether it votes for a member whose log ends with the entry 2 of term 1. */
  private boolean votesFor(String candidate) {
    RequestVoteRequestProto request =
        RequestVoteRequestProto.newBuilder()
            .setServerRequest(from(candidate))
            .setCandidateTerm(2)
            .setCandidateLastEntry(TermIndexProto.newBuilder().setTerm(1).setIndex(2))
            .build();
    return RaftServerProtocolServiceGrpc.newBlockingStub(channel)
        .requestVote(request)
        .getServerReply()
        .getSuccess();
  }

  /** Its vote is needed: the group has two members now, and the leader is the other one. */
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void newMemberVotesThoughItsLeaderDiedBeforeItWasToldToRun(boolean restarted) throws Exception {
    opens.countDown();
    node.groups().prepare(GROUP, self);
    AppendEntriesReplyProto reply =
        node.server()
            .appendEntries(
                AppendEntriesRequestProto.newBuilder()
                    .setServerRequest(fromLeader())
                    .setLeaderTerm(1)
                    .setInitializing(true)
                    .addEntries(members(0, List.of("leader"), List.of()))
                    .addEntries(members(1, List.of("leader", "self"), List.of("leader")))
                    .build());
    assertThat(reply.getResult()).isEqualTo(AppendEntriesReplyProto.AppendResult.SUCCESS);
    if (restarted) {
      stop();
      start();
    }

    assertThat(votesFor("leader")).isTrue();
  }

  /** As servers do that get a copy of the catalog first. */
  private void listen() throws IOException {
    RaftPeer.Builder me = RaftPeer.newBuilder().setId("self").setAddress(self.getRaftAddress());
    RaftGroup group = RaftGroup.valueOf(GROUP, me.setStartupRole(RaftPeerRole.LISTENER).build());
    RaftNode.check(
        node.server()
            .groupManagement(
                GroupManagementRequest.newAdd(node.client(), node.self(), node.nextCall(), group)));
  }

  private static AppendEntriesRequestProto append(LogEntryProto first) {
    return AppendEntriesRequestProto.newBuilder()
        .setServerRequest(fromLeader())
        .setLeaderTerm(1)
        .addEntries(first)
        .build();
  }

  @Test
  void listenerGetsItsVoteWhileItsTimerWaitsForTheGroup() throws Exception {
    opens.countDown();
    listen();
    RaftServer.Division member = node.server().getDivision(GROUP);
    var promotion =
        new FutureTask<>(
            () -> {
              synchronized (member) {
                SingleServerNode.until("the timer", RecipientInterceptorTest::isTimerBlocked);
                return ((RaftServerAsynchronousProtocol) member)
                    .appendEntriesAsync(append(members(0, List.of("leader", "self"), List.of())));
              }
            });
    Thread.ofPlatform().daemon().start(promotion);

    assertThat(promotion.get(30, TimeUnit.SECONDS).join().getResult())
        .isEqualTo(AppendEntriesReplyProto.AppendResult.SUCCESS);
    assertThat(member.getInfo().isListener()).isFalse();
  }

  private static boolean isTimerBlocked() {
    return Thread.getAllStackTraces().keySet().stream()
        .filter(thread -> thread.getName().contains(GROUP + "-FollowerState"))
        .anyMatch(thread -> thread.getState() == Thread.State.BLOCKED);
  }

  @Test
  void listenerThatIsRestartedInTheMiddleOfItsPromotionTakesMessages() throws Exception {
    opens.countDown();
    listen();
    LogEntryProto.Builder joint =
        members(0, List.of("leader", "self"), List.of("leader")).toBuilder();
    joint
        .getConfigurationEntryBuilder()
        .addOldListeners(peer("self").toBuilder().setStartupRole(RaftPeerRole.LISTENER));
    var _ = node.server().appendEntries(append(joint.build()));
    stop();
    start();

    assertThat(votesFor("leader")).isTrue();
  }

  /**
   * The group has grown from one member to three, and its leader died when only one of the new ones
   * had all entries about that: the vote of the other one is needed.
   */
  @ParameterizedTest
  @CsvSource({"false,0", "false,1", "true,0", "true,1"})
  void newMemberVotesThoughItsLogDoesNotSayThatItMay(boolean listened, int entries)
      throws Exception {
    opens.countDown();
    if (listened) {
      listen();
    } else {
      node.groups().prepare(GROUP, self);
    }
    List<LogEntryProto> all =
        List.of(
            members(0, List.of("leader"), List.of()),
            members(1, List.of("leader", "self", "other"), List.of("leader")));
    node.server()
        .appendEntries(
            AppendEntriesRequestProto.newBuilder()
                .setServerRequest(fromLeader())
                .setLeaderTerm(1)
                .setInitializing(true)
                .addAllEntries(all.subList(0, 1 + entries))
                .build());

    assertThat(votesFor("other")).isTrue();
    assertThat(node.leadership(GROUP).role()).isEqualTo("follower");
  }

  @Test
  void formerMemberDoesNotVoteWithAnEmptyLog() throws Exception {
    opens.countDown();
    node.groups().prepare(GROUP, self);
    Files.createFile(new DataFiles(directory).log(GROUP.getUuid()).former());
    assertThatThrownBy(() -> votesFor("stale")).hasMessageContaining("has no copy");

    node.server()
        .appendEntries(
            AppendEntriesRequestProto.newBuilder()
                .setServerRequest(fromLeader())
                .setLeaderTerm(1)
                .setInitializing(true)
                .addEntries(members(0, List.of("leader"), List.of()))
                .build());
    assertThat(votesFor("other")).isTrue();
  }

  private static AppendEntriesRequestProto heartbeat(long term) {
    return AppendEntriesRequestProto.newBuilder()
        .setServerRequest(fromLeader())
        .setLeaderTerm(term)
        .build();
  }

  private AppendEntriesReplyProto sendHeartbeat(long term) {
    CompletableFuture<AppendEntriesReplyProto> answer = new CompletableFuture<>();
    RaftServerProtocolServiceGrpc.newStub(channel)
        .appendEntries(completing(answer))
        .onNext(heartbeat(term));
    return answer.orTimeout(30, TimeUnit.SECONDS).join();
  }

  /** After a restart the server would follow an earlier leader, and drop what it acknowledged. */
  @Test
  void leaderIsNotFollowedBeforeItsTermIsOnDisk() throws Exception {
    opens.countDown();
    node.groups().prepare(GROUP, self);
    Path votes =
        new DataFiles(directory).log(GROUP.getUuid()).members().resolveSibling("raft-meta");
    Path unwritable = Files.createDirectory(votes.resolveSibling("raft-meta.tmp"));

    assertThatThrownBy(() -> node.server().appendEntries(heartbeat(5)))
        .isInstanceOf(IOException.class);
    assertThatThrownBy(() -> sendHeartbeat(5)).hasMessageContaining("raft-meta.tmp");

    Files.delete(unwritable);
    assertThat(sendHeartbeat(5).getResult())
        .isEqualTo(AppendEntriesReplyProto.AppendResult.SUCCESS);
    assertThat(votes).content().contains("term=5");
  }

  /** The others have lost their power, and have other entries in the place of what they had. */
  @Test
  void replicaWithEntriesThatTheOthersHaveLostIsReplaced(@TempDir Path other) throws Exception {
    try (SingleServerNode replica = new SingleServerNode(other, 1)) {
      long index = replica.append(0, 1).join();
      replica.node().flush();
      long term = replica.node().shard(0).leadership().term();

      sendEntriesAfter(replica, term, index);
      assertThat(replica.node().shard(0).leadership().role()).isNotEqualTo("failed");
      sendEntriesAfter(replica, term + 1, index);

      SingleServerNode.until(
          "damage", () -> replica.node().shard(0).leadership().role().equals("failed"));
    }
  }

  /** As a leader of a later term, whose log has an entry of this term and index. */
  private static void sendEntriesAfter(SingleServerNode replica, long term, long index) {
    int port = Integer.parseInt(replica.me().getRaftAddress().split(":", 2)[1]);
    ManagedChannel line = NettyChannelBuilder.forAddress("127.0.0.1", port).usePlaintext().build();
    RaftGroupId shard = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
    CompletableFuture<AppendEntriesReplyProto> answer = new CompletableFuture<>();
    RaftServerProtocolServiceGrpc.newStub(line)
        .appendEntries(completing(answer))
        .onNext(
            AppendEntriesRequestProto.newBuilder()
                .setServerRequest(
                    fromLeader()
                        .setReplyId(RaftPeerId.valueOf(replica.me().getId()).toByteString())
                        .setRaftGroupId(ProtoUtils.toRaftGroupIdProtoBuilder(shard)))
                .setLeaderTerm(term + 5)
                .setPreviousLog(TermIndexProto.newBuilder().setTerm(term).setIndex(index))
                .build());
    var _ = answer.handle((reply, failure) -> reply).orTimeout(30, TimeUnit.SECONDS).join();
    line.shutdownNow();
  }

  /** Containers that are started again have each other's former addresses for a while. */
  @Test
  void messageForAnotherServerOfTheClusterIsNoSignOfASecondCluster(@TempDir Path other)
      throws Exception {
    try (SingleServerNode replica = new SingleServerNode(other, 1)) {
      sendToFormer(replica, RaftGroups.catalogId(SingleServerNode.CLUSTER));
      sendToFormer(replica, RaftGroups.shardId(SingleServerNode.CLUSTER, 0));
      assertThat(replica.node().misaddressed()).isNotDone();

      sendToFormer(replica, RaftGroups.catalogId("another"));
      assertThat(replica.node().misaddressed().join().recipient()).isEqualTo("former");
    }
  }

  private static void sendToFormer(SingleServerNode replica, RaftGroupId group) {
    int port = Integer.parseInt(replica.me().getRaftAddress().split(":", 2)[1]);
    ManagedChannel line = NettyChannelBuilder.forAddress("127.0.0.1", port).usePlaintext().build();
    RequestVoteRequestProto request =
        RequestVoteRequestProto.newBuilder()
            .setServerRequest(
                fromLeader()
                    .setReplyId(RaftPeerId.valueOf("former").toByteString())
                    .setRaftGroupId(ProtoUtils.toRaftGroupIdProtoBuilder(group)))
            .build();
    try {
      assertThatThrownBy(
              () -> RaftServerProtocolServiceGrpc.newBlockingStub(line).requestVote(request))
          .hasMessageContaining("this is server");
    } finally {
      line.shutdownNow();
    }
  }

  /** As port monitors do: {@link #stop} would not end if any connection were kept. */
  @Test
  void connectionsThatSayNothingDoNotKeepTheServerFromStopping() throws Exception {
    InetSocketAddress port =
        new InetSocketAddress(
            InetAddress.getLoopbackAddress(),
            Integer.parseInt(self.getRaftAddress().split(":", 2)[1]));
    try (Socket silent = new Socket()) {
      silent.connect(port);
      for (int i = 0; i < 50; i++) {
        try (Socket monitor = new Socket()) {
          monitor.connect(port);
          monitor.setSoLinger(i % 2 == 0, 0); // every other one resets its connection
        }
      }
      node.close();
      assertThat(node.server().getLifeCycleState()).isEqualTo(LifeCycle.State.CLOSED);
    }
  }

  @Test
  void messageForTheServerThatHadThisAddressBeforeIsTurnedAway() throws Exception {
    opens.countDown();
    node.groups().prepare(GROUP, self);

    assertThatThrownBy(() -> tellOfSnapshot("former"))
        .hasMessageContaining("this is server self now");
    assertThat(toldOfSnapshot).isNotDone();
  }

  @Test
  void aDeposedLeaderDoesNotChangeTheMembers() throws Exception {
    opens.countDown();
    node.groups().prepare(GROUP, self);
    var request = InstallSnapshotRequestProto.newBuilder();
    request.setLastRaftConfigurationLogEntryProto(members(8, List.of("a", "leader"), List.of()));
    tellOfSnapshot("self", request.setLeaderTerm(2));
    assertThat(node.groups().members(GROUP)).containsExactly("a", "leader");

    request.setLastRaftConfigurationLogEntryProto(members(5, List.of("b", "leader"), List.of()));
    tellOfSnapshot("self", request.setLeaderTerm(1));
    assertThat(node.groups().members(GROUP)).containsExactly("a", "leader");
  }
}
