package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.ListVersionsRequest;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Where the rights of an identity end, and what its requests may cost the others. */
@Timeout(300)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class TenantsTest {
  private LocalServer server;
  private TensorholdClient operator;

  @BeforeAll
  void start(@TempDir Path data) throws Exception {
    server = new LocalServer(data, "64MiB", "1MiB", 1);
    try (TensorholdClient open = server.connect()) {
      operator = connect(server, BearerToken.of(open.access().init(false)));
    }
  }

  @AfterAll
  void stop() throws Exception {
    operator.close();
    server.close();
  }

  /** The token of a new identity with a grant for the models below its name. */
  private String token(String name, Permission permission) {
    return operator.access().createToken(name, null, List.of(grant(permission, name + "/*")));
  }

  /** A new identity that has created the repository NAME/model. */
  private HubClient owner(String name) throws Exception {
    HubClient hub = new HubClient(server.http(), token(name, Permission.MANAGE));
    hub.create(name + "/model").json();
    return hub;
  }

  @Test
  void onlyOperatorsCompareReplicas() {
    try (TensorholdClient reader = connect(server, BearerToken.of(token("eve", Permission.READ)))) {
      assertThat(reader.status(false)).hasSize(1);
      assertThatThrownBy(() -> reader.status(true)).hasMessageContaining("no grant to operate");
    }
    assertThat(operator.status(true)).hasSize(1);
  }

  @Test
  void backupsSealNoCommitsOrLoadsAndFlattenNoForks() {
    SealVersionRequest seal =
        SealVersionRequest.newBuilder()
            .setModelId(operator.create(AccessTest.model("nightly/bert")).id())
            .setName(BackupVersion.name())
            .setCommit(Commit.newBuilder().setTitle("Upload"))
            .build();
    TokenHeader backup = new TokenHeader(BearerToken.of(token("nightly", Permission.BACKUP)));
    ManagedChannel channel =
        Grpc.newChannelBuilder(server.address(), InsecureChannelCredentials.create()).build();
    try {
      var versions = VersionsGrpc.newBlockingStub(channel).withInterceptors(backup);
      assertThatThrownBy(() -> versions.sealVersion(seal)).hasMessageContaining("no grant to");
      DeleteVersionRequest deletion =
          DeleteVersionRequest.newBuilder()
              .setModelId(seal.getModelId())
              .setName(seal.getName())
              .setFlatten(true)
              .build();
      assertThatThrownBy(() -> versions.deleteVersion(deletion))
          .hasMessageContaining("no grant to");
      CreateModelRequest load =
          CreateModelRequest.newBuilder()
              .setSpec(AccessTest.model("nightly/loading"))
              .setLoading(true)
              .build();
      TokenHeader loader =
          new TokenHeader(
              BearerToken.of(
                  operator
                      .access()
                      .createToken(
                          "loader", null, List.of(grant(Permission.MANAGE, "nightly/*")))));
      long loading =
          CatalogGrpc.newBlockingStub(channel).withInterceptors(loader).createModel(load).getId();
      SealVersionRequest early = seal.toBuilder().clearCommit().setModelId(loading).build();
      assertThatThrownBy(() -> versions.sealVersion(early)).hasMessageContaining("no grant to");
    } finally {
      channel.shutdownNow();
    }
  }

  /** Anybody can repeat what the map says of a member. */
  @Test
  void aMemberThatJoinsAgainWritesNothingToTheLog() {
    JoinRequest again = JoinRequest.newBuilder().setServer(operator.map().getServers(0)).build();
    long before = operator.create(AccessTest.model("before")).model().getCatalogIndex();
    ManagedChannel channel =
        Grpc.newChannelBuilder(server.address(), InsecureChannelCredentials.create()).build();
    try {
      for (int i = 0; i < 20; i++) {
        assertThat(ClusterGrpc.newBlockingStub(channel).join(again).getMap().getServersList())
            .containsExactly(again.getServer());
      }
    } finally {
      channel.shutdownNow();
    }
    assertThat(operator.create(AccessTest.model("after")).model().getCatalogIndex())
        .isLessThan(before + 20);
  }

  @Test
  void noBodyIsReadForARevokedToken() throws Exception {
    HubClient gus = owner("gus");
    operator.access().revoke("gus", new byte[0]);
    assertThat(gus.post("/api/repos/create", Map.of()).said()).startsWith("401");
  }

  @Test
  void linksEndWithTheTokenThatObtainedThem() throws Exception {
    HubClient ann = owner("ann");
    byte[] content = random(2000, 1);
    String link = ann.link("ann/model", content);
    operator.access().revoke("ann", new byte[0]);
    assertThat(ann.put(link, content).said()).startsWith("403");
  }

  @Test
  void downloadsCountAsBytesOfTheirIdentity() throws Exception {
    HubClient bob = owner("bob");
    byte[] data = random(250 << 10, 1);
    bob.commit("bob/model", Map.of("data", data)).json();
    bob.get("/bob/model/resolve/main/data").bytes();
    // Another identity: one that has made requests gets its new limit a moment later.
    String token =
        operator.access().createToken("paced", null, List.of(grant(Permission.READ, "bob/*")));
    operator
        .access()
        .limit("paced", IdentityLimits.newBuilder().setBytesPerSecond(2 << 10).build());
    HubClient paced = new HubClient(server.http(), token);
    assertThat(paced.get("/bob/model/resolve/main/data").bytes()).isEqualTo(data);
    // What exceeds a rate is paid for afterwards, this in two minutes.
    ManagedChannel channel =
        Grpc.newChannelBuilder(server.address(), InsecureChannelCredentials.create()).build();
    try {
      var versions =
          VersionsGrpc.newBlockingStub(channel)
              .withInterceptors(new TokenHeader(BearerToken.of(token)));
      var request = ListVersionsRequest.newBuilder().setModelId(operator.model("bob/model").id());
      assertThatThrownBy(() -> versions.listVersions(request.build()))
          .hasMessageContaining("bytes-per-second");
    } finally {
      var _ = channel.shutdownNow();
    }
  }

  @Test
  void aGitignoreThatTakesTooLongIsRefused() throws Exception {
    List<Object> files = Collections.nCopies(256, Map.of("path", "a/".repeat(10) + "a"));
    Map<String, Object> body = Map.of("files", files, "gitIgnore", "b".repeat(60_000));
    assertThat(owner("cem").post("/api/models/cem/model/preupload/main", body).said())
        .startsWith("400 .gitignore");
  }

  @Test
  @Tag("long")
  void deepFoldersAreListedPageByPage() throws Exception {
    HubClient dan = owner("dan");
    Map<String, byte[]> files = new TreeMap<>();
    for (String path : List.of("a/b/c", "a/b/d", "a.b/c", "a/b.c", "b", "z/".repeat(200) + "z")) {
      files.put(path, text("x"));
    }
    dan.commit("dan/model", files).json();
    List<String> listed = new ArrayList<>();
    String next = "/api/models/dan/model/tree/main?recursive=true&limit=3";
    while (!next.isEmpty()) {
      HubClient.Answer page = dan.get(next);
      listed.addAll(page.json().findValuesAsText("path"));
      next = page.response().headers().firstValue("Link").orElse("").replaceAll("^<|>.*", "");
    }
    assertThat(listed)
        .startsWith("a", "a.b", "a.b/c", "a/b", "a/b.c", "a/b/c", "a/b/d", "b", "z", "z/z")
        .isSorted()
        .doesNotHaveDuplicates()
        .hasSize(209);
    String form = "application/x-www-form-urlencoded";
    byte[] asked = text("paths=a/b&paths=a/&paths=a.&paths=b&paths=");
    HubClient.Answer found = dan.send("POST", "/api/models/dan/model/paths-info/main", form, asked);
    assertThat(found.json().findValuesAsText("path")).containsExactly("a/b", "b");
  }

  @Test
  void aMissingFileIsAnsweredWithoutAllOtherNames() throws Exception {
    HubClient fay = owner("fay");
    Map<String, byte[]> files = new TreeMap<>();
    for (int i = 0; i < 30; i++) {
      files.put("file" + i, text("x"));
    }
    fay.commit("fay/model", files).json();
    assertThat(fay.get("/fay/model/resolve/main/none").said()).endsWith("and 10 more");
  }
}
