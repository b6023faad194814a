package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The rank that a process gets if it names none. */
class RankChoicesTest extends ThreeRanks {
  /** One more worker comes than there are ranks, and one may name the rank that another chooses. */
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void workersThatComeTogetherChooseDifferentLostRanks(boolean oneNamesItsRank) {
    IntStream.range(0, RANKS).mapToObj(this::join).toList().forEach(one -> end(one, false));
    List<CompletableFuture<Void>> entries = new ArrayList<>();
    catalog.replication =
        () -> {
          entries.add(new CompletableFuture<>());
          return entries.getLast();
        };
    List<CompletableFuture<JoinModelResponse>> joins = new ArrayList<>();
    for (int process = 1; process <= RANKS + 1; process++) {
      var request = JoinModelRequest.newBuilder().setModelId(model).setProcess(process);
      if (oneNamesItsRank && process == 1) {
        request.setRank(0);
      }
      joins.add(workers.join(request.build(), 1, ""));
    }
    int applied = 0;
    while (applied < entries.size()) { // an answer may cause another entry
      entries.get(applied++).complete(null);
    }

    assertThat(joins.stream().filter(one -> one.state() == Future.State.SUCCESS))
        .extracting(one -> one.join().getRank())
        .containsExactlyInAnyOrder(0, 1, 2);
    assertThat(joins).allMatch(CompletableFuture::isDone);
    assertThat(entries).hasSize(joins.size() + (oneNamesItsRank ? 1 : 0));
  }

  @Test
  void lostRankThatALoadHoldsIsRefusedUntilThatEnds() {
    end(join(0), false);
    long load = joinAlone();

    assertThatThrownBy(() -> joinAnyRank(1)).hasMessageContaining("is being written");
    end(load, true);
    assertThat(joinAnyRank(1).getRank()).isZero();
  }

  @Test
  void survivorDoesNotTakeALostRankForItsNextEpoch() {
    long crashed = joinAnyRank(1).getSession();
    end(joinAnyRank(2).getSession(), true);
    end(crashed, false);

    assertThat(joinAnyRank(2).getRank()).isEqualTo(1);
    assertThat(joinAnyRank(3).getRank()).isZero();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void newProcessGetsAFinishedRankOnlyIfTheOthersAreAlive(boolean alive) {
    long finished = joinAnyRank(1).getSession();
    long other = joinAnyRank(2).getSession();
    end(joinAnyRank(4).getSession(), true);
    end(finished, true);
    pass(1);

    assertThatThrownBy(() -> joinAnyRank(3)).hasMessageContaining("rank 1");
    pass(4);
    if (alive) {
      var _ = workers.heartbeat(other, List.of());
    }
    pass(11);

    assertThat(joinAnyRank(3).getRank()).isEqualTo(alive ? 0 : 1);
  }

  @Test
  void leaseThatANewLeaderBeginsIsNoSignOfLife() {
    long finished = joinAnyRank(1).getSession();
    var _ = joinAnyRank(2);
    end(joinAnyRank(4).getSession(), true);
    end(finished, true);
    pass(1);
    assertThatThrownBy(() -> joinAnyRank(3)).hasMessageContaining("rank 1");

    catalog.term++;
    now++;
    pass(1);

    assertThatThrownBy(() -> joinAnyRank(3)).hasMessageContaining("rank 1");
  }

  @Test
  void newProcessGetsARankThatNobodyHasHadBeforeAFinishedOne() {
    long finished = joinAnyRank(1).getSession();
    joinAnyRank(2);
    end(finished, true);
    assertThat(joinAnyRank(3).getRank()).isEqualTo(2);
    assertThat(joinAnyRank(1).getRank()).isZero();
  }

  @Test
  void processGetsTheRankThatItHasLostBeforeOneThatItHasFinished() {
    long finished = joinAnyRank(1).getSession();
    long failed = joinAnyRank(1).getSession();
    joinAnyRank(1);
    end(finished, true);
    end(failed, false);
    assertThat(joinAnyRank(1).getRank()).isEqualTo(1);
  }

  @Test
  void restartDoesNotTakeTheRankOfAProcessBetweenTwoEpochs() {
    List<Long> first = Stream.of(1, 2, 3).map(one -> joinAnyRank(one).getSession()).toList();
    first.forEach(session -> end(session, true));
    int killed = joinAnyRank(2).getRank();
    pass(1);
    assertThatThrownBy(() -> joinAnyRank(4)).hasMessageContaining("restart of rank " + killed);
    pass(15);
    assertThat(joinAnyRank(4).getRank()).isEqualTo(killed);
  }
}
