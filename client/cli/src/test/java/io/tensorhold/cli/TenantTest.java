package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.wire.BearerToken;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What is counted, said and audited of identities that manage only their own models. */
@Tag("long")
class TenantTest {
  @TempDir private static Path data;
  private static LocalServer server;
  private static TensorholdClient operator;

  @BeforeAll
  static void start() throws Exception {
    server = new LocalServer(data, "64MiB", "1MiB", 1);
    try (TensorholdClient open = server.connect()) {
      operator = AccessTest.connect(server, BearerToken.of(open.access().init(false)));
    }
  }

  @AfterAll
  static void stop() throws Exception {
    operator.close();
    server.close();
  }

  private static String token(String name) {
    return operator
        .access()
        .createToken(name, null, List.of(AccessTest.grant(Permission.MANAGE, name + "/*")));
  }

  private static TensorholdClient tenant(String name) {
    return AccessTest.connect(server, BearerToken.of(token(name)));
  }

  @Test
  void modelsCountThatWereCreatedWhileTheClusterWasOpen() {
    try (TensorholdClient ann = tenant("ann")) {
      operator.access().limit("ann", IdentityLimits.newBuilder().setModels(1).build());
      operator.access().enforce(false);
      ann.create(AccessTest.model("ann/first"));
      operator.access().enforce(true);
      assertThatThrownBy(() -> ann.create(AccessTest.model("ann/second")))
          .hasMessageContaining("value=2 limit=1");
    }
  }

  @Test
  void tagsThatKeepAVersionAreNamedAndForksAreNot() {
    try (TensorholdClient bob = tenant("bob")) {
      ModelVersions versions = bob.versions(bob.create(AccessTest.model("bob/m")));
      versions.seal("v1");
      versions.tag("v1", "best");
      assertThatThrownBy(() -> versions.delete("v1")).hasMessageContaining("tagged \"best\"");
      versions.deleteTag("best");
      operator.versions(operator.model("bob/m")).fork("v1", "secret");
      assertThatThrownBy(() -> versions.delete("v1"))
          .hasMessageContaining("forks stand")
          .hasMessageNotContaining("secret");
    }
  }

  @Test
  void abandonedCommitIsNotAuditedAsTheDeletionOfItsModel() {
    try (TensorholdClient cy = tenant("cy")) {
      ModelHandle model = cy.create(new NewModel("cy/m").tensor("w", 1));
      cy.versions(model).nextEdition(model.model().getSpec(), null).close();
      assertThat(data.resolve("audit.log"))
          .content()
          .containsPattern("CreateModel.*cy/m.*next commit")
          .containsPattern("DeleteModel.*cy/m.*only an unfinished commit");
    }
  }

  @Test
  void commitIsAuditedWithTheAddressOfItsClient() throws Exception {
    HubClient dan = new HubClient(server.http(), token("dan"));
    dan.create("dan/m").json();
    dan.commit("dan/m", Map.of("x", new byte[1])).json();
    assertThat(data.resolve("audit.log"))
        .content()
        .containsPattern("for 127.0.0.1.*PublishModel.*dan/m");
  }
}
