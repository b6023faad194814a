package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.tuple;

import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogModel;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

class CatalogStateTest {
  private static CatalogCommand create(long nonce) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getCreateBuilder().setNonce(nonce).getSpecBuilder().setName("m");
    command
        .getCreateBuilder()
        .getSpecBuilder()
        .addParametersBuilder()
        .setName("w")
        .setDtype(DType.F32)
        .addDims(600);
    return command.build();
  }

  /** A client whose answer was lost asks again: it shall not be told that its own model exists. */
  @Test
  void aRepeatedRequestGetsTheModelThatItCreated() {
    CatalogState state = new CatalogState();
    CatalogReply first = state.apply(1, 1, create(7));
    assertThat(first.hasModel()).isTrue();
    assertThat(state.apply(1, 2, create(7)).getModel()).isEqualTo(first.getModel());
    assertThat(state.apply(1, 3, create(8)).getRefused().getReason()).isEqualTo("MODEL_EXISTS");
    assertThat(state.apply(1, 4, create(0)).getRefused().getReason()).isEqualTo("MODEL_EXISTS");
  }

  /** A negative size would lift its owner's limit. */
  @Test
  void modelWhoseSizeOverflowsIsRefused() {
    CatalogCommand.Builder huge = create(7).toBuilder();
    for (int i = 0; i < 4096; i++) {
      huge.getCreateBuilder()
          .getSpecBuilder()
          .addParametersBuilder()
          .setName("w" + i)
          .setDtype(DType.F32)
          .addDims(1L << 49)
          .setBlockElements(1 << 19);
    }
    assertThatThrownBy(() -> new CatalogState().check(huge.build()))
        .hasMessageContaining("bytes of the model's tensors");
  }

  @Test
  void backupsLeaveRoomForOtherVersions() {
    CatalogState state = new CatalogState();
    long index = 1;
    CatalogCommand.Builder seal = CatalogCommand.newBuilder();
    seal.getSealBuilder().setModelId(state.apply(1, index, create(7)).getModel().getId());
    for (int i = 0; i < 1024; i++) {
      seal.getSealBuilder().setName("checkpoint-%032x".formatted(i));
      CatalogCommand.Builder sealed = CatalogCommand.newBuilder();
      sealed
          .getSealedBuilder()
          .setVersion(state.apply(1, ++index, seal.build()).getVersion().getId());
      state.apply(1, ++index, sealed.build());
    }
    seal.getSealBuilder().setName("checkpoint-" + "f".repeat(32));
    assertThatThrownBy(() -> state.check(seal.build())).hasMessageContaining("backups have left");
    seal.getSealBuilder().setName("v1");
    assertThat(state.check(seal.build())).isPositive();
  }

  private static CatalogCommand delete(long nonce) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getDeleteBuilder().setName("m").setNonce(nonce);
    return command.build();
  }

  /** Nor that there is none, or lose one of that name that another has created since. */
  @Test
  void aRepeatedDeletionIsTheOneThatWasMade() {
    CatalogState state = new CatalogState();
    long id = state.apply(1, 1, create(7)).getModel().getId();
    assertThat(state.apply(1, 2, delete(5)).getId()).isEqualTo(id);
    Model another = StoredModel.decode(state.apply(1, 3, create(8)).getModel());
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.apply(1, 4, delete(5)).getId()).isEqualTo(id);
    assertThat(restored.find("m", false)).isEqualTo(another);
    assertThat(restored.apply(1, 5, delete(6)).getId()).isEqualTo(another.getId());
    assertThat(restored.apply(1, 6, delete(0)).getRefused().getReason()).isEqualTo("MODEL_UNKNOWN");
  }

  /** A loader that gives up names the model that it has created: another may have its name. */
  @Test
  void aDeletionByIdLeavesAnotherModelOfThatName() {
    CatalogState state = new CatalogState();
    long id = state.apply(1, 1, create(7)).getModel().getId();
    CatalogCommand.Builder another = delete(5).toBuilder();
    another.getDeleteBuilder().setModelId(id + 1);
    assertThatThrownBy(() -> state.check(another.build())).hasMessageContaining("and the id 2");
    state.apply(1, 2, latest());
    assertThat(state.apply(1, 3, another.build()).getRefused().getReason())
        .isEqualTo("MODEL_UNKNOWN");
    another.getDeleteBuilder().setModelId(id);
    assertThat(state.apply(1, 4, another.build()).getId()).isEqualTo(id);
  }

  private static CatalogCommand latest() {
    CatalogCommand.Builder upgrade = upgrade().toBuilder();
    upgrade.getUpgradeBuilder().setFormatLevel(FormatLevel.LATEST);
    return upgrade.build();
  }

  @Test
  void changedHyperParametersAreTheModelsAndItsShardsKnowThoseBefore() {
    CatalogState state = new CatalogState();
    CatalogCommand.Builder create = create(7).toBuilder();
    create.getCreateBuilder().getSpecBuilder().getOptimizerBuilder().setKind("sgd");
    Model created = StoredModel.decode(state.apply(1, 1, create.build()).getModel());
    CatalogCommand.Builder set = CatalogCommand.newBuilder();
    set.getSetOptimizerBuilder().setModelId(created.getId()).addHyperBuilder().putHyper("lr", 0.5);
    assertThatThrownBy(() -> state.check(set.build())).hasMessageContaining("upgrade them first");
    state.apply(1, 2, upgrade());
    assertThat(state.check(set.build())).isPositive();
    state.apply(1, 3, set.build());
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.find("m", false).getSpec().getOptimizer().getHyperMap())
        .containsEntry("lr", 0.5);
    assertThat(restored.byId(created.getId()).created().getSpec()).isEqualTo(created.getSpec());
  }

  /** As release 0.2 logs it. */
  private static CatalogCommand upgrade() {
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setSecret(ClusterSecret.draw());
    return upgrade.build();
  }

  @Test
  void modelThatTheFirstReleaseCannotReadIsRefusedUntilAllServersAreUpgraded() {
    CatalogState state = new CatalogState();
    CatalogCommand.Builder create = create(7).toBuilder();
    ModelSpec.Builder spec = create.getCreateBuilder().getSpecBuilder();
    spec.getParametersBuilder(0).setDtype(DType.I4);
    assertThatThrownBy(() -> state.check(create.build()))
        .hasMessageStartingWith("the dtype I4 of \"w\": ")
        .hasMessageContaining("upgrade them first");
    spec.getParametersBuilder(0).setDtype(DType.F32);
    assertThat(state.check(create.build())).isPositive();
    spec.getOptimizerBuilder().setKind("sgd").setClipNorm(1);
    assertThat(state.check(create.build())).isPositive();
    spec.addParametersBuilder().setName("t").setDtype(DType.F32).getTableBuilder().setDim(8);
    assertThatThrownBy(() -> state.check(create.build())).hasMessageContaining("clip_norm");
    state.apply(1, 1, upgrade());
    assertThat(state.check(create.build())).isPositive();
  }

  @Test
  void quorumIsRefusedUntilAllServersKnowRounds() {
    CatalogState state = new CatalogState();
    CatalogCommand.Builder before = upgrade().toBuilder();
    before.getUpgradeBuilder().setFormatLevel(FormatLevel.RELEASE_0_3);
    state.apply(1, 1, before.build());
    CatalogCommand.Builder create = create(7).toBuilder();
    create
        .getCreateBuilder()
        .getSpecBuilder()
        .setConsistency(Consistency.QUORUM)
        .getQuorumBuilder()
        .setSize(2);
    assertThatThrownBy(() -> state.check(create.build()))
        .hasMessageStartingWith("the consistency QUORUM: ")
        .hasMessageContaining("upgrade them first");
    CatalogCommand.Builder sparse = create(7).toBuilder();
    sparse
        .getCreateBuilder()
        .getSpecBuilder()
        .getParametersBuilder(0)
        .getOptimizerBuilder()
        .setKind("sparse_adam");
    assertThatThrownBy(() -> state.check(sparse.build()))
        .hasMessageStartingWith("the optimizer sparse_adam: ");
    state.apply(1, 2, latest());
    assertThat(state.check(create.build())).isPositive();
    assertThat(state.check(sparse.build())).isPositive();
  }

  /** A snapshot holds models as servers before the compact form wrote them. */
  @Test
  void modelsAreOnDiskAsTheProtocolHasThem() throws Exception {
    CatalogState state = new CatalogState();
    CatalogReply created = state.apply(1, 1, create(7));
    Model model = Model.parseFrom(created.getModel().toByteString());
    assertThat(model).isEqualTo(state.find("m", false));
    assertThat(model.getSpec().getParameters(0).getCodec()).isEqualTo(Codec.CODEC_F32);
    assertThat(CatalogModel.parseFrom(model.toByteString())).isEqualTo(created.getModel());
  }

  @Test
  void whatIsLookedAtChangesNothing() {
    CatalogState state = new CatalogState();
    assertThat(state.check(create(7))).isPositive();
    assertThat(state.list(ListModelsRequest.getDefaultInstance(), name -> true).getModelsCount())
        .isZero();
    state.apply(1, 1, create(7));
    CatalogSnapshot before = state.snapshot();
    assertThat(state.check(delete(5))).isZero();
    assertThatThrownBy(() -> state.check(create(8))).hasMessageContaining("exists");
    assertThat(state.snapshot()).isEqualTo(before);
  }

  /** Processor time to create a model of so many tables, and to refuse it the second time. */
  private static long nanosOfTables(int count) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    ModelSpec.Builder spec = command.getCreateBuilder().getSpecBuilder().setName("m");
    for (int i = 0; i < count; i++) {
      spec.addParametersBuilder()
          .setName("table" + i)
          .setDtype(DType.F32)
          .getTableBuilder()
          .setDim(8);
    }
    CatalogState state = new CatalogState();
    ThreadMXBean thread = ManagementFactory.getThreadMXBean();
    long before = thread.getCurrentThreadCpuTime();
    assertThat(state.apply(1, 1, command.build()).hasModel()).isTrue();
    assertThat(state.apply(1, 2, command.build()).getRefused().getReason())
        .isEqualTo("MODEL_EXISTS");
    return thread.getCurrentThreadCpuTime() - before;
  }

  /** Each pair of tables was looked at: 16 times as long for four times as many. */
  @Test
  @Tag("long")
  void timeToLookAtAModelGrowsWithItsTables() {
    long few = nanosOfTables(4000);
    assertThat(nanosOfTables(16_000)).isLessThan(9 * few);
  }

  private static CatalogCommand fork(long model, long version, String name) {
    CatalogCommand.Builder command = create(0).toBuilder();
    command.getCreateBuilder().getSpecBuilder().setName(name);
    command.getCreateBuilder().getBaseBuilder().setModelId(model).setVersion(version);
    return command.build();
  }

  private static long sealed(CatalogState state, long index, long model) {
    CatalogCommand.Builder seal = CatalogCommand.newBuilder();
    seal.getSealBuilder().setModelId(model).setName("v" + index);
    long version = state.apply(1, index, seal.build()).getVersion().getId();
    CatalogCommand.Builder sealed = CatalogCommand.newBuilder();
    sealed.getSealedBuilder().setVersion(version);
    state.apply(1, index + 1, sealed.build());
    return version;
  }

  /** Logs of the first release have such requests, which it refused as it applied them. */
  @Test
  void forkWithoutAParameterOfItsBaseIsRefused() {
    CatalogState state = new CatalogState();
    long model = state.apply(1, 1, create(7)).getModel().getId();
    long version = sealed(state, 2, model);
    CatalogCommand.Builder fork = fork(model, version, "fork").toBuilder();
    assertThat(state.check(fork.build())).isPositive();
    fork.getCreateBuilder().getSpecBuilder().getParametersBuilder(0).setName("other");
    assertThatThrownBy(() -> state.check(fork.build()))
        .hasMessageContaining("no parameter in common");
    assertThat(state.apply(1, 4, fork.build()).getRefused().getReason())
        .isEqualTo("REQUEST_INVALID");
  }

  /** Also after a restart, which knows what forks stand on from the models alone. */
  @Test
  void whatAForkStandsOnStaysUntilItHasTakenThatOver() {
    CatalogState state = new CatalogState();
    long model = state.apply(1, 1, create(7)).getModel().getId();
    long version = sealed(state, 2, model);
    long fork = state.apply(1, 4, fork(model, version, "fork")).getModel().getId();
    long second = sealed(state, 5, fork);
    long further = state.apply(1, 7, fork(fork, second, "further")).getModel().getId();
    assertThat(state.apply(1, 8, delete(0)).getRefused().getReason()).isEqualTo("VERSION_IN_USE");
    CatalogCommand.Builder flatten = delete(0).toBuilder();
    flatten.getDeleteBuilder().setFlatten(true);
    assertThat(state.apply(1, 9, flatten.build()).getId()).isEqualTo(model);

    CatalogState again = new CatalogState();
    again.restore(state.snapshot());
    assertThat(again.deleting()).isEmpty();
    assertThat(again.pendingFlattens())
        .extracting(due -> due.fork().id(), PendingFlatten::version)
        .containsExactly(tuple(fork, version), tuple(further, version));
    long index = 10;
    for (PendingFlatten due : again.pendingFlattens()) {
      CatalogCommand.Builder done = CatalogCommand.newBuilder();
      done.getTakenOverBuilder().setModelId(due.fork().id()).setVersion(due.version());
      again.apply(1, index++, done.build());
    }
    assertThat(again.pendingFlattens()).isEmpty();
    assertThat(again.deleting()).extracting(StoredModel::id).containsExactly(model);
    assertThat(again.find("further", false).getSpec().getParameters(0).getParentsList())
        .extracting(Parent::getVersion)
        .containsExactly(second);
  }

  private static CatalogState restored(CatalogSnapshot snapshot) {
    CatalogState restored = new CatalogState();
    restored.restore(snapshot);
    return restored;
  }

  @Test
  void secretAndFormatLevelArePartOfTheSnapshot() {
    CatalogState state = new CatalogState();
    assertThat(state.secret().isEmpty()).isTrue();
    CatalogCommand.Upgrade upgrade = upgrade().getUpgrade().toBuilder().setFormatLevel(3).build();
    state.apply(1, 1, CatalogCommand.newBuilder().setUpgrade(upgrade).build());
    assertThat(restored(state.snapshot()))
        .returns(upgrade.getSecret(), CatalogState::secret)
        .returns(3, CatalogState::formatLevel);
  }

  @Test
  void formatLevelOfEarlierReleasesIsThatOfTheirSecret() {
    CatalogState state = new CatalogState();
    assertThat(state.formatLevel()).isEqualTo(1);
    assertThat(restored(withoutLevel(state)).formatLevel()).isEqualTo(1);
    state.apply(1, 1, upgrade());
    assertThat(state.formatLevel()).isEqualTo(2);
    assertThat(restored(withoutLevel(state)).formatLevel()).isEqualTo(2);
  }

  private static CatalogSnapshot withoutLevel(CatalogState state) {
    return state.snapshot().toBuilder().clearFormatLevel().build();
  }

  /** A leader of release 0.2 may have logged its command before it lost the leadership. */
  @Test
  void formatLevelNeverFalls() {
    CatalogState state = new CatalogState();
    CatalogCommand.Builder founded = CatalogCommand.newBuilder();
    founded.getFoundBuilder().setClusterId("c").getUpgradeBuilder().setFormatLevel(3);
    state.apply(1, 1, founded.build());
    state.apply(1, 2, upgrade());
    assertThat(state.formatLevel()).isEqualTo(3);
  }

  @Test
  void serverWithANameOfMegabytesDoesNotJoin() {
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.getJoinBuilder().setId("x".repeat(1 << 20));
    assertThatThrownBy(() -> new CatalogState().check(join.build()))
        .hasMessageContaining("at most 512 characters");
  }

  /** It keeps its name, and so its grants, when the model is renamed. */
  @Test
  void deletedEditionDeletesNoVersionOfTheOthers() {
    CatalogState state = new CatalogState();
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setFormatLevel(FormatLevel.EDITIONS);
    apply(state, upgrade);
    long first = apply(state, create(1).toBuilder()).getModel().getId();
    long present = first;
    long main = 0;
    List<Long> editions = new ArrayList<>();
    for (int commit = 1; commit <= 3; commit++) {
      CatalogCommand.Builder next = create(1 + commit).toBuilder();
      next.getCreateBuilder().setLoading(true).setEditionOf(present);
      present = apply(state, next).getModel().getId();
      next.getSealBuilder().setModelId(present).setName("commit-" + commit);
      long version = apply(state, next).getVersion().getId();
      next.getSealedBuilder().setVersion(version);
      apply(state, next);
      next.getPublishBuilder().setModelId(present).setMain(main);
      apply(state, next);
      main = version;
      editions.add(present);
    }
    CatalogCommand.Builder drop = CatalogCommand.newBuilder();
    drop.getDropVersionBuilder().setModelId(present).setName("commit-1");
    apply(state, drop);

    drop.getDropVersionBuilder().setModelId(editions.getFirst()).setName("commit-2");
    assertThatThrownBy(() -> state.check(drop.build())).hasMessageContaining("no model");
    drop.getDropVersionBuilder().setModelId(present);
    assertThat(state.check(drop.build())).isZero();
  }

  @Test
  void pageHasItsLimitWhateverIsAskedFor() {
    CatalogState state = new CatalogState();
    for (int i = 0; i <= 1000; i++) {
      CatalogCommand.Builder command = create(0).toBuilder();
      command.getCreateBuilder().getSpecBuilder().setName("m" + i);
      apply(state, command);
    }
    ListModelsRequest all = ListModelsRequest.newBuilder().setLimit(1 << 31).build();
    assertThat(state.list(all, name -> true).getModelsCount()).isEqualTo(1000);
  }

  private static CatalogReply apply(CatalogState state, CatalogCommand.Builder command) {
    CatalogReply reply = state.apply(1, Math.max(1, state.appliedIndex() + 1), command.build());
    assertThat(reply.hasRefused()).as("%s", reply).isFalse();
    return reply;
  }

  @Test
  void refusalCountsDimensionsInsteadOfListingThem() {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
    spec.addParametersBuilder()
        .setName("t")
        .setDtype(DType.F32)
        .addAllDims(Collections.nCopies(1000, 7L))
        .getTableBuilder()
        .setDim(4);
    assertThatThrownBy(() -> ModelCheck.complete(spec.build()))
        .hasMessageEndingWith("value=1000 limit=32");
  }
}
