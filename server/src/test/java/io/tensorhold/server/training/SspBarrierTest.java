package io.tensorhold.server.training;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * The gate and the real shard core under random schedules: workers of all speeds, answers that come
 * late, leaders that die with entries in flight, workers that are killed and start again. The bound
 * is checked against clocks that the test keeps itself, from what the log applied.
 */
class SspBarrierTest {
  private static final int SCHEDULES =
      "1".equals(System.getenv("TENSORHOLD_LONG")) ? 100_000 : 5_000;

  @TempDir private Path folder;
  private Random random = new Random(0);
  private long[] clocks = new long[0];
  private long sessions;
  private int widest;

  /** A worker: it sends a step, waits, sends the next. */
  private static final class Sim {
    final int rank;
    long session;
    long seq;
    long step;
    CompletableFuture<PushAck> waiting = CompletableFuture.completedFuture(null);

    Sim(int rank) {
      this.rank = rank;
    }
  }

  private void count(StepPart stepPart, Push push) {
    int rank = stepPart.messages().getFirst().rank();
    assertThat(stepPart.step()).as("each step once, in order").isEqualTo(clocks[rank] + 1);
    clocks[rank] = stepPart.step();
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void nobodyIsEverMoreThanTheStalenessAhead() {
    int[] widths = new int[5];
    try (SimulatedShard shard = new SimulatedShard(folder, this::count)) {
      for (int seed = 1; seed <= SCHEDULES; seed++) {
        // Spread, as the first numbers of neighbouring seeds are nearly the same.
        random = new Random(seed * 0x9E37_79B9_7F4A_7C15L);
        widest = 0;
        int staleness = 1 + random.nextInt(4);
        schedule(shard, seed, staleness);
        assertThat(widest).as("steps ahead, seed %d", seed).isLessThanOrEqualTo(staleness);
        if (widest == staleness) {
          widths[staleness]++;
        }
        shard.command(EntryFormat.drop(seed, seed));
      }
    }
    // The bound is reached, not only kept.
    for (int staleness = 1; staleness < widths.length; staleness++) {
      assertThat(widths[staleness]).isPositive();
    }
  }

  @Test
  void newRankOfARestoredModelIsPlacedOnlyOnce() {
    ModelSpec spec =
        ModelSpec.newBuilder().setStaleness(2).addMadeSteps(10).addMadeSteps(100).build();
    assertThat(SspBarrier.base(spec, 2, Map.of(), Map.of())).isEqualTo(100);
    var begun = Map.of(0, new RankProgress(1, 16, 16), 2, new RankProgress(2, 16, 16));
    assertThat(SspBarrier.base(spec, 2, begun, Map.of())).isLessThanOrEqualTo(16);
  }

  /** Rank 1 sends step 6 ahead when the steps 5 are released, and only rank 0's is queued. */
  @Test
  void stepDoesNotOvertakeOneThatIsBeingReleased() {
    ModelSpec spec =
        ModelSpec.newBuilder()
            .setConsistency(Consistency.SSP)
            .setWorkers(3)
            .setStaleness(1)
            .build();
    try (SimulatedShard shard = new SimulatedShard(folder, (_, _) -> {})) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> 0);
      List<Sim> sims = List.of(new Sim(0), new Sim(1), new Sim(2));
      sims.forEach(sim -> restart(shard, gate, sim, spec, 1));
      for (Sim sim : sims.subList(0, 2)) {
        sim.step = 5;
        sim.seq++;
        send(shard, gate, sim, spec, 1);
      }
      Sim ahead = sims.get(1);
      List<Throwable> refusals = new ArrayList<>();
      shard.afterAppend =
          () -> {
            shard.afterAppend = () -> {};
            ahead.step++;
            ahead.seq++;
            refusals.add(catchThrowable(() -> send(shard, gate, ahead, spec, 1)));
          };
      shard.gone.add(2);
      gate.sweep();
      while (!shard.idle()) {
        shard.commit(true);
      }

      assertThat(shard.refused).isZero();
      assertThat(refusals).singleElement().asString().contains("not logged yet");
    }
  }

  private void schedule(SimulatedShard shard, long model, int staleness) {
    int workers = 2 + random.nextInt(3);
    int last = 3 + random.nextInt(6);
    ModelSpec spec =
        ModelSpec.newBuilder()
            .setName("m")
            .setConsistency(Consistency.SSP)
            .setWorkers(workers)
            .setStaleness(staleness)
            .setOnStraggler(StragglerPolicy.WAIT)
            .build();
    clocks = new long[workers];
    SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
    Sim[] sims = new Sim[workers];
    for (int rank = 0; rank < workers; rank++) {
      sims[rank] = new Sim(rank);
      restart(shard, gate, sims[rank], spec, model);
    }
    int events = 0;
    while (!over(sims, last)) {
      assertThat(++events).as("seed %d goes on", model).isLessThan(5000);
      Sim sim = sims[random.nextInt(1 + random.nextInt(workers))]; // low ranks are faster
      switch (random.nextInt(40)) {
        case 0 -> failOver(shard, gate, sims, spec, model);
        case 1 -> restart(shard, gate, sim, spec, model);
        case 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14 -> {
          if (!shard.idle()) {
            shard.commit(true);
            gate.release(model);
          }
        }
        default -> {
          if (sim.waiting.isDone() && sim.step < last) {
            sim.step++;
            sim.seq++;
            send(shard, gate, sim, spec, model);
          }
        }
      }
      if (events % 50 == 0) {
        gate.sweep();
      }
    }
  }

  private static boolean over(Sim[] sims, int last) {
    for (Sim sim : sims) {
      if (sim.step < last || !sim.waiting.isDone()) {
        return false;
      }
    }
    return true;
  }

  private void send(SimulatedShard shard, SspBarrier gate, Sim sim, ModelSpec spec, long model) {
    long step = sim.step;
    BlockPush push =
        new BlockPush(
            List.of(new Tag(sim.session, sim.seq, sim.seq)),
            Operation.GRADIENT,
            List.of(),
            RefCountedMemory.allocate(0, 0));
    ParameterRecord none = new ParameterRecord(model, DType.F32, Codec.F32, 8, 256, null);
    ClientPush made =
        new ClientPushes(spec, none, StepNeeds.NONE)
            .of(push, step, new Message(sim.rank, 0, 1, (int) sim.session));
    sim.waiting =
        gate.push(made, shard.term, made.alone(false, false))
            .whenComplete(
                (done, failure) -> {
                  for (long clock : clocks) {
                    widest = failure == null ? (int) Math.max(widest, step - clock) : widest;
                  }
                });
    push.release();
  }

  private void failOver(
      SimulatedShard shard, SspBarrier gate, Sim[] sims, ModelSpec spec, long model) {
    shard.failOver(random.nextInt(4));
    gate.drop(
        new io.tensorhold.server.raft.Leadership(true, "me", shard.term, "leader"),
        SimulatedShard.lost());
    for (Sim sim : sims) {
      // In-flight futures of the dead leader never end; what waited at the gate has failed.
      boolean answered = sim.waiting.isDone() && !sim.waiting.isCompletedExceptionally();
      if (!answered && sim.seq > 0) {
        send(shard, gate, sim, spec, model);
      } else if (!answered) {
        restart(shard, gate, sim, spec, model);
      }
    }
  }

  /** kill -9 and a new start: a new session, the step that the shard knows. */
  private void restart(SimulatedShard shard, SspBarrier gate, Sim sim, ModelSpec spec, long model) {
    sim.session = ++sessions;
    sim.seq = 0;
    shard.live.put(sim.rank, WorkerSession.newBuilder().setSession(sim.session).build());
    Map<Integer, RankProgress> ranks = shard.state.overlay().ranks(model);
    long base = SspBarrier.base(spec, sim.rank, ranks, shard.live);
    shard.command(EntryFormat.claim(model, sim.rank, sim.session, false, base));
    var known = shard.state.overlay().ranks(model).get(sim.rank);
    sim.step = known == null ? 0 : known.clock();
    gate.release(model);
    sim.waiting = CompletableFuture.completedFuture(null);
  }

  private static final ModelSpec TWO_WORKERS =
      ModelSpec.newBuilder().setConsistency(Consistency.SSP).setWorkers(2).setStaleness(1).build();

  /** A worker whose second step waits for the other rank, which has made none. */
  private Sim ahead(SimulatedShard shard, SspBarrier gate) throws Exception {
    clocks = new long[2];
    Sim fast = new Sim(0);
    restart(shard, gate, fast, TWO_WORKERS, 1);
    for (int i = 0; i < 2; i++) {
      fast.step++;
      fast.seq++;
      send(shard, gate, fast, TWO_WORKERS, 1);
      shard.commit(true);
      gate.release(1);
    }
    assertThat(fast.waiting).isNotDone();
    return fast;
  }

  private void step(SimulatedShard shard, SspBarrier gate, Sim sim) {
    sim.step++;
    sim.seq++;
    send(shard, gate, sim, TWO_WORKERS, 1);
    shard.commit(true);
    gate.release(1);
  }

  @Test
  void rankThatIsBackIsWaitedForByALeaderWhoseCatalogIsBehind() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, this::count)) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim fast = ahead(shard, gate);
      Sim back = new Sim(1);
      restart(shard, gate, back, TWO_WORKERS, 1);
      shard.live.remove(1);
      shard.gone.add(1);
      shard.lastKnownSession = fast.session;

      gate.sweep();
      assertThat(fast.waiting).isNotDone();

      shard.lastKnownSession = back.session; // and it has left again
      gate.sweep();
      assertThat(fast.waiting).isCompleted();
    }
  }

  @Test
  void rankThatOthersHaveGoneOnWithoutBeginsBesideThem() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, this::count)) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim other = ahead(shard, gate);
      Sim finished = new Sim(1);
      restart(shard, gate, finished, TWO_WORKERS, 1);
      assertThat(finished.step).as("it is waited for").isZero();
      step(shard, gate, finished);
      shard.live.remove(1);
      shard.gone.add(1);
      while (other.step < 20) {
        assertThat(other.waiting).isCompleted();
        step(shard, gate, other);
      }
      shard.gone.clear(); // the next worker has joined, and has not claimed its rank here
      other.step++;
      other.seq++;
      send(shard, gate, other, TWO_WORKERS, 1);
      assertThat(shard.idle()).as("it waits").isTrue();
      restart(shard, gate, finished, TWO_WORKERS, 1);
      assertThat(finished.step).isEqualTo(20);
      shard.commit(true);
      assertThat(other.waiting).isCompleted();
    }
  }

  @Test
  void ranksThatSkipStepsDoNotWaitForEachOther() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, (stepPart, push) -> {})) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim first = new Sim(0);
      Sim second = new Sim(1);
      restart(shard, gate, first, TWO_WORKERS, 1);
      restart(shard, gate, second, TWO_WORKERS, 1);
      for (Sim sim : List.of(first, second)) {
        assertThat(shard.idle()).as("the other rank may still make the steps before").isTrue();
        sim.step = 10;
        sim.seq++;
        send(shard, gate, sim, TWO_WORKERS, 1);
      }
      while (!shard.idle()) {
        shard.commit(true);
        gate.release(1);
      }
      assertThat(first.waiting).isCompleted();
      assertThat(second.waiting).isCompleted();
    }
  }

  @Test
  void stepDoesNotOvertakeOneThatIsAboutToBeReleased() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, (stepPart, push) -> {})) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim skipping = new Sim(0);
      restart(shard, gate, skipping, TWO_WORKERS, 1);
      skipping.step = 10;
      skipping.seq++;
      send(shard, gate, skipping, TWO_WORKERS, 1);
      shard.command(EntryFormat.claim(1, 1, ++sessions, false, 20));

      skipping.step++;
      skipping.seq++;
      assertThatThrownBy(() -> send(shard, gate, skipping, TWO_WORKERS, 1))
          .hasMessageContaining("an earlier step");
      gate.release(1);
      shard.commit(true);
      assertThat(skipping.waiting).isCompleted();
    }
  }

  /** Workers of some ranks, with the sessions from 1 on. */
  private static Map<Integer, WorkerSession> workers(int... ranks) {
    Map<Integer, WorkerSession> workers = new HashMap<>();
    for (int rank : ranks) {
      workers.put(rank, WorkerSession.newBuilder().setSession(1 + rank).build());
    }
    return workers;
  }

  @Test
  void ranksWithDifferentNumbersOfStepsBeginTheNextJobTogether() {
    Map<Integer, RankProgress> ranks =
        Map.of(0, new RankProgress(1, 5, 5), 1, new RankProgress(2, 20, 20));
    assertThat(SspBarrier.base(TWO_WORKERS, 0, ranks, workers(0))).isEqualTo(20);
    assertThat(SspBarrier.base(TWO_WORKERS, 1, ranks, workers(1))).isZero();
  }

  @Test
  void ranksOfTheNextJobThatJoinAtOnceBeginTogether() {
    ModelSpec three = TWO_WORKERS.toBuilder().setWorkers(3).build();
    Map<Integer, RankProgress> ranks = new HashMap<>();
    Map<Integer, WorkerSession> live = new HashMap<>();
    for (int rank = 0; rank < 3; rank++) {
      long made = rank == 2 ? 20 : 5;
      ranks.put(rank, new RankProgress(1 + rank, made, made));
      live.put(rank, WorkerSession.newBuilder().setSession(11 + rank).build());
    }
    assertThat(SspBarrier.base(three, 0, ranks, live)).isEqualTo(20);
    ranks.put(0, new RankProgress(11, 5, 20));
    assertThat(SspBarrier.base(three, 1, ranks, live)).isEqualTo(20);
  }

  @Test
  void jobBeginsSoCloseTogetherThatAKilledRankKeepsItsPlace() {
    ModelSpec three = TWO_WORKERS.toBuilder().setWorkers(3).build();
    Map<Integer, RankProgress> ranks = new HashMap<>();
    for (int rank = 0; rank < 3; rank++) {
      ranks.put(rank, new RankProgress(1 + rank, 20 - 2L * rank, 20 - 2L * rank));
    }
    assertThat(SspBarrier.base(three, 2, ranks, workers(0, 1))).isEqualTo(18);
    assertThat(SspBarrier.base(three, 2, ranks, workers(1))).isEqualTo(18);
    ranks.put(2, new RankProgress(3, 19, 19));
    assertThat(SspBarrier.base(three, 2, ranks, workers())).isLessThanOrEqualTo(19);
  }

  @Test
  void rankThatNoWorkerHadBeforeAForkBeginsBesideTheOthers() {
    ModelSpec any = TWO_WORKERS.toBuilder().clearWorkers().addMadeSteps(0).addMadeSteps(20).build();
    assertThat(SspBarrier.base(any, 0, Map.of(), workers(0))).isEqualTo(20);
  }

  @Test
  void ranksOfARestoredModelThatAreFarApartMakeAllTheirSteps() {
    ModelSpec restored = TWO_WORKERS.toBuilder().addMadeSteps(20).addMadeSteps(5).build();
    Map<Integer, RankProgress> ranks = Map.of(0, new RankProgress(1, 0, 20));
    assertThat(SspBarrier.base(restored, 1, ranks, workers(0, 1))).isEqualTo(5);
    assertThat(SspBarrier.base(restored, 1, ranks, workers(1))).isEqualTo(5);
  }

  @Test
  void aRankIsNotLeftBehindByOneThatWasOnlyPlacedFurther() {
    ModelSpec fork =
        TWO_WORKERS.toBuilder().setWorkers(3).addAllMadeSteps(List.of(2L, 10L, 30L)).build();
    Map<Integer, RankProgress> ranks =
        Map.of(0, new RankProgress(1, 0, 30), 1, new RankProgress(2, 11, 11));
    assertThat(SspBarrier.base(fork, 1, ranks, workers(0, 1))).isEqualTo(10);
  }

  @Test
  void newRankOfARestoredModelForAnyNumberOfWorkersBeginsBesideTheOthers() {
    ModelSpec open = TWO_WORKERS.toBuilder().clearWorkers().build();
    ModelSpec restored = open.toBuilder().addMadeSteps(20).addMadeSteps(5).build();
    Map<Integer, RankProgress> ranks = Map.of(0, new RankProgress(1, 0, 20));
    assertThat(SspBarrier.base(restored, 2, ranks, workers(0, 2))).isEqualTo(20);
    assertThat(SspBarrier.base(restored, 2, Map.of(), workers(2))).isEqualTo(20);

    ModelSpec justBegun = open.toBuilder().addMadeSteps(2).build();
    assertThat(SspBarrier.base(justBegun, 1, Map.of(), workers(1))).isZero();
  }

  @Test
  void refusalOfAnEarlyStepNamesTheSlowOne() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, this::count)) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim fast = ahead(shard, gate);
      fast.step++;
      fast.seq++;
      assertThatThrownBy(() -> send(shard, gate, fast, TWO_WORKERS, 1))
          .isInstanceOf(Refusal.class)
          .hasMessageContaining("rank 1 (no live session)");
    }
  }

  @Test
  void answerToAnEndedSessionIsNotKept() throws Exception {
    try (SimulatedShard shard = new SimulatedShard(folder, this::count)) {
      SspBarrier gate = new SspBarrier(shard, shard, () -> shard.nanos);
      Sim fast = ahead(shard, gate);
      assertThat(gate.waits(1)).hasSize(1);
      shard.live.clear();
      gate.sweep();
      assertThat(fast.waiting).isCompletedExceptionally();
      assertThat(gate.waits(1)).isEmpty();
    }
  }
}
