package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.channel;
import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static io.tensorhold.cli.AccessTest.model;
import static io.tensorhold.cli.AccessTest.run;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** What the clients of one identity may take. */
@Timeout(600)
@Tag("long")
class AccessLimitsTest {
  @TempDir private Path data;

  private static String limit(TensorholdException refusal) {
    return "%s: %s of %s"
        .formatted(
            refusal.details().get("limit-name"),
            refusal.details().get("value"),
            refusal.details().get("limit"));
  }

  /** All clients of an identity are limited together, and nobody else is. */
  @Test
  void identitiesHaveLimits() throws Exception {
    Path operator = data.resolve("operator");
    try (LocalServer server = new LocalServer(data.resolve("server"), "64MiB");
        TensorholdClient open = server.connect()) {
      Files.writeString(operator, open.access().init(false));
      BearerToken token;
      try (TensorholdClient admin = connect(server, BearerToken.in(operator))) {
        token =
            BearerToken.of(
                admin
                    .access()
                    .createToken("trainer", null, List.of(grant(Permission.MANAGE, "*"))));
        RanCommand set = run(server, operator, "access", "limit", "trainer", "--models=1");
        assertThat(set.out()).as(set.err()).contains("limits of trainer: models 1");
        assertThat(set.err()).doesNotContain("no grants");
        assertThat(
                run(server, operator, "access", "revoke", "trainer", "--token", token.text()).err())
            .contains("allowed=an id")
            .doesNotContain(token.text());
        assertThat(run(server, operator, "access", "limit", "tranier", "--models=1").err())
            .contains("tranier has no grants");
        assertThat(run(server, operator, "access", "limit", "trainer").err())
            .contains("which limit");
        try (TensorholdClient trainer = connect(server, token)) {
          trainer.create(model("first"));
          assertThatThrownBy(() -> trainer.create(model("second")))
              .isInstanceOfSatisfying(
                  TensorholdException.class,
                  why -> assertThat(limit(why)).isEqualTo("models: 2 of 1"));
          admin.create(model("second"));
          countsRows(admin, trainer);
          slowsDown(admin, trainer, server, token);
        }
        RanCommand list = run(server, operator, "access", "list");
        assertThat(list.out()).contains("LIMIT", "models 2");
        String whole = Files.readString(data.resolve("server/audit.log"));
        assertThat(whole).contains("add trainer, models=1");
      }
    }
  }

  /** Rows are counted as they come; those who have too many can still remove some. */
  private static void countsRows(TensorholdClient admin, TensorholdClient trainer) {
    admin.access().limit("trainer", IdentityLimits.newBuilder().setModels(2).build());
    Table table = trainer.create(RowsTest.spec("rows", Durability.LOGGED).build()).table("rows");
    long[] keys = LongStream.range(0, 2000).toArray();
    try (Session session = trainer.openSession("test")) {
      Runnable push =
          () ->
              session
                  .pushRows(table, Operation.ASSIGN, keys, new float[keys.length * table.dim()])
                  .join();
      push.run();
      admin.access().limit("trainer", IdentityLimits.newBuilder().setStoredBytes(50_000).build());
      AtomicReference<TensorholdException> refusal = new AtomicReference<>();
      Replicas.until(
          "rows to be refused",
          () -> {
            try {
              push.run();
            } catch (CompletionException e) {
              refusal.set((TensorholdException) e.getCause());
            }
            return refusal.get() != null;
          });
      assertThat(limit(refusal.get())).matches("stored-bytes: \\d{5,} of 50000");
      session.evictRows(table, keys).join();
      admin.access().limit("trainer", IdentityLimits.newBuilder().setStoredBytes(0).build());
      Replicas.until(
          "rows to be taken again",
          () -> {
            try {
              push.run();
              return true;
            } catch (CompletionException e) {
              return false;
            }
          });
    }
    trainer.delete("rows", false);
  }

  /** Clients wait by themselves for what a rate allows; many calls at once are refused. */
  private static void slowsDown(
      TensorholdClient admin, TensorholdClient trainer, LocalServer server, BearerToken token) {
    Parameter w = trainer.model("first").parameter("w");
    admin.access().limit("trainer", IdentityLimits.newBuilder().setRequestsPerSecond(20).build());
    Replicas.until("requests to take their time", () -> takesASecond(trainer, w, 45));

    ManagedChannel channel = channel(server.address());
    try {
      var stub = CatalogGrpc.newFutureStub(channel).withInterceptors(new TokenHeader(token));
      List<Future<ListModelsResponse>> calls =
          Stream.<Future<ListModelsResponse>>generate(
                  () -> stub.listModels(ListModelsRequest.getDefaultInstance()))
              .limit(200)
              .toList();
      assertThat(calls)
          .anySatisfy(
              call ->
                  assertThatThrownBy(call::get)
                      .hasMessageContaining("RESOURCE_EXHAUSTED")
                      .hasMessageContaining("requests-per-second of trainer")
                      .hasMessageContaining("limit=20"));
      assertThat(trainer.list("", false)).hasSize(2); // after as many attempts as it takes
    } finally {
      channel.shutdownNow();
    }
    admin
        .access()
        .limit(
            "trainer",
            IdentityLimits.newBuilder().setRequestsPerSecond(0).setBytesPerSecond(1000).build());
    Replicas.until("bytes to take their time", () -> takesASecond(trainer, w, 45));
    admin.access().limit("trainer", IdentityLimits.newBuilder().setBytesPerSecond(0).build());
  }

