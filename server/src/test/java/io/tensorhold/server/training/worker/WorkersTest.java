package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import com.sun.management.ThreadMXBean;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.training.AwakeClock;
import java.lang.management.ManagementFactory;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.slf4j.LoggerFactory;

/** Leases and joins of workers, and from when on the others go on without one. */
class WorkersTest extends ThreeRanks {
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
  void workerThatJoinsAgainSparesItsSuccessorOnceAllServersWould() {
    JoinModelRequest again =
        JoinModelRequest.newBuilder().setModelId(model).setRank(0).setReplaces(join(0)).build();
    raiseFormatLevel(FormatLevel.REJOINS - 1);
    long successor = join(0);
    workers.join(again, 1, "").join();
    assertThat(catalog.state().worker(successor)).as("as earlier servers apply it").isNull();

    raiseFormatLevel(FormatLevel.REJOINS);
    successor = join(0);
    assertThatThrownBy(() -> workers.join(again, 1, "").join())
        .cause()
        .isInstanceOfSatisfying(
            Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(Reason.RANK_TAKEN));
    assertThat(catalog.state().worker(successor)).isNotNull();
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

  /** Clients repeat what is UNAVAILABLE, and take RANK_TAKEN for a successor. */
  @Test
  void lostRankFinishesWhenALoadHasEnded() {
    long lost = join(1);
    end(lost, false);
    long load = joinAlone();

    assertThatThrownBy(() -> end(lost, true))
        .cause()
        .isInstanceOfSatisfying(
            Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(Reason.UNAVAILABLE));
    end(load, true);
    end(lost, true);
    assertThat(catalog.state().lostWorker(lost)).isNull();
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
