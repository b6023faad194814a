package io.tensorhold.server.rpc;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.Status;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.KeepLoadingRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.rpc.call.Connections;
import io.tensorhold.server.rpc.call.Connections.Connection;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Clients that load models of one name at the same time. */
class ModelLoadersTest {
  private static final class NoCall extends ServerCall<Object, Object> {
    @Override
    public void request(int messages) {}

    @Override
    public void sendHeaders(Metadata headers) {}

    @Override
    public void sendMessage(Object message) {}

    @Override
    public void close(Status status, Metadata trailers) {}

    @Override
    public boolean isCancelled() {
      return false;
    }

    @Override
    public MethodDescriptor<Object, Object> getMethodDescriptor() {
      throw new UnsupportedOperationException();
    }
  }

  private final LocalCatalog catalog = new LocalCatalog();
  private long seconds = 100;
  private ModelLoaders loaders = leader();

  private ModelLoaders leader() {
    return new ModelLoaders(catalog, () -> seconds * 1_000_000_000);
  }

  private final Connection client = Connections.of(new NoCall());
  private final Connection other = Connections.of(new NoCall());

  private CompletableFuture<Model> create(
      Connection from, long nonce, CompletableFuture<Model> creation) {
    CreateModelRequest request =
        CreateModelRequest.newBuilder()
            .setLoading(true)
            .setNonce(nonce)
            .setSpec(ModelSpec.newBuilder().setName("m"))
            .build();
    return loaders.create(request, from, accepted -> creation);
  }

  /** The id of the model that a client of the present release creates. */
  private long load(long loader) {
    return create(
        CreateModelRequest.newBuilder().setLoading(true).setNonce(loader).setLoader(loader));
  }

  private long create(CreateModelRequest.Builder request) {
    request
        .getSpecBuilder()
        .setName("m")
        .addParametersBuilder()
        .setName("w")
        .setDtypeValue(DType.F32.id())
        .addDims(8);
    return loaders
        .create(
            request.build(),
            client,
            accepted ->
                catalog
                    .append(CatalogCommand.newBuilder().setCreate(accepted).build())
                    .thenApply(reply -> StoredModel.decode(reply.getModel())))
        .join()
        .getId();
  }

  private boolean renew(long loader, long model) {
    return loaders.renew(
        KeepLoadingRequest.newBuilder().setLoader(loader).setModelId(model).build(), client);
  }

  private void refuses(Reason reason, long loader) {
    assertThatThrownBy(() -> load(loader))
        .isInstanceOfSatisfying(
            Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(reason));
  }

  @Test
  void modelIsItsLoadersAsLongAsThatRenewsItsLease() {
    long model = load(1);
    for (int i = 0; i < 10; i++) {
      seconds += 14;
      refuses(Reason.MODEL_EXISTS, 2);
      assertThat(renew(1, model)).isTrue();
    }
    assertThat(loaders.isLoading("m")).isTrue();
    seconds += 16;
    assertThat(loaders.isLoading("m")).isFalse();
    assertThat(load(2)).as("a model of its own").isNotEqualTo(model);
    assertThat(renew(1, model)).as("of what was replaced").isFalse();
  }

  /** A killed load kept its name from `fork` and `create-table` until somebody deleted it. */
  @Test
  void whatALoaderHasLeftIsReplacedByAnyNewModel() {
    CatalogCommand.Upgrade.Builder latest =
        CatalogCommand.Upgrade.newBuilder().setFormatLevel(FormatLevel.LATEST);
    var _ = catalog.append(CatalogCommand.newBuilder().setUpgrade(latest).build());
    long left = load(1);
    assertThatThrownBy(() -> create(CreateModelRequest.newBuilder().setResume(true)))
        .hasMessageContaining("is being loaded");
    assertThat(catalog.state().named("m").id()).as("while it is loaded").isEqualTo(left);
    seconds += 16;
    assertThat(create(CreateModelRequest.newBuilder())).isNotEqualTo(left);
    assertThat(catalog.state().named("m").state()).isEqualTo(ModelState.READY);
  }

  @Test
  void newLeaderWaitsForLoadersThatItDoesNotKnow() {
    long model = load(1);
    catalog.millisLed = 0;
    loaders = leader();
    refuses(Reason.UNAVAILABLE, 2);
    assertThatThrownBy(() -> create(CreateModelRequest.newBuilder()))
        .as("a model that is not loaded")
        .isInstanceOfSatisfying(
            Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(Reason.UNAVAILABLE));
    assertThat(load(1)).as("the model, for the same request").isEqualTo(model);

    loaders = leader();
    assertThat(renew(1, model)).isTrue();
    refuses(Reason.MODEL_EXISTS, 2);

    loaders = leader();
    catalog.millisLed = 15_000;
    assertThat(load(2)).isNotEqualTo(model);
  }

  @Test
  void leaderForgetsWhatItKnewWhenItLedBefore() {
    long model = load(1);
    seconds += 20;
    catalog.millisLed = 1_000;
    refuses(Reason.UNAVAILABLE, 2);
    assertThat(renew(1, model)).isTrue();
  }

  @Test
  void requestsOfOneClientThatOverlapLeaveTheNameToOthers() {
    CompletableFuture<Model> first = new CompletableFuture<>();
    CompletableFuture<Model> second = new CompletableFuture<>();
    var _ = create(client, 1, first);
    var _ = create(client, 2, second);
    assertThatThrownBy(() -> create(other, 3, new CompletableFuture<>()))
        .isInstanceOf(Refusal.class);

    first.complete(Model.newBuilder().setId(7).build());
    second.completeExceptionally(new IllegalStateException("exists"));

    Model created = Model.newBuilder().setId(8).build();
    assertThat(create(other, 3, CompletableFuture.completedFuture(created))).isCompleted();
  }

  @Test
  void failedRequestsAreForgotten() {
    CompletableFuture<Model> first = new CompletableFuture<>();
    CompletableFuture<Model> second = new CompletableFuture<>();
    var _ = create(client, 1, first);
    var _ = create(client, 2, second);

    first.completeExceptionally(new IllegalStateException("no leader"));
    assertThatThrownBy(() -> create(other, 3, new CompletableFuture<>()))
        .as("while the second goes on")
        .isInstanceOf(Refusal.class);
    second.completeExceptionally(new IllegalStateException("no leader"));

    assertThat(create(other, 3, new CompletableFuture<>())).isNotDone();
  }
}
