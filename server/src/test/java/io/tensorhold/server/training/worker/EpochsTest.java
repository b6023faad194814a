package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.server.catalog.RankRounds;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Which ranks are waited for between two epochs, and when a job begins anew. */
class EpochsTest extends ThreeRanks {
  private long joinOwnProcess(int rank) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    long process = 1 + model * RANKS + rank;
    command.getJoinModelBuilder().setModelId(model).setRank(rank).setLeaseMs(3_600_000);
    command.getJoinModelBuilder().setProcess(process).setLabel("process " + process);
    command.setNewSession(catalog.state().newSession(1));
    return apply(command).getJoined().getSession();
  }

  /** Rank 1 ends its second epoch after the step after which rank 0 ends its first. */
  @ParameterizedTest
  @CsvSource({"10, 1", "11, 2"})
  void withdrawingAStepIsNoRestartOnceAllServersKnowThat(int formatLevel, int epochsOfRank1) {
    raiseFormatLevel(formatLevel);
    long[] sessions = {joinOwnProcess(0), joinOwnProcess(1)};
    for (int rank = 0; rank < 2; rank++) {
      long process = 1 + model * RANKS + rank;
      JoinModelRequest.Builder again =
          JoinModelRequest.newBuilder().setModelId(model).setRank(rank).setReplaces(sessions[rank]);
      again.setProcess(process).setLabel("process " + process);
      sessions[rank] = workers.join(again.build(), 1, "").join().getSession();
    }
    workers.end(sessions[1], true, 1).join();
    workers.end(joinOwnProcess(1), true, 3).join();
    workers.end(sessions[0], true, 3).join();

    assertThat(catalog.state().ranksBeside(joinOwnProcess(0)))
        .filteredOn(one -> one.rank() == 1)
        .singleElement()
        .returns(epochsOfRank1, RankRounds::rounds);
  }

  /** As in a job that is resumed, or whose ranks first read the last step; under SSP their own. */
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void ranksThatPassTheSameEmptyEpochsAreLevelInAnyOrder(boolean ssp) {
    for (int seed = 0; seed < 500; seed++) {
      Random random = new Random(seed);
      model = create("m" + seed, ssp ? Consistency.SSP : Consistency.BSP);
      long[] sessions = new long[RANKS];
      int[] movesLeft = new int[RANKS];
      Arrays.fill(movesLeft, 2 * random.nextInt(1, 5) + 1);
      while (Arrays.stream(movesLeft).sum() > 0) {
        int rank = random.nextInt(RANKS);
        for (int run = random.nextInt(1, 5); run > 0 && movesLeft[rank] > 0; run--) {
          if (movesLeft[rank]-- % 2 == 1) {
            sessions[rank] = joinOwnProcess(rank);
          } else {
            workers.finishWithoutSteps(sessions[rank], ssp ? 7 + rank : 7).join();
          }
          if (random.nextInt(8) == 0) {
            catalog.state().restore(catalog.state().snapshot());
          }
          if (Arrays.stream(movesLeft).noneMatch(left -> left > 0 && left % 2 == 0)) {
            pass(2); // the live workers want to step
            assertThat(finished()).as("seed %d", seed).isEmpty();
          }
        }
      }
      end(sessions[0], true);
      end(sessions[1], true);
      pass(2);
      assertThat(finished()).as("seed %d", seed).containsExactly(0, 1);
      end(sessions[2], true);
      long first = joinOwnProcess(random.nextInt(RANKS));
      pass(2);
      assertThat(finished()).as("seed %d, between epochs", seed).isEmpty();
      end(first, true);
    }
  }

  /** Each letter is a process that names no rank: it joins, or closes if it has joined. */
  @ParameterizedTest
  @ValueSource(strings = {"aabab", "ababbacc", "aabbacc"})
  void processesThatExchangeRanksAfterAnEmptyEpochAreLevel(String order) {
    Map<Character, Long> open = new HashMap<>();
    for (int move = 0; move < order.length(); move++) {
      char process = order.charAt(move);
      Long session = open.remove(process);
      if (session == null) {
        open.put(process, joinAnyRank(process).getSession());
      } else {
        workers.finishWithoutSteps(session, 7).join();
      }
    }
    pass(2);
    assertThat(finished()).isEmpty();
  }

  @Test
  void processesWithOneLabelKeepTheirOwnEpochs() {
    IntFunction<JoinModelResponse> join =
        process -> {
          var request = JoinModelRequest.newBuilder().setModelId(model).setLabel("job");
          return workers.join(request.setProcess(process).build(), 1, "").join();
        };
    long quick = join.apply(1).getSession();
    long slow = join.apply(2).getSession();
    end(join.apply(3).getSession(), true);
    end(quick, true);
    end(join.apply(1).getSession(), true);
    end(slow, true); // after one epoch, and the first process after two

    JoinModelResponse second = join.apply(2);
    var _ = join.apply(1);
    end(second.getSession(), true);
    pass(2);

    assertThat(finished()).as("it has a third epoch to come").doesNotContain(second.getRank());
  }

  @Test
  void nextJobWaitsForAllRanksThoughOneHasJoinedOnceMore() {
    IntStream.range(0, RANKS)
        .mapToObj(this::joinOwnProcess)
        .toList()
        .forEach(one -> end(one, true));
    workers.finishWithoutSteps(joinOwnProcess(0), 10).join();

    var request = JoinModelRequest.newBuilder().setModelId(model).setRank(1).setLeaseMs(3_600_000);
    workers.join(request.setLabel("next job").setProcess(99).build(), 1, "").join();
    pass(600);

    assertThat(finished()).isEmpty();
  }

  @Test
  void ranksWithoutBatchesFinishAlike() {
    joinOwnProcess(0);
    workers.finishWithoutSteps(joinOwnProcess(1), 0).join();
    workers.finishWithoutSteps(joinOwnProcess(2), 0).join();
    pass(2);
    assertThat(finished()).containsExactly(1, 2);
  }

  @Test
  void ranksThatFinishedEarlyAreWaitedForInAJobThatFollowsAtOnce() {
    long first = join(0);
    end(join(1), true);
    end(join(2), true);
    pass(60);
    end(first, true);
    join(0); // before the next sweep
    pass(29);
    assertThat(gone()).isEmpty();
    pass(1);
    assertThat(gone()).containsExactly(1, 2);
  }

  @Test
  void ranksThatHadFinishedAreWaitedForWhenALostJobBeginsAgainAtOnce() {
    long first = join(0);
    end(join(1), true);
    end(join(2), true);
    pass(60);
    end(first, false);
    join(0);
    assertThat(finished()).as("before the next sweep").isEmpty();
    pass(14);
    assertThat(finished()).isEmpty();
    pass(1);
    assertThat(finished()).containsExactly(1, 2);
  }

  @Test
  void finishedRanksAreGoneBeforeTheFirstStepOfARestartedRankTimesOut() {
    long first = join(0);
    end(join(1), true);
    end(join(2), true);
    end(first, false);
    join(0);
    workers.claiming(model);
    now += TimeUnit.SECONDS.toNanos(1); // its step waits, and there was no sweep yet
    pass(4);
    assertThat(workers.gone(model, false, TimeUnit.SECONDS.toNanos(5))).containsExactly(1, 2);
  }

  @Test
  void ranksThatFinishAnEpochLaterAreWaitedForInTheNext() {
    long first = join(0);
    long second = join(1);
    long third = join(2);
    end(first, true);
    end(second, true);
    join(0); // has begun the next epoch
    pass(600); // which does not count for the wait between the epochs
    assertThat(finished()).containsExactly(1);
    end(third, true);
    pass(60);
    assertThat(gone()).containsExactly(1, 2);
    assertThat(finished()).isEmpty();
    pass(240);
    assertThat(finished()).containsExactly(1, 2); // they don't come again
    long again = join(1);
    join(2);
    end(again, true);
    pass(2);
    assertThat(finished()).containsExactly(1);
  }

  @Test
  void rankThatHasMadeAllItsEpochsIsNotWaitedForInThoseOfOthers() {
    for (int epoch = 1; epoch <= 3; epoch++) {
      long first = join(0);
      long second = join(1);
      long third = join(2);
      if (epoch == 2) {
        end(second, false); // and goes on with this epoch
        second = join(1);
      }
      end(first, true);
      end(third, true);
      if (epoch == 3) {
        pass(2);
        assertThat(finished()).containsExactly(0, 2);
      }
      if (epoch < 3) {
        join(0);
        join(2);
        end(second, true);
        pass(2);
        assertThat(finished()).isEmpty();
      }
    }
    end(catalog.state().workers(model).get(1).getSession(), false); // must do it once more
    join(1);
    pass(15);
    assertThat(finished()).containsExactly(0, 2);
  }

  @Test
  void jobThatWasKilledAndBeginsAnewWaitsForAllItsRanks() {
    long first = join(0);
    long second = join(1);
    long third = join(2);
    end(first, true);
    end(second, false);
    end(third, false);
    pass(3600);
    join(1);
    pass(14);
    assertThat(finished()).isEmpty();
    pass(1);
    assertThat(finished()).containsExactly(0);
    assertThat(gone()).containsExactly(0);
    pass(15);
    assertThat(gone()).containsExactly(0, 2);
    join(0);
    assertThat(finished()).isEmpty();
  }

  @Test
  void rankThatFinishesAfterItsLeaseIsWaitedForInTheNextEpoch() {
    long first = join(0);
    long second = join(1, 1000);
    end(first, true);
    pass(2);
    join(0);
    end(second, true);
    pass(60);
    assertThat(finished()).isEmpty();
    pass(240);
    assertThat(finished()).containsExactly(1);
  }
}
