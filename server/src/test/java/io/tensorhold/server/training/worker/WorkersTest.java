package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import com.sun.management.ThreadMXBean;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.training.AwakeClock;
import java.lang.management.ManagementFactory;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.slf4j.LoggerFactory;

/** Which ranks of a job the others go on without, and from when on. */
class WorkersTest {
  private static final int RANKS = 3;
  private static final long PATIENCE = TimeUnit.SECONDS.toNanos(30);

  private final LocalCatalog catalog = new LocalCatalog();
  private long now;
  private final Workers workers = new Workers(catalog, () -> now);
  private long model;

  private CatalogReply apply(CatalogCommand.Builder command) {
    return catalog.append(command.build()).join();
  }

  @BeforeEach
  void createModel() {
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setSecret(ClusterSecret.draw());
    apply(upgrade);
    model = create("m");
  }

  private long create(String name) {
    return create(name, Consistency.BSP);
  }

  private long create(String name, Consistency consistency) {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create
        .getCreateBuilder()
        .getSpecBuilder()
        .setName(name)
        .setConsistency(consistency)
        .setStaleness(consistency == Consistency.SSP ? 2 : 0)
        .setWorkers(RANKS);
    return apply(create).getModel().getId();
  }

  private long join(int rank) {
    return join(rank, 3_600_000);
  }

