package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.DescriptorProtos.FileDescriptorProto;
import com.google.protobuf.DescriptorProtos.MethodDescriptorProto;
import io.grpc.CallOptions;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.reflection.v1.ServerReflectionGrpc;
import io.grpc.reflection.v1.ServerReflectionRequest;
import io.grpc.reflection.v1.ServerReflectionResponse;
import io.grpc.reflection.v1.ServiceResponse;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.replication.SurveyAnswer;
import io.tensorhold.server.rpc.replication.SurveyRequest;
import io.tensorhold.wire.channel.ChannelSettings;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** What the servers of a cluster say to each other, over the port that clients use too. */
@Timeout(300)
@Tag("long")
class ServersOnlyTest {
  @TempDir private Path data;

  private static ManagedChannel channel(LocalServer server) {
    return ChannelSettings.client("127.0.0.1", Integer.parseInt(server.address().split(":", 2)[1]))
        .build();
  }

  private static ServerReflectionResponse ask(
      ManagedChannel channel, ServerReflectionRequest.Builder question) throws Exception {
    Answers<ServerReflectionResponse> answers = new Answers<>();
    StreamObserver<ServerReflectionRequest> questions =
        ServerReflectionGrpc.newStub(channel).serverReflectionInfo(answers);
    questions.onNext(question.build());
    questions.onCompleted();
    return answers.next(ServerReflectionResponse.class);
  }

  /** Full names of all methods that the server has outside its public protocol. */
  private static List<String> methodsBetweenServers(ManagedChannel channel) throws Exception {
    List<String> methods = new ArrayList<>();
    for (ServiceResponse service :
        ask(channel, ServerReflectionRequest.newBuilder().setListServices(""))
            .getListServicesResponse()
            .getServiceList()) {
      String name = service.getName();
      if (name.startsWith("tensorhold.") && !name.startsWith("tensorhold.v1.")) {
        ServerReflectionResponse answer =
            ask(channel, ServerReflectionRequest.newBuilder().setFileContainingSymbol(name));
        FileDescriptorProto.parseFrom(answer.getFileDescriptorResponse().getFileDescriptorProto(0))
            .getServiceList()
            .stream()
            .flatMap(one -> one.getMethodList().stream())
            .map(MethodDescriptorProto::getName)
            .forEach(method -> methods.add(name + "/" + method));
      }
    }
    return methods;
  }

  /** Any message does: the caller is turned away before it is read. */
  private static void call(ManagedChannel channel, String method) {
    GetClusterMapRequest empty = GetClusterMapRequest.getDefaultInstance();
    var _ =
        ClientCalls.blockingServerStreamingCall(
                channel,
                MethodDescriptor.newBuilder(
                        ProtoUtils.marshaller(empty), ProtoUtils.marshaller(empty))
                    .setFullMethodName(method)
                    .setType(MethodDescriptor.MethodType.SERVER_STREAMING)
                    .build(),
                CallOptions.DEFAULT,
                empty)
            .hasNext();
  }

  private static void refusesClients(LocalServer server) throws Exception {
    ManagedChannel channel = channel(server);
    try {
      assertThat(methodsBetweenServers(channel))
          .contains("tensorhold.server.Replication/Compare", "tensorhold.server.Sealing/Hold")
          .allSatisfy(
              method ->
                  assertThatThrownBy(() -> call(channel, method))
                      .hasMessageContaining("PERMISSION_DENIED")
                      .hasMessageContaining("is for the servers of this cluster"));
    } finally {
      channel.shutdownNow();
    }
  }

  /** The second server can hold shards only if others take its calls, and it theirs. */
  @Test
  void clientsAreRefusedAndServersThatJoinAreNot() throws Exception {
    ServerConfig.Tls plain = ServerConfig.DEFAULTS.tls();
    try (LocalServer founder = new LocalServer(data.resolve("founder"), "64MiB")) {
      refusesClients(founder);
      try (LocalServer joiner = LocalServer.joining(founder, data.resolve("joiner"), plain);
          TensorholdClient client = founder.connect()) {
        Replicas.until(
            "shards on both servers",
            () ->
                client.status(false).values().stream()
                        .filter(server -> server.getReplicasCount() == 2)
                        .count()
                    == 2);
        refusesClients(joiner);
      }
    }
  }

  @Test
  void serverWithoutACatalogTakesNoSecretButItsClusters() throws Exception {
    try (Socket closed = new Socket();
        LocalServer founder = new LocalServer(data.resolve("founder"), "64MiB");
        TensorholdClient client = founder.connect()) {
      closed.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
      String unreached = "127.0.0.1:" + closed.getLocalPort();
      try (LocalServer joiner = LocalServer.joiningAs(unreached, founder, data.resolve("joiner"))) {
        ManagedChannel channel = channel(joiner);
        try {
          SurveyAnswer answer =
              ReplicationGrpc.newBlockingStub(channel)
                  .survey(
                      SurveyRequest.newBuilder()
                          .setClusterId(client.map().getClusterId())
                          .setSecret(ClusterSecret.draw())
                          .setFormatLevel(FormatLevel.LATEST)
                          .build());
          assertThat(answer.getServer().getAddress()).isEqualTo(unreached);
          assertThat(answer.toBuilder().clearServer().build())
              .isEqualTo(SurveyAnswer.getDefaultInstance());
        } finally {
          channel.shutdownNow();
        }
      }
    }
  }
}
