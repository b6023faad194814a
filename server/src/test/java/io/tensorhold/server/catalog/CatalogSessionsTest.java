package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.NewSession;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.function.IntConsumer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Numbers of sessions, and workers' sessions. */
@Tag("long")
class CatalogSessionsTest {
  private final CatalogState state = new CatalogState();
  private long index;

  private CatalogReply apply(CatalogCommand.Builder command) {
    return state.apply(1, ++index, command.build());
  }

  @BeforeEach
  void upgrade() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getUpgradeBuilder().setSecret(ClusterSecret.draw());
    apply(command);
  }

  private static CatalogCommand.Builder open() {
    return CatalogCommand.newBuilder().setOpenSession(OpenSessionRequest.getDefaultInstance());
  }

  private long open(int client) {
    return apply(open().setNewSession(state.newSession(client))).getId();
  }

  private long model(String name) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getCreateBuilder().getSpecBuilder().setName(name);
    return apply(command).getModel().getId();
  }

  private static CatalogCommand.Builder join(long model, int rank, long nonce) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getJoinModelBuilder().setModelId(model).setRank(rank).setNonce(nonce);
    return command;
  }

  private CatalogReply join(int client, long model, int rank) {
    return apply(join(model, rank, 0).setNewSession(state.newSession(client)));
  }

  @Test
  void sessionCannotBeGuessedFromAnother() {
    long first = open(1);
    long second = open(1);
    assertThat(second).isGreaterThan(first);
    assertThat(state.hasSession(first)).isTrue();
    for (long near = 0; near <= 1000; near++) {
      for (long number : new long[] {first + near, first - near, near, second + near}) {
        boolean opened = number == first || number == second;
        assertThat(state.hasSession(number)).isEqualTo(opened);
        assertThat(state.impossibleSession(number)).isEqualTo(!opened);
      }
      assertThat(state.hasSession(~near)).isFalse();
    }
  }

  @Test
  void sessionsHaveTheNumbersOfTheEarlierReleaseUntilAllServersAreUpgraded() {
    CatalogState mixed = new CatalogState();
    assertThat(mixed.newSession(1)).isEqualTo(NewSession.getDefaultInstance());
    CatalogCommand open = open().setNewSession(mixed.newSession(1)).build();
    assertThat(mixed.apply(1, 1, open).getId()).isEqualTo(1);
  }

  @Test
  void replicaThatLagsDoesNotCallAYoungSessionImpossible() {
    long first = open(1);
    CatalogState late = new CatalogState();
    assertThat(late.impossibleSession(first)).isFalse();
    late.restore(state.snapshot());
    long second = open(1);
    assertThat(late.hasSession(first)).isTrue();
    assertThat(late.hasSession(second)).isFalse();
    assertThat(late.impossibleSession(second)).isFalse();
  }

  /** As the log of a cluster has them that was made before numbers had tags. */
  @Test
  void sessionsOfOldLogsHaveTheNumbersThatTheyHad() {
    long model = model("m");
    assertThat(apply(open()).getId()).isEqualTo(1);
    assertThat(apply(join(model, 0, 9)).getJoined().getSession()).isEqualTo(2);
    assertThat(apply(join(model, 0, 9)).getJoined().getSession()).isEqualTo(2);
    assertThat(apply(join(model, 0, 0)).getJoined().getSession()).isEqualTo(3);
    assertThat(state.ended(2)).isTrue();
    assertThat(state.ended(1)).isFalse();

    long tagged = join(5, model, 0).getJoined().getSession();
    assertThat(Long.compareUnsigned(tagged, 1L << 39)).isPositive();
    assertThat(state.ended(3)).isTrue();
    assertThat(state.hasSession(3)).isTrue();
    assertThat(state.hasSession(4)).isFalse();
    assertThat(state.impossibleSession(4)).isTrue();

    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.hasSession(1)).isTrue();
    assertThat(restored.ended(2)).isTrue();
    assertThat(restored.worker(tagged)).isEqualTo(state.worker(tagged));
    assertThat(restored.snapshot()).isEqualTo(state.snapshot());
  }

  @Test
  void workersThatEndedAreKnownHoweverManyFollowed() {
    long model = model("m");
    long first = join(1, model, 0).getJoined().getSession();
    long plain = open(1);
    for (int i = 0; i < 2 * Limits.ENDED_SESSIONS; i++) {
      join(2, model, 0);
    }
    assertThat(state.ended(first)).isTrue();
    assertThat(state.ended(plain)).isFalse();
    assertThat(state.workers(model)).hasSize(1);
  }

  private void end(long session, boolean finished) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getEndSessionBuilder().setSession(session).setFinished(finished);
    apply(command);
  }

  @Test
  void ranksThatAreGoneAreKnownUntilTheyComeBackOrTheJobEnds() {
    long model = model("m");
    long first = join(1, model, 0).getJoined().getSession();
    end(join(1, model, 1).getJoined().getSession(), true);
    end(join(1, model, 2).getJoined().getSession(), false);
    assertThat(state.goneRanks())
        .isEqualTo(Map.of(model, Map.of(1, GoneRank.FINISHED, 2, GoneRank.LOST)));
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.goneRanks()).isEqualTo(state.goneRanks());

    join(1, model, 0); // takes the rank over
    long second = join(1, model, 1).getJoined().getSession();
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(2, GoneRank.LOST)));
    end(first, true); // was replaced long ago
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(2, GoneRank.LOST)));
    end(second, true);
    state.workers(model).values().forEach(last -> end(last.getSession(), true));
    assertThat(state.goneRanks())
        .isEqualTo(
            Map.of(
                model,
                Map.of(
                    0,
                    GoneRank.FINISHED_BEFORE,
                    1,
                    GoneRank.FINISHED_BEFORE,
                    2,
                    GoneRank.AWAITED)));
    restored.restore(state.snapshot());
    assertThat(restored.goneRanks()).isEqualTo(state.goneRanks());
    end(join(1, model, 2).getJoined().getSession(), true);
    assertThat(state.goneRanks())
        .isEqualTo(
            Map.of(
                model,
                Map.of(
                    0,
                    GoneRank.BETWEEN_ROUNDS,
                    1,
                    GoneRank.FINISHED_BEFORE,
                    2,
                    GoneRank.BETWEEN_ROUNDS)));
    end(join(1, model, 0).getJoined().getSession(), true);
    end(join(1, model, 2).getJoined().getSession(), true);
    assertThat(state.goneRanks()).isEmpty();
  }

  private long joinAs(String label, long model, int rank) {
    return joinAs(label, 0, model, rank);
  }

  private long joinAs(String label, long process, long model, int rank) {
    CatalogCommand.Builder command = join(model, rank, 0).setNewSession(state.newSession(1));
    command.getJoinModelBuilder().setLabel(label).setProcess(process);
    return apply(command).getJoined().getSession();
  }

  /** Rank 0 has ended two epochs and rank 1 one, and no worker is left. */
  private long modelBetweenEpochs(boolean finished) {
    long model = model("m");
    long slow = joinAs("b", model, 1);
    end(joinAs("a", model, 0), true);
    end(joinAs("a", model, 0), true);
    end(slow, finished);
    state.restore(state.snapshot());
    return model;
  }

  @Test
  void programsThatEndEpochsAtOneMomentKeepCountingThem() {
    long model = modelBetweenEpochs(true);
    long last = joinAs("a", model, 0);
    long second = joinAs("b", model, 1);
    end(last, true);
    end(second, true);
    joinAs("b", model, 1);
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(0, GoneRank.FINISHED_BEFORE)));
  }

  @Test
  void aProgramThatGetsAnotherRankKeepsItsEpochs() {
    long model = modelBetweenEpochs(true);
    long second = joinAs("b", model, 0);
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(1, GoneRank.FINISHED_BEFORE)));
    end(second, true);
    assertThat(state.goneRanks()).isEmpty();
  }

  @ParameterizedTest
  @CsvSource({"c, d, true", "a, b, false"})
  void otherProgramsAndThoseOfAKilledJobBeginAlike(String zero, String one, boolean finished) {
    long model = modelBetweenEpochs(finished);
    long second = joinAs(one, model, 1);
    end(joinAs(zero, model, 0), true);
    end(second, true);
    assertThat(state.goneRanks()).isEmpty();
  }

  /** Another process waits for all ranks as in a first job, whatever its label. */
  @ParameterizedTest
  @CsvSource({"2, true", "3, false"})
  void onlyAProcessThatEndedAnEpochWithAllOthersBeginsTheNext(long process, boolean next) {
    long model = model("m");
    long first = joinAs("a", 1, model, 0);
    long second = joinAs("b", 2, model, 1);
    end(first, true);
    end(second, true);
    state.restore(state.snapshot());
    joinAs("b", process, model, 1);
    assertThat(state.goneRanks())
        .isEqualTo(next ? Map.of(model, Map.of(0, GoneRank.BETWEEN_ROUNDS)) : Map.of());
  }

  @Test
  void takingOverTheLastLiveRankKeepsTheOthersFinished() {
    long model = model("m");
    joinAs("killed", 1, model, 1);
    end(joinAs("a", 2, model, 0), true);
    joinAs("restarted", 3, model, 1);
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(0, GoneRank.FINISHED)));
  }

  private void finish(long session, long lastStep) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getEndSessionBuilder().setSession(session).setFinished(true).setLastStep(lastStep);
    apply(command);
    state.restore(state.snapshot());
  }

  /** Ranks with equal epochs are killed or closed anywhere, and end each epoch in any order. */
  @Test
  void restartsLeaveNoRankAheadOfOthersThatEndTheSameEpoch() {
    for (int seed = 0; seed < 60; seed++) {
      Random random = new Random(seed);
      long model = model("m" + seed);
      List<Integer> ranks = new ArrayList<>(List.of(0, 1, 2));
      long[] processes = {1, 2, 3};
      long[] sessions = new long[3];
      IntConsumer join =
          rank -> sessions[rank] = joinAs("p" + processes[rank], processes[rank], model, rank);
      ranks.forEach(join::accept);
      for (long step = 10; step <= 50; step += 10) {
        for (int restarts = random.nextInt(4); restarts > 0; restarts--) {
          int rank = random.nextInt(3);
          switch (random.nextInt(3)) {
            case 0 -> finish(sessions[rank], step - 5 - restarts);
            case 1 -> end(sessions[rank], false);
            default -> {} // taken over
          }
          processes[rank] += 3;
          join.accept(rank);
        }
        Collections.shuffle(ranks, random);
        int evaluates = random.nextInt(3);
        int killed = random.nextInt(9); // after its last step, before it is closed
        for (int rank : ranks) {
          if (rank == killed) {
            processes[rank] += 3;
          } else {
            finish(sessions[rank], step);
          }
          if (rank != evaluates) {
            join.accept(rank);
          }
        }
        if (!ranks.contains(killed)) {
          assertThat(state.goneRanks().get(model))
              .as("seed %d, step %d", seed, step)
              .isEqualTo(Map.of(evaluates, GoneRank.BETWEEN_ROUNDS));
        }
        join.accept(evaluates);
      }
    }
  }

  @Test
  void aShorterEpochDoesNotKeepOtherRestartedRanksApart() {
    long model = model("m");
    joinAs("a", 1, model, 0);
    finish(joinAs("b", 2, model, 1), 3);
    finish(joinAs("c", 3, model, 2), 2);
    long first = joinAs("d", 4, model, 0);
    long second = joinAs("e", 5, model, 1);
    finish(joinAs("f", 6, model, 2), 5);
    finish(first, 6);
    joinAs("d", 4, model, 0);
    finish(second, 6);
    assertThat(state.goneRanks().get(model)).containsEntry(1, GoneRank.BETWEEN_ROUNDS);
  }

  @Test
  void epochsOfDifferentLengthsThatEndAtOneStepStayApart() {
    long model = model("m");
    long slow = joinAs("b", 2, model, 1);
    finish(joinAs("a", 1, model, 0), 2);
    finish(joinAs("a", 1, model, 0), 4);
    finish(slow, 4);
    joinAs("b", 2, model, 1);
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(0, GoneRank.FINISHED_BEFORE)));
  }

  /** Process 1 has ended two epochs when the other rank's is lost in its first. */
  @ParameterizedTest
  @CsvSource({"2, 1, true", "2, 3, false", "1, 1, false"})
  void onlyAProcessThatLivedThroughALossKeepsItsEpochs(long lost, long back, boolean ahead) {
    long model = model("m");
    long slow = joinAs("b", lost, model, 1);
    end(joinAs("a", 1, model, 0), true);
    end(joinAs("a", 1, model, 0), true);
    state.restore(state.snapshot());
    end(slow, false);
    state.restore(state.snapshot());
    long second = joinAs("b", 4, model, 1);
    end(joinAs("a", back, model, 0), true);
    end(second, true);
    joinAs("b", 4, model, 1);
    assertThat(state.goneRanks())
        .isEqualTo(
            Map.of(model, Map.of(0, ahead ? GoneRank.FINISHED_BEFORE : GoneRank.BETWEEN_ROUNDS)));
  }

  /** Rank 0 is lost last, in an epoch that the others have ended; rank 1's process lives or not. */
  @ParameterizedTest
  @CsvSource({"0, 2", "1, 2", "0, 5", "1, 5"})
  void epochsDoNotDependOnWhoComesBackFirst(int first, long process) {
    long model = model("m");
    long killed = joinAs("p1", 1, model, 0);
    finish(joinAs("p2", 2, model, 1), 2);
    finish(joinAs("p3", 3, model, 2), 2);
    end(killed, false);
    long[] processes = {4, process};
    long[] sessions = new long[2];
    for (int rank : new int[] {first, 1 - first}) {
      sessions[rank] = joinAs("p" + processes[rank], processes[rank], model, rank);
      state.restore(state.snapshot());
    }
    assertThat(state.goneRanks()).isEqualTo(Map.of(model, Map.of(2, GoneRank.FINISHED_BEFORE)));
    finish(sessions[0], 4);
    assertThat(state.goneRanks().get(model))
        .containsEntry(0, process == 2 ? GoneRank.BETWEEN_ROUNDS : GoneRank.FINISHED);
  }

  @Test
  void oneClientTakesNoMoreWorkersThanItLeavesToOthers() {
    int joined = 0;
    CatalogReply last = CatalogReply.getDefaultInstance();
    for (int model = 0; !last.hasRefused(); model++) {
      long id = model("m" + model);
      for (int rank = 0; rank < Limits.WORKERS && !last.hasRefused(); rank++) {
        last = join(1, id, rank);
        joined += last.hasJoined() ? 1 : 0;
      }
    }
    assertThat(joined).isEqualTo(Limits.WORKER_SESSIONS / 2);
    assertThat(last.getRefused().getReason()).isEqualTo("LIMIT");
    assertThat(last.getRefused().getDetailsMap())
        .isEqualTo(Map.of("limit-name", "worker-sessions", "value", "32768", "limit", "32768"));
    assertThat(join(2, model("other"), 0).hasJoined()).isTrue();
    assertThat(join(1, state.find("m0", false).getId(), 0).hasJoined()).isTrue(); // its own again
  }

  /** One that loads a version, for example: what others made of the model is as they left it. */
  @Test
  void workerHasAModelAlone() {
    CatalogCommand.Builder level = CatalogCommand.newBuilder();
    level.getUpgradeBuilder().setSecret(state.secret()).setFormatLevel(FormatLevel.RELEASE_0_3);
    apply(level);
    long model = model("m");
    long first = join(1, model, 0).getJoined().getSession();
    long second = join(1, model, 1).getJoined().getSession();
    end(first, true);
    CatalogCommand.Builder alone = join(model, 0, 7).setNewSession(state.newSession(2));
    alone.getJoinModelBuilder().setAlone(true);
    assertThat(apply(alone).getRefused().getReason()).isEqualTo("RANK_TAKEN");
    end(second, false);
    var gone = state.goneRanks();
    assertThat(gone.get(model)).containsOnlyKeys(0, 1);

    long writer = apply(alone).getJoined().getSession();
    assertThat(apply(alone).getJoined().getSession()).isEqualTo(writer);
    for (int rank : new int[] {0, 1}) { // taking over is refused, too
      assertThat(join(1, model, rank).getRefused().getReason()).isEqualTo("RANK_TAKEN");
    }
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.goneRanks()).isEqualTo(gone);
    end(writer, true);
    assertThat(state.goneRanks()).isEqualTo(gone);
    assertThat(join(1, model, 0).hasJoined()).isTrue();
  }
}
