package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import java.io.Closeable;
import java.io.IOException;
import java.lang.reflect.Field;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.exceptions.ServerNotReadyException;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.raftlog.RaftLogBase;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.util.OpenCloseState;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Groups whose log or state machine fails. */
@Timeout(60)
@Tag("long")
class RaftGroupsTest {
  private static final RaftGroupId GROUP = RaftGroupId.valueOf(UUID.randomUUID());

  @TempDir private Path directory;
  private final Deque<RaftNode> nodes = new ArrayDeque<>();

  private Server start(String id) throws IOException {
    return start(id, new BaseStateMachine());
  }

  private Server start(String id, StateMachine machine) throws IOException {
    int port = FreePort.find();
    RaftNode node =
        new RaftNode(
            RaftSettings.DEFAULT,
            id,
            new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
            new DataFiles(directory.resolve(id)),
            Long.MAX_VALUE,
            group -> machine,
            group -> true,
            null);
    nodes.add(node);
    node.start();
    return Server.newBuilder().setId(id).setRaftAddress("127.0.0.1:" + port).build();
  }

  @AfterEach
  void stop() throws IOException {
    for (RaftNode node : nodes) {
      node.close();
    }
  }

  /** Fails at the first entry, once Ratis waits for it to apply the rest. */
  private static final class FailsAtClose extends BaseStateMachine {
    final CompletableFuture<Thread> applying = new CompletableFuture<>();
    final CompletableFuture<Boolean> awaited = new CompletableFuture<>();
    final AtomicInteger closes = new AtomicInteger();

    @Override
    public void notifyTermIndexUpdated(long term, long index) {
      applying.complete(Thread.currentThread());
      awaited.join();
      throw new IllegalStateException("the disk is gone");
    }

    @Override
    public void close() {
      closes.incrementAndGet();
    }
  }

  private static boolean waitsForUpdater(StackTraceElement[] frames) {
    List<String> methods = Stream.of(frames).map(StackTraceElement::getMethodName).toList();
    return methods.containsAll(List.of("stopAndJoin", "join"));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void memberThatFailsWhileItIsClosedEnds(boolean wholeNode) throws Exception {
    FailsAtClose machine = new FailsAtClose();
    Server only = start("only", machine);
    RaftNode node = nodes.getFirst();
    node.groups().create(GROUP, only);
    Thread updater = machine.applying.get();
    Closeable closed = wholeNode ? node::close : () -> node.groups().stop(GROUP);
    FutureTask<Boolean> closing =
        new FutureTask<>(
            () -> {
              closed.close();
              return true;
            });
    Thread.ofPlatform().daemon().start(closing);
    SingleServerNode.until(
        "the wait for the rest",
        () ->
            Thread.getAllStackTraces().values().stream().anyMatch(RaftGroupsTest::waitsForUpdater));

    machine.awaited.complete(true);

    closing.get();
    assertThat(updater.isAlive()).isFalse();
    assertThat(machine.closes).hasValue(1);
  }

  /** Whoever restarts the group goes on after an IOException, and must not end before. */
  @Test
  void leaderWhoseLogAFailureHasClosedCanNotHandOver() throws Exception {
    Server first = start("first");
    Server second = start("second");
    RaftNode leader = nodes.getFirst();
    leader.groups().create(GROUP, first);
    SingleServerNode.until("a leader", () -> leader.leadership(GROUP).leads());
    leader.groups().prepare(GROUP, second);
    leader.groups().reconfigure(GROUP, List.of(first, second), List.of());

    SingleServerNode.until("the leader", () -> leader.leadership(GROUP).leads());

    RaftServer.Division member = leader.server().getDivision(GROUP);
    Field state = RaftLogBase.class.getDeclaredField("state");
    state.setAccessible(true);
    synchronized (member) { // or it could step down before
      ((OpenCloseState) state.get(member.getRaftLog())).close(); // all of it would take too long

      assertThatThrownBy(() -> leader.groups().transferLeadership(GROUP, "second", 1000))
          .isInstanceOf(IOException.class)
          .satisfiesAnyOf(
              thrown -> assertThat(thrown).hasCauseInstanceOf(IllegalStateException.class),
              // Ratis has met the closed log first, and is ending the group.
              thrown -> assertThat(thrown).isInstanceOf(ServerNotReadyException.class));
    }
  }
}
