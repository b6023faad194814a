package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.ratis.conf.Parameters;
import org.apache.ratis.grpc.GrpcConfigKeys;
import org.apache.ratis.proto.RaftProtos.AppendEntriesReplyProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.thirdparty.io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import org.apache.ratis.thirdparty.io.grpc.Metadata;
import org.apache.ratis.thirdparty.io.grpc.ServerCall;
import org.apache.ratis.thirdparty.io.grpc.ServerCallHandler;
import org.apache.ratis.thirdparty.io.grpc.ServerInterceptor;
import org.apache.ratis.thirdparty.io.grpc.Status;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A stream breaks after a follower has written the last entry, and no other entry follows. */
@Timeout(120)
@Tag("long")
class LostAcknowledgementTest {
  private static final RaftGroupId GROUP = RaftGroupId.valueOf(UUID.randomUUID());

  @TempDir private Path directory;

  private final AtomicBoolean lost = new AtomicBoolean();

  /** The entries: what the joiner catches up with, both sets of members, the new set. */
  @ParameterizedTest
  @ValueSource(longs = {0, 1, 2})
  void changeOfMembersEnds(long entry) throws IOException {
    InetSocketAddress first = freeAddress();
    InetSocketAddress second = freeAddress();
    try (RaftNode leader = leader(first);
        RaftServer joiner = joiner(second, entry)) {
      leader.start();
      joiner.start();
      leader.groups().create(GROUP, server("first", first));
      SingleServerNode.until("a leader", () -> leader.leadership(GROUP).leads());
      leader.groups().prepare(GROUP, server("second", second));

      leader
          .groups()
          .reconfigure(GROUP, List.of(server("first", first), server("second", second)), List.of());

      assertThat(lost).isTrue();
      SingleServerNode.until("applied", () -> !leader.groups().committedMembers(GROUP).isEmpty());
      assertThat(leader.groups().committedMembers(GROUP)).containsExactly("first", "second");
    }
  }

  private static InetSocketAddress freeAddress() throws IOException {
    return new InetSocketAddress(InetAddress.getLoopbackAddress(), FreePort.find());
  }

  private static Server server(String id, InetSocketAddress address) {
    return Server.newBuilder().setId(id).setRaftAddress("127.0.0.1:" + address.getPort()).build();
  }

  private RaftNode leader(InetSocketAddress address) {
    DataFiles files = new DataFiles(directory.resolve("first"));
    return new RaftNode(
        LocalNodes.SETTINGS,
        "first",
        address,
        files,
        Long.MAX_VALUE,
        _ -> new BaseStateMachine(),
        _ -> true,
        null);
  }

  private RaftServer joiner(InetSocketAddress address, long entry) throws IOException {
    Parameters parameters = new Parameters();
    GrpcConfigKeys.Server.setServicesCustomizer(
        parameters, (builder, _) -> builder.intercept(new Loss(entry, lost)));
    DataFiles files = new DataFiles(directory.resolve("second"));
    return RaftServer.newBuilder()
        .setServerId(RaftPeerId.valueOf("second"))
        .setProperties(LocalNodes.SETTINGS.properties(files, address, Long.MAX_VALUE))
        .setParameters(parameters)
        .setStateMachineRegistry(_ -> new BaseStateMachine())
        .build();
  }

  /** Ends the stream in place of the first acknowledgement of an entry. */
  private record Loss(long entry, AtomicBoolean lost) implements ServerInterceptor {
    @Override
    public <Q, A> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
      return next.startCall(
          new SimpleForwardingServerCall<>(call) {
            @Override
            public void sendMessage(A message) {
              if (message instanceof AppendEntriesReplyProto reply
                  && reply.getMatchIndex() == entry
                  && !lost.getAndSet(true)) {
                close(Status.UNAVAILABLE, new Metadata());
              } else {
                super.sendMessage(message);
              }
            }
          },
          headers);
    }
  }
}
