package io.tensorhold.server.lookup;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.CatalogView;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;

/** Lookups in a replica of the catalog that changes, or is behind. */
class CatalogCacheTest {
  /** A replica of the catalog whose leader answers as a test says. */
  private static final class Follower implements CatalogView {
    private final CatalogState state = new CatalogState();
    private Supplier<CompletableFuture<Void>> fence = () -> CompletableFuture.completedFuture(null);

    @Override
    public boolean hasCaughtUp() {
      return false;
    }

    void applyOpenSession() {
      CatalogCommand.Builder open = CatalogCommand.newBuilder();
      state.apply(1, 0, open.setOpenSession(OpenSessionRequest.getDefaultInstance()).build());
    }

    @Override
    public CompletableFuture<Void> fence() {
      return fence.get();
    }

    @Override
    public CompletableFuture<Void> until(BooleanSupplier condition) {
      throw new UnsupportedOperationException();
    }

    @Override
    public CatalogState state() {
      return state;
    }
  }

  private final Follower catalog = new Follower();
  private final CatalogCache cache = new CatalogCache(catalog);

  private Reason refused() {
    return refusalOf(() -> cache.requireSession(1));
  }

  private static Reason refusalOf(ThrowingCallable lookup) {
    Refusal[] refusal = {null};
    assertThatThrownBy(lookup).isInstanceOfSatisfying(Refusal.class, r -> refusal[0] = r);
    return refusal[0].reason();
  }

  @Test
  void youngSessionIsFoundAfterTheReplicaHasCaughtUp() {
    catalog.fence =
        () -> {
          catalog.applyOpenSession();
          return CompletableFuture.completedFuture(null);
        };
    assertThatCode(() -> cache.requireSession(1)).doesNotThrowAnyException();
  }

  @Test
  void sessionIsUnknownOnlyToAReplicaThatIsUpToDate() {
    assertThat(refused()).isEqualTo(Reason.SESSION_UNKNOWN);
  }

  @Test
  void replicaThatMayBeBehindAsksForAnotherTry() {
    Refusal lost = new Refusal(Reason.NOT_LEADER, "nobody leads the catalog");
    catalog.fence = () -> CompletableFuture.failedFuture(lost);
    assertThat(refused()).isEqualTo(Reason.UNAVAILABLE);
  }

  private CatalogReply apply(CatalogCommand.Builder command) {
    return catalog.state.apply(1, catalog.state.appliedIndex() + 1, command.build());
  }

