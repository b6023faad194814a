package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static io.tensorhold.cli.AccessTest.model;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.SoftAssertions.assertSoftly;

import com.fasterxml.jackson.databind.JsonNode;
import io.grpc.ManagedChannel;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What the audit log says of changes. */
@Tag("long")
class AuditTest {
  @Test
  void changesNameTheirCallerAndWhatTheyChanged(@TempDir Path data) throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient admin = connect(server, BearerToken.of(open.access().init(false)))) {
      ModelHandle model = admin.create(model("bert"));
      admin.versions(model).seal("v1");
      admin.versions(model).tag("v1", "prod");
      admin.versions(model).deleteTag("prod");
      admin.versions(model).delete("v1");
      admin.rename(model, "gpt");
      for (int step = 1; step <= 60; step++) {
        admin.setOptimizer("gpt", Map.of("", Map.of("lr", 1.0 / step)));
      }
      String token =
          admin.access().createToken("eve", null, List.of(grant(Permission.OPERATE, "")));
      byte[] spare = BearerToken.sha256(admin.access().createToken("eve", null, List.of()));
      admin.access().revoke("eve", spare);
      String id = HexFormat.of().formatHex(spare, 0, 4);
      try (TensorholdClient eve = connect(server, BearerToken.of(token))) {
        eve.access().revoke("eve", new byte[0]);
      }
      List<String> lines = new ArrayList<>();
      for (String line : Files.readAllLines(data.resolve("audit.log"))) {
        JsonNode event = HubClient.JSON.readTree(line);
        lines.add(
            Stream.of("who", "method", "on", "detail", "result")
                .map(field -> event.path(field).asText())
                .collect(Collectors.joining("|")));
      }
      String changed = "operator|Catalog/SetOptimizer|gpt||OK";
      assertSoftly(
          all ->
              all.assertThat(lines)
                  .contains("operator|Versions/SealVersion|bert|version \"v1\"|OK")
                  .contains("operator|Versions/TagVersion|bert|tag \"prod\" on \"v1\"|OK")
                  .contains("operator|Versions/TagVersion|bert|tag \"prod\" removed|OK")
                  .contains("operator|Versions/DeleteVersion|bert|version \"v1\"|OK")
                  .contains("operator|Catalog/RenameModel|bert|to \"gpt\"|OK")
                  .contains(changed)
                  .contains("operator|Access/ChangeAccess|add eve, a token|token " + id + "|OK")
                  .contains("operator|Access/ChangeAccess|revoke token " + id + " of eve||OK")
                  .contains("eve|Access/ChangeAccess|revoke eve||OK"));
      assertThat(lines).filteredOn(changed::equals).hasSize(50);
    }
    assertThat(data.resolve("audit.log")).content().contains("10 more changes of hyper-parameters");
  }

  @Test
  void aDeletionThatTheLogDoesNotAnswerIsNoRefusal() throws Exception {
    try (LocalCluster servers = Replicas.processes()) {
      // The leader must still lead when the others have stopped and the deletion comes.
      String[] flags = {"--shards=1", "--raft.election-timeout-max=5000"};
      Replicas.start(servers, flags, flags);
      BearerToken admin;
      String leader;
      try (TensorholdClient client = Replicas.connect(servers)) {
        Replicas.untilPlaced(servers, client);
        var _ = client.create(model("bert"));
        ClusterMap map = client.map();
        leader =
            map.getServersList().stream()
                .filter(server -> server.getId().equals(map.getCatalogLeader()))
                .findAny()
                .orElseThrow()
                .getAddress();
        admin = BearerToken.of(client.access().init(false));
      }
      ManagedChannel channel = AccessTest.channel(leader);
      try {
        var catalog = CatalogGrpc.newBlockingStub(channel).withInterceptors(new TokenHeader(admin));
        var _ = catalog.listModels(ListModelsRequest.getDefaultInstance());
        Path log = null;
        for (int i = 0; i < 3; i++) {
          if (servers.address(i).equals(leader)) {
            log = servers.directory().resolve("server-" + i).resolve("audit.log");
          } else {
            servers.pause(i);
          }
        }
        assertThatThrownBy(
            () -> catalog.deleteModel(DeleteModelRequest.newBuilder().setName("bert").build()));
        assertThat(log).content().containsPattern("Catalog/DeleteModel.*bert.*may have been made");
      } finally {
        channel.shutdownNow();
      }
    }
  }
}
