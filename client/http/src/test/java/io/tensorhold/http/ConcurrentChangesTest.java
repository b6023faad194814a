package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.AnswerGate;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.server.app.TensorholdServer;
import io.tensorhold.wire.BearerToken;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What other clients do between the steps of a request. */
@Tag("long")
class ConcurrentChangesTest {
  private static TensorholdServer server;
  private static ClientOptions options;
  private static TensorholdClient client;
  private static TensorholdClient other;

  private final Revisions revisions =
      new Revisions(new ModelHandleCache(), new HeldDescriptions(1 << 30));

  @BeforeAll
  static void start(@TempDir Path data) throws IOException {
    String api;
    String raft;
    try (ServerSocket one = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
        ServerSocket two = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      api = "127.0.0.1:" + one.getLocalPort();
      raft = "127.0.0.1:" + two.getLocalPort();
    }
    ServerConfig d = ServerConfig.DEFAULTS;
    server =
        TensorholdServer.start(
            new ServerConfig(
                data.toString(),
                api,
                "",
                false,
                "",
                1,
                1,
                new ServerConfig.Raft(
                    raft, "", 1000, 2000, "64MiB", 64, "0B", 0, "never", 1000, "beside"),
                d.tls(),
                new ServerConfig.Memory("64MiB", "8MiB"),
                new ServerConfig.Disk("1MiB"),
                d.training(),
                d.metrics(),
                d.http(),
                d.log(),
                d.upgrade()));
    options = new ClientOptions(List.of(api));
    client = TensorholdClient.connect(options);
    other = TensorholdClient.connect(options);
  }

  @AfterAll
  static void stop() {
    client.close();
    other.close();
    server.close();
  }

  private static void addOne(Session session, ModelHandle model) {
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    session.push(model.parameter("w"), Operation.ADD, Codec.F32, one).join();
  }

  /** Runs a lookup, with hooks before each of its calls, and whenever it counts bytes. */
  private static void intercepted(Runnable lookup, Runnable atCall, Runnable atCount) {
    AnswerGate gate =
        new AnswerGate() {
          @Override
          public boolean admitsCall(String method) {
            atCall.run();
            return true;
          }

          @Override
          public boolean admitsAnswer(int bytes) {
            atCount.run();
            return true;
          }
        };
    ScopedValue.where(AnswerGate.PRESENT, gate).run(lookup);
  }

  private static void inAnotherThread(Runnable work) {
    assertThat(CompletableFuture.runAsync(work, Thread::startVirtualThread))
        .succeedsWithin(10, TimeUnit.SECONDS);
  }

  @Test
  void mainHasEveryAcknowledgedPush() {
    ModelHandle model = client.create(new NewModel("pushed").tensor("w", 1));
    try (Session session = client.openSession("pushed")) {
      addOne(session, model);
      Revision before = revisions.find(client, model, "main");
      assertThat(revisions.find(client, model, "main").snapshot()).isSameAs(before.snapshot());
      addOne(session, model);
      assertThat(revisions.find(client, model, "main").commit()).isNotEqualTo(before.commit());
    }
  }

  @Test
  void versionWithTheNumberOfALostOneHasOtherDigits() {
    ModelHandle model = client.create(new NewModel("restored").tensor("w", 1));
    Version sealed = client.versions(model).seal("v1");
    Version lost = sealed.toBuilder().setSealedUnixMs(sealed.getSealedUnixMs() - 1).build();
    assertThat(revisions.find(client, model, "v1").commit())
        .isEqualTo(revisions.commit(client, sealed));
    assertThatThrownBy(() -> revisions.find(client, model, revisions.commit(client, lost)))
        .hasMessageContaining("has no version");
  }

  @Test
  void digitsOfEarlierReleasesStillNameTheirVersion() {
    ModelHandle model = client.create(new NewModel("pinned").tensor("w", 1));
    Version sealed = client.versions(model).seal("v1");
    String pinned =
        new Hash().add(client.map().getClusterId()).add(model.id()).add(sealed.getId()).hex(40);
    assertThat(revisions.find(client, model, pinned).commit()).isEqualTo(pinned);
    assertThat(revisions.find(client, model, pinned.substring(0, 7)).version()).isEqualTo(sealed);
  }

  @Test
  void manyViewsAreReadInSeveralPieces() throws IOException {
    var spec = new NewModel("views").tensor("w", 1).spec();
    for (int i = 0; i < 2000; i++) {
      spec.addAliasesBuilder().setName("v" + i).setOf("w").addDims(1);
    }
    ModelHandle model = client.create(spec.build());
    try (Session session = client.openSession("views")) {
      addOne(session, model);
    }
    Revision main = revisions.find(client, model, "main");
    ModelFile file = main.snapshot().files().get("model.safetensors");
    assertThat(file.between(0, file.piece(0, file.bytes()))).hasSize(512);
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    main.writeTo(file, out);
    MemorySegment values = MemorySegment.ofArray(out.toByteArray()).asSlice(file.ownEnd());
    assertThat(values.toArray(ValueLayout.JAVA_FLOAT_UNALIGNED)).hasSize(2001).containsOnly(1);
  }

