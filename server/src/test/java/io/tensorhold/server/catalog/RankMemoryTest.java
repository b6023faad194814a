package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.DType;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** What stays of workers that have left is counted, or bounded. */
class RankMemoryTest {
  private static final int SHARDS = 8;

  private CatalogState state = new CatalogState();
  private long index;

  private CatalogReply apply(CatalogCommand.Builder command) {
    CatalogReply reply = state.apply(1, ++index, command.build());
    assertThat(reply.getRefused().getMessage()).isEmpty();
    return reply;
  }

  @BeforeEach
  void found() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command
        .getFoundBuilder()
        .setClusterId("c")
        .setShardCount(SHARDS)
        .getServerBuilder()
        .setId("s1");
    apply(command);
    command.getUpgradeBuilder().setSecret(ClusterSecret.draw()).setFormatLevel(FormatLevel.LATEST);
    apply(command);
  }

  private void restart() {
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.heldBytes()).isEqualTo(state.heldBytes());
    state = restored;
  }

  private long model(String name) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getCreateBuilder().getSpecBuilder().setName(name);
    return apply(command).getModel().getId();
  }

  private static CatalogCommand.Builder join(long model, int rank) {
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.getJoinModelBuilder().setModelId(model).setRank(rank).setProcess(7).setLabel("w");
    return join;
  }

  /** Has some ranks join and get lost; returns the session of the last. */
  private long lose(long model, int ranks) {
    long session = 0;
    for (int rank = 0; rank < ranks; rank++) {
      session = apply(join(model, rank)).getJoined().getSession();
      CatalogCommand.Builder end = CatalogCommand.newBuilder();
      end.getEndSessionBuilder().setSession(session);
      apply(end);
    }
    return session;
  }

  @Test
  void theModelThatHasBeenIdleLongestForgetsItsRanks() {
    long running = model("running");
    long lostBesideOthers = lose(running, 2);
    apply(join(running, 0));
    List<Long> models = new ArrayList<>();
    List<Long> sessions = new ArrayList<>();
    for (int i = 0; i < Limits.IDLE_RANKS / 16; i++) {
      models.add(model("m" + i));
      sessions.add(lose(models.getLast(), 16));
    }
    var _ = lose(models.getFirst(), 1);
    restart();

    var _ = lose(model("next"), 1);

    assertThat(state.goneRanks()).containsKeys(running, models.get(0), models.get(2));
    assertThat(state.goneRanks()).doesNotContainKey(models.get(1));
    assertThat(state.lostWorker(sessions.get(1))).isNull();
    assertThat(state.lostWorker(sessions.get(2))).isNotNull();
    assertThat(state.lostWorker(lostBesideOthers)).isNotNull();
  }

  @Test
  void ranksCountOnEachShardAndInEachVersionUntilTheirModelIsFreed() {
    long empty = state.heldBytes();
    long model = model("m");
    var _ = lose(model, 100);
    assertThat(state.heldBytes()).isGreaterThan(100L * (SHARDS * 640 + 400));
    restart();
    assertThat(state.check(join(model, 99).build())).isEqualTo(CatalogState.WORKER_BYTES);
    assertThat(state.check(join(model, 100).build())).isGreaterThan(SHARDS * 640);

    CatalogCommand.Builder seal = CatalogCommand.newBuilder();
    seal.getSealBuilder().setModelId(model).setName("v");
    long before = state.heldBytes();
    long announced = state.check(seal.build());
    long version = apply(seal).getVersion().getId();
    assertThat(state.heldBytes() - before).isEqualTo(announced).isGreaterThan(100L * SHARDS * 50);

    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getDeleteBuilder().setName("m");
    apply(command);
    command.getVersionFreedBuilder().setVersion(version);
    apply(command);
    command.getFreedBuilder().setModelId(model);
    apply(command);
    assertThat(state.heldBytes()).isEqualTo(empty);
  }

  @Test
  void aNameToSetAModelAsideIsCheckedEvenIfItIsNotNeeded() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getRenameModelBuilder().setModelId(model("m")).setName("n").setAside("a".repeat(9999));
    assertThatThrownBy(() -> state.check(command.build())).hasMessageContaining("512");
  }

  @Test
  void tablesCountOnEachShardAndInitializersIfTheyDiffer() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    var spec = command.getCreateBuilder().getSpecBuilder().setName("m");
    for (int i = 0; i < 100; i++) {
      spec.addParametersBuilder().setName("t" + i).setDtype(DType.F32).getTableBuilder().setDim(1);
    }
    long alike = state.check(command.build());
    assertThat(alike).isGreaterThan(100L * SHARDS * 500);
    for (int i = 0; i < 100; i++) {
      spec.getParametersBuilder(i)
          .getTableBuilder()
          .getInitializerBuilder()
          .setKind("constant")
          .putHyper("value", i);
    }
    long announced = state.check(command.build());
    long before = state.heldBytes();
    apply(command);
    assertThat(state.heldBytes() - before).isEqualTo(announced).isGreaterThan(alike + 100_000);
    restart();
  }
}
