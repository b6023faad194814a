package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.wire.StepNeeds;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Two jobs share a buffer, which one of them fills while it waits for a rank. */
class StalledJobTest {
  private static final int BYTES = 1024;
  private static final int BLOCKS = 8;
  private static final long SECOND = 1_000_000_000;
  private static final ModelSpec SPEC =
      ModelSpec.newBuilder()
          .setConsistency(Consistency.BSP)
          .setWorkers(2)
          .setOnStraggler(StragglerPolicy.PROCEED)
          .build();

  private final Queue<Runnable> unsent = new ArrayDeque<>();
  private final List<String> refusals = new ArrayList<>();
  private ModelSpec spec = SPEC;
  private boolean otherRate;
  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier barrier;
  private int sent;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (_, _) -> {});
    holding(2 * BLOCKS);
  }

  private void holding(long blocks) {
    buffer = new GradientBuffer(blocks * BYTES, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  @ParameterizedTest
  @CsvSource({"1,2", "2,1"})
  void nothingIsSentTwiceUntilItGoesOn(long stalled, long running) {
    step(stalled, 0, 1, 3 * BLOCKS);
    sent = 0;
    for (long step = 1; step <= 5; step++) {
      shard.nanos += 60 * SECOND;
      step(running, 0, step, BLOCKS);
      step(running, 1, step, BLOCKS);
    }
    assertThat(shard.closedStep(running)).isEqualTo(5);
    assertThat(sent).isEqualTo(5 * 2 * BLOCKS);

    step(stalled, 1, 1, 3 * BLOCKS);
    assertThat(shard.closedStep(stalled)).isEqualTo(1);
    assertThat(buffer.taken()).isZero();
  }

  /** With memory for two pushes, the first ones of the two jobs don't fit together. */
  @ParameterizedTest
  @CsvSource({"1,2,2", "2,1,2", "1,2,4", "2,1,4"})
  void itsStragglerPolicyAppliesInTime(long stalled, long running, int memory) {
    holding(memory);
    live();
    step(stalled, 0, 1, 1);
    long begun = 0;
    while (shard.closedStep(stalled) == 0 && shard.nanos < 100 * SECOND) {
      shard.nanos += SECOND / 10;
      barrier.sweep();
      if (shard.closedStep(running) == begun && shard.nanos % SECOND == 0) {
        step(running, 0, ++begun, BLOCKS);
        step(running, 1, begun, BLOCKS);
      }
      drain();
    }
    assertThat(shard.nanos).isBetween(30 * SECOND, 33 * SECOND);
    assertThat(shard.closedStep(running)).isGreaterThan(10);
  }

  /** No push stays for as long as a shard waits before it judges such a step. */
  @Test
  void differentRatesAreRefusedWhileJobsTakeTurns() {
    takeTurns();
    otherRate = true;
    step(2, 2, 1, 1);
    pass(10);
    assertThat(refusals).anyMatch(text -> text.contains("different hyper-parameters"));
  }

  @Test
  void stepThatARankHasSkippedIsMadeWhileJobsTakeTurns() {
    takeTurns();
    step(2, 2, 2, 1);
    pass(10);
    assertThat(shard.closedStep(2)).isEqualTo(1);
  }

  @Test
  void statusNamesTheLateRankOfPushesThatWereDropped() {
    takeTurns();
    for (long model : List.of(1L, 2L)) {
      assertThat(barrier.waits(model))
          .isNotEmpty()
          .allMatch(wait -> wait.getMissingList().contains(2));
    }
  }

  /** Two jobs that have waited for their rank 2, and whose first pushes don't fit together. */
  private void takeTurns() {
    spec = SPEC.toBuilder().setWorkers(3).build();
    holding(3);
    live();
    for (long model : List.of(1L, 2L)) {
      step(model, 0, 1, 1);
      step(model, 1, 1, 1);
    }
    pass(15);
  }

  private static long session(long model, int rank) {
    return 3 * model + rank;
  }

  private void live() {
    for (long session = session(1, 0); session <= session(2, 2); session++) {
      shard.live.put((int) session, WorkerSession.newBuilder().setSession(session).build());
    }
  }

  private void pass(int seconds) {
    for (int i = 0; i < 10 * seconds; i++) {
      shard.nanos += SECOND / 10;
      barrier.sweep();
      drain();
    }
  }

  @Test
  void rankThatIsBackIsWaitedForByALeaderWhoseCatalogIsBehind() {
    shard.live.put(0, WorkerSession.newBuilder().setSession(session(1, 0)).build());
    shard.gone.add(1);
    shard.lastKnownSession = session(1, 0);
    step(1, 0, 1, 1);
    assertThat(shard.closedStep(1)).isEqualTo(1);

    shard.command(EntryFormat.claim(1, 1, session(1, 1), true, 0)); // under the former leader
    step(1, 0, 2, 1);
    assertThat(shard.closedStep(1)).isEqualTo(1);

    shard.lastKnownSession = session(1, 1); // and it has left again
    barrier.sweep();
    drain();
    assertThat(shard.closedStep(1)).isEqualTo(2);
  }

  /** Sends a rank's step, and whatever the server asks for meanwhile. */
  private void step(long model, int rank, long step, int blocks) {
    for (int block = 0; block < blocks; block++) {
      Message message = new Message(rank, block, blocks, block);
      unsent.add(() -> send(model, step, message));
    }
    drain();
  }

  private void drain() {
    do {
      if (!unsent.isEmpty()) {
        unsent.remove().run();
      }
      while (!shard.idle()) {
        shard.commit(true);
      }
      buffer.sendAgain();
    } while (!unsent.isEmpty() && sent < 10_000);
  }

  private void send(long model, long step, Message message) {
    sent++;
    UpdateRule sgd = UpdateRule.of(Optimizer.of("sgd", Map.of()));
    var tensor = new ParameterRecord(model, DType.F32, Codec.F32, 256L * message.parts(), 256, sgd);
    var pushes = new ClientPushes(spec, tensor, new StepNeeds(false, false));
    pushes = pushes.withRate(otherRate && message.rank() == 2 ? 2 : 1);
    RefCountedMemory zeros = RefCountedMemory.allocate(0, BYTES);
    zeros.content().fill((byte) 0);
    long first = step * message.parts();
    Tag tag = new Tag(session(model, message.rank()), first + message.part(), first);
    Part part = new Part(model, message.part(), Codec.F32, BYTES, new int[0]);
    var push = new BlockPush(List.of(tag), Operation.GRADIENT, List.of(part), zeros);
    var _ =
        barrier
            .contribute(pushes.of(push, step, message), 1)
            .whenComplete(
                (_, failure) -> {
                  if (failure instanceof Refusal refusal
                      && refusal.reason() != Reason.UNAVAILABLE) {
                    refusals.add(refusal.text());
                  } else if (failure != null) {
                    unsent.add(() -> send(model, step, message));
                  }
                });
    push.release();
  }
}