  @Test
  void versionThatTakesTheNameOfAnotherIsNotReadInItsPlace() {
    ModelHandle model = client.create(new NewModel("resealed").tensor("w", 1));
    ModelVersions versions = client.versions(model);
    Version listed = versions.seal("best");
    versions.delete("best");
    versions.seal("best");
    assertThatThrownBy(() -> revisions.of(client, model, listed)).hasMessageContaining("deleted");
  }

  @Test
  void waitingCallerDoesNotBlockLookupsOfAVersion() {
    NewModel large = new NewModel("large");
    for (int i = 0; i < ModelHandleCache.MANY_TENSORS; i++) {
      large = large.tensor("w" + i, 1);
    }
    ModelHandle model = client.create(large);
    Version version = client.versions(model).seal("first");
    intercepted(
        () -> revisions.of(client, model, version),
        () -> inAnotherThread(() -> revisions.of(other, model, version)),
        () -> {});
  }

  @Test
  void waitingCallerDoesNotBlockLookupsOfThePresentState() {
    ModelHandle model = client.create(new NewModel("present").tensor("w", 1));
    AtomicInteger unanswered = new AtomicInteger();
    intercepted(
        () -> revisions.find(client, model, "main"),
        unanswered::incrementAndGet,
        () -> {
          if (unanswered.getAndSet(0) == 0) { // no answer is counted, but the snapshot
            inAnotherThread(() -> revisions.find(other, model, "main"));
          }
        });
  }

  @Test
  void requestWithATokenGoesOnWhenTheClusterIsClosed() {
    String token = client.access().init(true);
    try (Callers callers = new Callers(options);
        TensorholdClient operator =
            TensorholdClient.connect(options.withToken(BearerToken.of(token)))) {
      Callers.Caller stranger = callers.begin("hf_unknown");
      Callers.Caller holder = callers.begin(token);
      operator.access().enforce(true);
      try {
        Callers.requireKnown(holder);
        assertThatThrownBy(() -> Callers.requireKnown(stranger))
            .hasMessageContaining("no valid token");
      } finally {
        operator.access().enforce(false);
      }
    }
  }

  private Snapshot listing(String model, UploadedFile.Builder file) {
    var spec = new NewModel(model).tensor("w", 1).spec();
    spec.addFiles(file.setHead(ByteString.copyFromUtf8("head")).addTensors("w"));
    return revisions.find(client, client.create(spec.build()), "main").snapshot();
  }

  @Test
  void weightsInFilesThatNoUploadHasAreServedAsLoadedOnes() {
    for (String name : List.of("../x", "a/" + "b".repeat(511), "a/".repeat(50_000) + "b")) {
      Snapshot served = listing("name" + name.length(), UploadedFile.newBuilder().setName(name));
      assertThat(served.files()).containsOnlyKeys("model.safetensors");
    }
    String longest = "a/" + "b".repeat(510);
    assertThat(listing("longest", UploadedFile.newBuilder().setName(longest)).files())
        .containsOnlyKeys(longest);
  }

  /** Each answer would repeat it in its head. */
  @Test
  void hashOfAnotherLengthIsNoEtag() {
    UploadedFile.Builder file = UploadedFile.newBuilder().setName("f");
    ByteString hash = ByteString.copyFrom(new byte[32]);
    assertThat(FileHashes.oid(listing("sha256", file.clone().setSha256(hash)).uploaded("f")))
        .hasSize(64);
    assertThat(FileHashes.oid(listing("sha1", file.clone().setGitSha1(hash)).uploaded("f")))
        .isEmpty();
    assertThat(FileHashes.oid(listing("sha512", file.setSha256(hash.concat(hash))).uploaded("f")))
        .isEmpty();
  }

  @Test
  void versionDoesNotHideTheBranch() {
    ModelHandle model = client.create(new NewModel("hidden").tensor("w", 1));
    client.versions(model).seal("refs/heads/main");
    assertThat(revisions.find(client, model, "refs/heads/main").version()).isNull();
  }

  @Test
  void nameThatLeadsOutOfAClientsCacheIsNoRevision() {
    ModelHandle model = client.create(ModelSpec.newBuilder().setName("paths").build());
    for (String name :
        List.of("/a", "a/../../b", "..\\a", "C:a", "main/x", "v1/", "./main", "a//b")) {
      Version version = client.versions(model).seal(name);
      assertThatThrownBy(() -> revisions.find(client, model, name))
          .hasMessageContaining("outside their cache");
      assertThat(revisions.find(client, model, revisions.commit(client, version)).version())
          .isEqualTo(version);
    }
    Version plain = client.versions(model).seal("run/1..2 12:00");
    assertThat(revisions.find(client, model, plain.getName()).version()).isEqualTo(plain);
  }
}