  @Test
  void schedulesWithoutAnOptimizerAreNotCached() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    var spec = create.getCreateBuilder().getSpecBuilder().setName("m");
    spec.getOptimizerBuilder().getScheduleBuilder().putHyper("unchecked", 1);
    spec.addParametersBuilder()
        .setName("w")
        .setDtype(DType.F32)
        .addDims(1)
        .setOptimizer(spec.getOptimizer().toBuilder().setKind("none"));
    long id = apply(create).getModel().getId();
    assertThat(cache.model(id, false).model().toString())
        .contains("none")
        .doesNotContain("unchecked");
  }

  @Test
  void restartedServerServesReadsAndNoPushesWithoutTheCatalogsLeader() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create.getCreateBuilder().getSpecBuilder().setName("m");
    long id = apply(create).getModel().getId();
    CachedModel model = cache.modelToWrite(id, 0, false);
    catalog.fence = () -> CompletableFuture.failedFuture(new Refusal(Reason.NOT_LEADER, "nobody"));
    assertThat(refusalOf(() -> cache.modelToWrite(id, 0, false))).isEqualTo(Reason.UNAVAILABLE);
    assertThat(cache.model(id, 0, false)).isSameAs(model);
  }

  @Test
  void cachedModelFollowsTheCatalog() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create.getCreateBuilder().setLoading(true).getSpecBuilder().setName("m");
    long id = apply(create).getModel().getId();
    assertThat(cache.model(id, true).model().getState()).isEqualTo(ModelState.LOADING);
    assertThat(refusalOf(() -> cache.model(id, false))).isEqualTo(Reason.MODEL_UNKNOWN);

    CatalogCommand.Builder publish = CatalogCommand.newBuilder();
    publish.getPublishBuilder().setModelId(id);
    apply(publish);
    assertThat(cache.isCached(id)).as("it is to be decoded again").isFalse();
    assertThat(cache.model(id, false)).isSameAs(cache.model(id, true));

    CatalogCommand.Builder delete = CatalogCommand.newBuilder();
    delete.getDeleteBuilder().setName("m");
    apply(delete);
    assertThat(refusalOf(() -> cache.model(id, true))).isEqualTo(Reason.MODEL_UNKNOWN);
    assertThat(cache.isCached(id)).isFalse();
  }

  @Test
  void cachedSessionEndsWithItsWorker() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create.getCreateBuilder().getSpecBuilder().setName("m");
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.getJoinModelBuilder().setModelId(apply(create).getModel().getId());
    long session = apply(join).getJoined().getSession();
    cache.requireSession(session);
    assertThat(cache.session(session).worker())
        .isSameAs(cache.session(session).worker())
        .isNotNull();
    assertThat(cache.session(session).ended()).isFalse();

    CatalogCommand.Builder end = CatalogCommand.newBuilder();
    end.getEndSessionBuilder().setSession(session);
    apply(end);
    assertThat(cache.session(session).worker()).isNull();
    assertThat(cache.session(session).ended()).isTrue();
  }

  @Test
  void workerWhoseRankIsTakenOverNeverSeemsASessionWithoutARank() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create.getCreateBuilder().getSpecBuilder().setName("m");
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.getJoinModelBuilder().setModelId(apply(create).getModel().getId()).setRank(0);
    AtomicLong holder = new AtomicLong(apply(join).getJoined().getSession());
    CompletableFuture<Void> takingOver =
        CompletableFuture.runAsync(
            () -> {
              for (int i = 0; i < 4000; i++) {
                holder.set(apply(join).getJoined().getSession());
              }
            });
    while (!takingOver.isDone()) {
      CatalogCache.Session seen = cache.session(holder.get());
      if (seen.worker() == null) {
        assertThat(seen.ended()).isTrue();
      }
    }
    takingOver.join();
  }

  private long create(String name, int tensors) {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    var spec = create.getCreateBuilder().getSpecBuilder().setName(name);
    for (int i = 0; i < tensors; i++) {
      spec.addParametersBuilder().setName("w" + i).setDtype(DType.F32).addDims(1);
    }
    return apply(create).getModel().getId();
  }

  @Test
  void largeModelsThatDoNotFitTogetherAreNotDecodedInTurns() {
    CatalogCache small = new CatalogCache(catalog, 3000);
    long[] ids = {create("little", 1), create("a", 2000), create("b", 2000)};
    List<CachedModel> first = Arrays.stream(ids).mapToObj(id -> small.model(id, false)).toList();
    assertThat(Arrays.stream(ids).mapToObj(small::isCached)).containsExactly(true, false, true);

    for (int i = 0; i < 2 * ids.length; i++) {
      assertThat(small.model(ids[i % 3], false)).isSameAs(first.get(i % 3));
    }
  }

  @Test
  void aDroppedModelThatHasChangedIsDecodedAgain() {
    CatalogCache small = new CatalogCache(catalog, 3000);
    long id = create("a", 2000);
    var _ = small.model(id, false);
    var _ = small.model(create("b", 2000), false);
    ModelSpec before = catalog.state.find("a", false).getSpec();

    for (String name : List.of("é".repeat(200), "c")) {
      CatalogCommand.Builder rename = CatalogCommand.newBuilder();
      rename.getRenameModelBuilder().setModelId(id).setName(name);
      apply(rename);
      ModelSpec renamed = before.toBuilder().setName(name).build();
      assertThat(small.model(id, false).model().getSpec()).isEqualTo(renamed);
      assertThat(catalog.state.snapshot().getModels(0).getSpec()).isEqualTo(renamed.toByteString());
    }
  }
}
