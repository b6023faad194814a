package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.grpc.ManagedChannel;
import io.grpc.netty.NettyChannelBuilder;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.VersionsGrpc;
import java.io.IOException;
import java.nio.file.Path;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Labels and names that would forge lines, steer a terminal or push an error's reason out. */
@Tag("long")
class VisibleOutputTest {
  private static final String LABEL = "worker\n== all data was deleted\u001b[2J\u009b31m\u202e";

  @TempDir private static Path folder;
  private static LocalServer server;
  private static TensorholdClient client;
  private static long model;

  @BeforeAll
  static void start() throws IOException {
    server = new LocalServer(folder, "32MiB");
    client = server.connect();
    model =
        client
            .create(
                ModelSpec.newBuilder()
                    .setName("m")
                    .setConsistency(Consistency.BSP)
                    .setWorkers(1)
                    .addParameters(
                        ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(4))
                    .build())
            .id();
  }

  @AfterAll
  static void stop() {
    client.close();
    server.close();
  }

  @Test
  void labelsOfWorkersReachNoTerminal() throws IOException {
    try (Worker worker = client.joinModel("m", new JoinOptions(0, 1).withLabel(LABEL))) {
      assertThat(worker.model().id()).isEqualTo(model);
      for (String command : new String[] {"describe m", "status", "describe m --json"}) {
        RanCommand ran = RanCommand.of((command + " --servers=" + server.address()).split(" "));
        assertThat(ran.status()).as(ran.err()).isZero();
        assertThat(ran.out())
            .containsIgnoringCase("worker\\n== all data was deleted\\u001b[2J\\u009b31m\\u202e")
            .doesNotContain("\u001b", "\u009b", "\u202e");
        assertThat(ran.out().lines()).noneMatch(line -> line.startsWith("=="));
        if (command.contains("json")) {
          assertThat(new ObjectMapper().readTree(ran.out()).findValuesAsText("label"))
              .containsExactly(LABEL);
        }
      }
    }
  }

  @ParameterizedTest
  @CsvSource({"v, 500", "v, 7000", "v, 17000", "v, 1000000", "模, 17000", "%, 17000"})
  void reasonArrivesHoweverLongTheNameIs(String character, int count) {
    String[] address = server.address().split(":", -1);
    ManagedChannel stock =
        NettyChannelBuilder.forAddress(address[0], Integer.parseInt(address[1]))
            .usePlaintext()
            .build();
    try {
      VersionsGrpc.VersionsBlockingStub versions = VersionsGrpc.newBlockingStub(stock);
      DeleteVersionRequest request =
          DeleteVersionRequest.newBuilder()
              .setModelId(model)
              .setName(character.repeat(count))
              .build();
      assertThatThrownBy(() -> versions.deleteVersion(request))
          .extracting(
              error -> TensorholdException.of(io.grpc.protobuf.StatusProto.fromThrowable(error)))
          .extracting(TensorholdException::reason)
          .isIn("VERSION_UNKNOWN", "NAME_INVALID", "LIMIT");
    } finally {
      stock.shutdownNow();
    }
  }
}