  private long join(int rank, int leaseMillis) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getJoinModelBuilder().setModelId(model).setRank(rank).setLeaseMs(leaseMillis);
    command.setNewSession(catalog.state().newSession(1));
    return apply(command).getJoined().getSession();
  }

  private void end(long session, boolean finished) {
    workers.end(session, finished, 0).join();
  }

  private void pass(int seconds) {
    workers.sweep(); // notes who is gone
    now += TimeUnit.SECONDS.toNanos(seconds);
    workers.sweep();
  }

  /** Those that steps are made without under PROCEED. */
  private Set<Integer> gone() {
    return workers.gone(model, true, PATIENCE);
  }

  private Set<Integer> finished() {
    return workers.gone(model, false, PATIENCE);
  }

  @Test
  void standstillOfTheServerIsNoSilenceOfWorkers() {
    Workers awake = new Workers(catalog, new AwakeClock(() -> now));
    long session = join(0, 15_000);
    awake.sweep();
    now += TimeUnit.MINUTES.toNanos(1); // its virtual machine was suspended
    awake.sweep();
    assertThat(catalog.state().worker(session)).isNotNull();
    for (int i = 0; i < 200; i++) {
      now += TimeUnit.MILLISECONDS.toNanos(100);
      awake.sweep();
    }
    assertThat(catalog.state().worker(session)).isNull();
  }

  @Test
  void absenceBeginsAnewAfterAWorkerThatNoSweepHasSeen() {
    join(0);
    for (int round = 0; round < 4; round++) {
      long brief = join(1);
      workers.claiming(model);
      end(brief, true);
      workers.sweep();
      now += TimeUnit.MILLISECONDS.toNanos(600);
      assertThat(finished()).isEmpty();
    }
    pass(1);
    assertThat(finished()).containsExactly(1);
  }

  @Test
  void eachAbsenceOfAMissingRankIsLoggedOnceWhenStepsGoOnWithoutIt() {
    ListAppender<ILoggingEvent> lines = new ListAppender<>();
    lines.start();
    Logger logger = (Logger) LoggerFactory.getLogger(Workers.class);
    logger.addAppender(lines);
    try {
      join(0);
      end(join(2), true);
      for (int absence = 0; absence < 2; absence++) {
        long failing = join(1);
        pass(2);
        assertThat(gone()).containsExactly(2);
        end(failing, false);
        pass(2);
        assertThat(gone()).containsExactly(1, 2);
        assertThat(gone()).containsExactly(1, 2);
      }
    } finally {
      logger.detachAppender(lines);
    }
    assertThat(lines.list)
        .map(ILoggingEvent::getFormattedMessage)
        .filteredOn(line -> line.contains("goes on without"))
        .hasSize(2)
        .allMatch(line -> line.contains("ranks {1}"));
  }

  private long joinOwnProcess(int rank) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    long process = 1 + model * RANKS + rank;
    command.getJoinModelBuilder().setModelId(model).setRank(rank).setLeaseMs(3_600_000);
    command.getJoinModelBuilder().setProcess(process).setLabel("process " + process);
    command.setNewSession(catalog.state().newSession(1));
    return apply(command).getJoined().getSession();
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
  void lateCopyOfAJoinTakesNoRankThatHasGoneOn() {
    join(0);
    var request = JoinModelRequest.newBuilder().setModelId(model).setRank(1).setNonce(7).build();
    end(workers.join(request, 1, "").join().getSession(), false); // its answer never came
    end(workers.join(request, 1, "").join().getSession(), true);

    assertThatThrownBy(workers.join(request, 1, "")::join).hasMessageContaining("has ended");
    pass(2);
    assertThat(finished()).containsExactly(1);

    long next = join(1);
    assertThatThrownBy(workers.join(request, 1, "")::join).hasMessageContaining("has ended");
    assertThat(catalog.state().worker(next)).isNotNull();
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
  void rankWhoseLeaseEndedBeforeItLeftHasFinished() {
    join(0);
    long second = join(1, 1000);
    long third = join(2, 1000);
    pass(2);
    end(join(2), false); // its successor is killed
    end(second, true);
    end(third, true);
    pass(2);
    assertThat(finished()).containsExactly(1);
    assertThat(catalog.state().workers(model)).containsOnlyKeys(0);
  }

  @Test
  void rankFinishesAfterItsLeaseThoughTheLeaderIsLostMeanwhile() {
    join(0);
    long second = join(1, 1000);
    pass(2);
    InvocationHandler losing =
        (_, method, given) ->
            method.getName().equals("append") && ((CatalogCommand) given[0]).hasEndSession()
                ? CompletableFuture.failedFuture(Leadership.NONE.notLeader())
                : method.invoke(catalog, given);
    var former =
        (CatalogLog)
            Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {CatalogLog.class}, losing);
    assertThat(new Workers(former, () -> now).end(second, true, 0)).isCompletedExceptionally();
    end(second, true);
    pass(16);
    pass(2);
    assertThat(finished()).containsExactly(1);
  }

  private JoinModelResponse joinAnyRank(int process) {
    JoinModelRequest.Builder request = JoinModelRequest.newBuilder().setModelId(model);
    return workers
        .join(request.setLabel("pid " + process).setProcess(process).build(), 1, "")
        .join();
  }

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

  @Test
  void rankThatNeverCameIsWaitedForOnce() {
    join(0);
    join(1);
    pass(29);
    assertThat(gone()).isEmpty();
    pass(1);
    assertThat(gone()).containsExactly(2);
    assertThat(finished()).isEmpty();
    join(2);
    assertThat(gone()).isEmpty();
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
  void rankWhoseLeaseEndedBeforeARestartCanStillFinish() {
    join(0);
    long second = join(1, 1000);
    pass(2);
    catalog.state().restore(catalog.state().snapshot());
    end(second, true);
    pass(2);
    assertThat(finished()).containsExactly(1);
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

  @Test
  void labelsOfVeryManyWorkersAreShortenedToFitAnAnswer() {
    String label = "€".repeat(170);
    long last = 0;
    for (int job = 0; job < 170; job++) {
      CatalogCommand.Builder create = CatalogCommand.newBuilder();
      create.getCreateBuilder().getSpecBuilder().setName("job" + job);
      last = apply(create).getModel().getId();
      for (int rank = 0; rank < 100; rank++) {
        JoinModelRequest.Builder request = JoinModelRequest.newBuilder().setModelId(last);
        workers.join(request.setRank(rank).setLabel(label).build(), job, "").join();
      }
    }
    List<WorkerSession> all = workers.sessions(0, false, _ -> true);
    assertThat(all).hasSize(17_000);
    assertThat(all.stream().mapToInt(WorkerSession::getSerializedSize).sum()).isLessThan(3 << 20);
    assertThat(all.getFirst().getLabel()).matches("€+…");
    assertThat(workers.sessions(0, false, _ -> false)).isEmpty();
    assertThat(workers.sessions(last, false, _ -> true))
        .hasSize(100)
        .allMatch(worker -> worker.getLabel().equals(label));
  }

  @Test
  void repeatedJoinBeginsTheLeaseAnew() {
    JoinModelRequest request =
        JoinModelRequest.newBuilder()
            .setModelId(model)
            .setRank(0)
            .setLeaseMs(15_000)
            .setNonce(7)
            .build();
    long session = workers.join(request, 1, "").join().getSession();
    pass(11); // its answer was lost, so nobody sends heartbeats
    assertThat(workers.join(request, 1, "").join().getSession()).isEqualTo(session);
    pass(5);
    assertThat(catalog.state().worker(session)).isNotNull();
  }

  @Test
  void ranksThatNobodyHasJoinedWithTakeBitsAlone() {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create
        .getCreateBuilder()
        .getSpecBuilder()
        .setName("wide")
        .setConsistency(Consistency.BSP)
        .setWorkers(4096);
    model = apply(create).getModel().getId();
    var _ = join(0);
    pass(31);
    ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    long before = threads.getCurrentThreadAllocatedBytes();
    workers.sweep();
    assertThat(threads.getCurrentThreadAllocatedBytes() - before).isLessThan(32 << 10);
    assertThat(gone()).hasSize(4095);
  }

  @Test
  void theNonceOfAnotherModelsWorkerIsRefused() {
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.getJoinModelBuilder().setModelId(model).setLeaseMs(1000).setNonce(7);
    apply(join.setNewSession(catalog.state().newSession(1)));
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create.getCreateBuilder().getSpecBuilder().setName("other");
    join.getJoinModelBuilder().setModelId(apply(create).getModel().getId());
    assertThatThrownBy(() -> catalog.state().check(join.build())).hasMessageContaining("nonce");
  }
}