  private static boolean takesASecond(TensorholdClient client, Parameter parameter, int pulls) {
    long begun = System.nanoTime();
    for (int i = 0; i < pulls; i++) {
      assertThat(client.pullFloats(parameter)).hasSize(4);
    }
    return System.nanoTime() - begun > TimeUnit.SECONDS.toNanos(1);
  }

  /** The other rank may wait for the last of them first. */
  @Test
  void gradientsThatWaitForOtherRanksAreNotInFlight() throws Exception {
    int elements = 4 << 20;
    try (LocalServer server = LocalServer.withGradientBuffer(data, "64MiB");
        TensorholdClient open = server.connect();
        TensorholdClient client = connect(server, BearerToken.of(open.access().init(false)))) {
      client.access().limit("operator", IdentityLimits.newBuilder().setBytesInFlight(1).build());
      NewModel two = new NewModel("two").tensor("w", elements).optimizer("sgd", Map.of()).bsp(2);
      var gradient =
          Map.of(client.create(two).parameter("w"), MemorySegment.ofArray(new float[elements]));
      try (Worker first = client.joinModel("two", 0, 2);
          Worker second = client.joinModel("two", 1, 2)) {
        var step = first.step(1, gradient);
        Replicas.until(
            "the whole step of one rank to be read",
            () ->
                client.status(false).values().iterator().next().getPushedBytes() >= 4L * elements);
        second.step(1, gradient).join();
        step.join();
      }
    }
  }

  /** Who does not read answers gets no more of them, through no other connection either. */
  @Test
  void unreadAnswersAreInFlight() throws Exception {
    try (LocalServer server = new LocalServer(data.resolve("server"), "64MiB");
        TensorholdClient open = server.connect()) {
      BearerToken token = BearerToken.of(open.access().init(false));
      ManagedChannel one = channel(server.address());
      ManagedChannel other = channel(server.address());
      try (TensorholdClient admin = connect(server, token)) {
        ModelSpec.Builder spec = ModelSpec.newBuilder().setName("large");
        spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(8 << 20);
        Parameter w = admin.create(spec.build()).parameter("w");
        PullRequest.Builder pull = PullRequest.newBuilder().setModelId(admin.model("large").id());
        pull.addBlocksBuilder().setParameterId(w.id()).setCount(w.blocks());
        IdentityLimits small = IdentityLimits.newBuilder().setBytesInFlight(1 << 20).build();
        admin.access().limit("operator", small);
        AtomicReference<CompletableFuture<Status>> unread =
            new AtomicReference<>(CompletableFuture.completedFuture(Status.OK));
        Replicas.until(
            "the answer to fill the limit",
            () -> {
              if (unread.get().isDone()) { // the shards may have had no leaders yet
                unread.set(pull(one, token, pull.build(), 0));
              }
              Status next = pull(other, token, pull.build(), 1000).join();
              return next.getCode() == Code.RESOURCE_EXHAUSTED
                  && String.valueOf(next.getDescription()).contains("limit=1048576");
            });
        assertThat(unread.get()).isNotDone();
        one.shutdownNow();
        assertThat(admin.pullFloats(w)).hasSize(8 << 20);
      } finally {
        one.shutdownNow();
        other.shutdownNow();
      }
    }
  }

  private static CompletableFuture<Status> pull(
      ManagedChannel channel, BearerToken token, PullRequest request, int answers) {
    CompletableFuture<Status> end = new CompletableFuture<>();
    ClientCall<PullRequest, Frame<PullHeader>> call =
        new TokenHeader(token).interceptCall(DataMethods.PULL, CallOptions.DEFAULT, channel);
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onMessage(Frame<PullHeader> answer) {
            answer.close();
          }

          @Override
          public void onClose(Status status, Metadata trailers) {
            end.complete(status);
          }
        },
        new Metadata());
    if (answers > 0) {
      call.request(answers);
    }
    call.sendMessage(request);
    call.halfClose();
    return end;
  }
}
