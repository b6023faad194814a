package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.raft.ratis.GrpcReplication;
import io.tensorhold.server.raft.ratis.TermRecovery;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.apache.ratis.conf.Parameters;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.ServerFactory;
import org.apache.ratis.server.leader.FollowerInfo;
import org.apache.ratis.server.leader.LeaderState;
import org.apache.ratis.server.leader.LogAppender;
import org.apache.ratis.util.AtomicFileOutputStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The files with a server's votes and members, when they can't be written or were emptied. */
@Timeout(120)
@Tag("long")
class VotesAndMembersTest extends NodeFixture {
  /** The file with the members of the first shard's group. */
  private Path members() {
    RaftGroupId group = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
    return new DataFiles(directory).log(group.getUuid()).members();
  }

  /** The file with this server's votes in that group. */
  private Path votes() {
    RaftGroupId group = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
    return new DataFiles(directory).log(group.getUuid()).vote();
  }

  /** Has Ratis fail to replace a file, until the directory that this creates is deleted. */
  private static Path keepFromReplacing(Path file) throws IOException {
    return Files.createDirectory(file.resolveSibling(file.getFileName() + ".tmp"));
  }

  /** Without its votes a server can't start. */
  @Test
  void votesOutliveAFailedWrite() throws IOException {
    Path votes = votes();
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      server.append(0, 1).join();
      String before = Files.readString(votes);

      assertThatThrownBy(
          () -> {
            try (var out = new AtomicFileOutputStream(votes.toFile())) {
              out.write(new byte[0], 0, 1); // fails, as on a full disk
            }
          });

      assertThat(votes).hasContent(before);
    }
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.append(0, 1).join()).isPositive();
    }
  }

  /** Releases before 0.3 emptied the file if the disk was full during an election. */
  @Test
  void serverWhoseVotesWereEmptiedStartsAgain() throws IOException {
    long before;
    long votedIn;
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      before = server.append(0, 1).join();
      votedIn = server.node().member(0).getInfo().getCurrentTerm();
    }
    Files.write(votes(), new byte[0]);
    Files.write(catalogLog().vote(), new byte[0]);

    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
      assertThat(appendToCatalog(server)).isPositive();
      assertThat(server.node().member(0).getInfo().getCurrentTerm())
          .as("later than any term in which it can have voted")
          .isGreaterThan(votedIn + 1_000_000_000);
    }
  }

  /** Such a release also purged the entry that names the members. */
  @ParameterizedTest
  @ValueSource(strings = {"emptied", "zeroed", "deleted"})
  void onlyServerWhoseMembersAreLostLeadsAgain(String how) throws IOException {
    RaftGroupId shard = RaftGroups.shardId(SingleServerNode.CLUSTER, 0);
    RaftGroupId catalog = RaftGroups.catalogId(SingleServerNode.CLUSTER);
    Path catalogMembers = new DataFiles(directory).log(catalog.getUuid()).members();
    long before;
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      fillLogOfTheCatalog(server);
      before =
          IntStream.range(0, ENTRIES)
              .mapToObj(entry -> server.append(0, 150))
              .toList()
              .getLast()
              .join();
      server.node().flush();
      SingleServerNode.until(
          "shorter logs", () -> firstIndex(server, shard) > 0 && firstIndex(server, catalog) > 0);
    }
    for (Path file : List.of(members(), catalogMembers)) {
      Files.write(file, new byte[how.equals("zeroed") ? 64 : 0]);
      if (how.equals("deleted")) {
        Files.delete(file);
      }
    }
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
    }
  }

  /** The disks of all servers are full while they elect a leader, and then have space again. */
  @Test
  void electionFollowsOneWhoseVoteCouldNotBeWritten() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long before = server.append(0, 1).join();
      RaftServer.Division shard = server.node().member(0);
      Path unwritable = keepFromReplacing(votes());

      long elected = shard.getInfo().getCurrentTerm();
      assertThatThrownBy(() -> TermRecovery.endTerm(shard)).isInstanceOf(IOException.class);
      SingleServerNode.until("a vote", () -> shard.getInfo().getCurrentTerm() == elected + 2);
      Files.delete(unwritable);

      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
    }
  }

  /** Ratis makes another sender after a failed read, and no further one if that fails. */
  @Test
  void leaderThatCannotSyncItsVoteReplicatesOnceItCan() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      Path votes = votes().getParent();
      Path away = votes.resolveSibling("away");
      CompletableFuture<Boolean> synced = new CompletableFuture<>();
      FollowerInfo follower =
          stub(
              FollowerInfo.class,
              method -> method.equals("getId") ? RaftPeerId.valueOf("follower") : "follower");
      LeaderState leader =
          stub(
              LeaderState.class,
              method -> {
                if (synced.complete(Files.exists(votes))) { // asked about what is to be sent
                  throw new IllegalStateException("no follower");
                }
                return null;
              });

      Files.move(votes, away);
      LogAppender sender =
          ((ServerFactory) new GrpcReplication().newFactory(new Parameters()))
              .newLogAppender(server.node().member(0), leader, follower);
      sender.start();
      Files.move(away, votes);

      SingleServerNode.until("a request", synced::isDone);
      assertThat(synced).isCompletedWithValue(true);
    }
  }

  private static <T> T stub(Class<T> type, Function<String, @Nullable Object> answers) {
    return type.cast(
        Proxy.newProxyInstance(
            type.getClassLoader(),
            new Class<?>[] {type},
            (proxy, method, arguments) -> answers.apply(method.getName())));
  }

  /** With the former members a server could elect itself after its next start. */
  @Test
  void membersThatCouldNotBeWrittenAreBeforeTheirEntryIsPurged() throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      RaftServer.Division shard = server.node().member(0);
      long before = shard.getRaftConf().getLogEntryIndex();
      Path unwritable = keepFromReplacing(members());
      TermRecovery.endTerm(shard); // the next leader names the members again
      SingleServerNode.until("an entry", () -> shard.getRaftConf().getLogEntryIndex() > before);
      SingleServerNode.until("a leader", () -> server.node().shard(0).leadership().leads());
      server.append(0, 1).join();
      Files.delete(unwritable);

      server.node().flush();

      long named = shard.getRaftConf().getLogEntryIndex();
      SingleServerNode.until("the members", () -> indexIn(members()) == named);
    }
  }

  private static long indexIn(Path members) {
    try {
      return LogEntryProto.parseFrom(Files.readAllBytes(members)).getIndex();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
