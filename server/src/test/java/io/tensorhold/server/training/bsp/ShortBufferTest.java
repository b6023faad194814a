package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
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
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.lang.management.LockInfo;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadInfo;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.IntFunction;
import java.util.function.IntPredicate;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Ranks that cut and order a step differently need memory for only one message each. */
class ShortBufferTest {
  private static final int RANKS = 4;
  private static final int BLOCKS = 12;
  private static final int MESSAGE_BLOCKS = 4;
  private static final int BYTES = 1024;
  private static final ModelSpec SPEC =
      ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(RANKS).build();
  private static final ParameterRecord TENSOR =
      new ParameterRecord(
          1,
          DType.F32,
          Codec.F32,
          BLOCKS * BYTES / 4,
          BYTES / 4,
          UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0))));

  private record Sent(long step, Message message, List<Integer> blocks) {}

  private final Random random = new Random(1);
  private SimulatedShard shard;
  private GradientBuffer buffer;
  private BspBarrier barrier;

  private boolean waitedForMemory;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    buffer = new GradientBuffer((long) RANKS * MESSAGE_BLOCKS * BYTES, () -> shard.nanos);
    barrier =
        new BspBarrier(buffer, Kernels.scalar(), shard, shard, () -> shard.nanos, () -> false);
    for (int rank = 0; rank < RANKS; rank++) {
      shard.live.put(rank, WorkerSession.newBuilder().setSession(rank + 1).build());
      shard.command(EntryFormat.claim(1, rank, rank + 1, true, 0));
    }
  }

  @AfterEach
  void stop() {
    shard.live.clear();
    barrier.sweep();
    shard.close();
  }

  private List<Sent> cut(long step, int rank) {
    List<Integer> blocks = new ArrayList<>(IntStream.range(0, BLOCKS).boxed().toList());
    Collections.shuffle(blocks, random);
    int size = random.nextInt(2, MESSAGE_BLOCKS + 1);
    int parts = BLOCKS / size;
    return IntStream.range(0, parts)
        .mapToObj(
            i ->
                new Sent(
                    step, new Message(rank, i, parts, i), blocks.subList(i * size, (i + 1) * size)))
        .toList();
  }

  private CompletableFuture<PushAck> push(ClientPushes pushes, Sent sent, boolean scaled) {
    RefCountedMemory memory = RefCountedMemory.allocate(0, (long) BYTES * sent.blocks.size());
    memory.content().fill((byte) 0);
    long first = sent.step * BLOCKS;
    Tag tag = new Tag(sent.message.rank() + 1, first + sent.message.part(), first);
    List<Part> parts =
        sent.blocks.stream().map(i -> new Part(1, i, Codec.F32, BYTES, new int[0])).toList();
    BlockPush push = new BlockPush(List.of(tag), Operation.GRADIENT, parts, memory);
    try {
      return barrier.contribute(
          pushes.of(push, sent.step, sent.message, scaled ? ScaleFactors.scale(1) : null, false),
          1);
    } finally {
      push.release();
    }
  }

  /** Sends messages in any order, and again when they are asked for, until all are answered. */
  private void exchange(ClientPushes pushes, List<Sent> step, IntPredicate parts, boolean scaled) {
    List<Sent> messages = step.stream().filter(one -> parts.test(one.message.part())).toList();
    List<Sent> unsent = new ArrayList<>(messages);
    List<Sent> unanswered = new ArrayList<>(messages);
    for (int turn = 0; turn < 2000 && !unanswered.isEmpty(); turn++) {
      if (!unsent.isEmpty()) {
        Sent sent = unsent.remove(random.nextInt(unsent.size()));
        var _ =
            push(pushes, sent, scaled && messages.contains(sent))
                .whenComplete(
                    (ack, failure) -> {
                      if (failure == null) {
                        unanswered.remove(sent);
                      } else if (failure instanceof Refusal refusal
                          && refusal.reason() == Reason.UNAVAILABLE) {
                        unsent.add(sent);
                      }
                    });
      }
      while (!shard.idle() && random.nextBoolean()) {
        shard.commit(true);
      }
      if (turn % 32 == 31) {
        step.stream()
            .filter(
                one -> !unanswered.contains(one) && !unsent.contains(one) && isWanted(one.message))
            .forEach(unsent::add);
      }
      if (turn % 4 == 0) {
        barrier.sweep();
        buffer.sendAgain();
        waitedForMemory |= barrier.waits(1).stream().anyMatch(wait -> wait.getForMemory());
      }
    }
    assertThat(unanswered).isEmpty();
  }

  /** Whether the status asks for a message that was measured and dropped. */
  private boolean isWanted(Message message) {
    return barrier.waits(1).stream()
        .anyMatch(
            wait ->
                wait.getWaitingCount() == 0
                    && wait.getPart() == message.part()
                    && wait.getMissingList().contains(message.rank()));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void stepsAreMade(boolean clipped) {
    ClientPushes pushes = new ClientPushes(SPEC, TENSOR, new StepNeeds(clipped, false));
    for (long step = 1; step <= 8; step++) {
      List<Sent> messages = new ArrayList<>();
      for (int rank = 0; rank < RANKS; rank++) {
        messages.addAll(cut(step, rank));
      }
      exchange(pushes, messages, _ -> true, false);
      if (clipped) {
        exchange(pushes, messages, part -> part == 0, true);
        exchange(pushes, messages, part -> part > 0, true);
      }
      assertThat(shard.closedStep(1)).isEqualTo(step);
      assertThat(buffer.taken()).isZero();
    }
    assertThat(waitedForMemory).as("the status has named the buffer").isTrue();
  }

  @Test
  void retryThatAnotherThreadAnswersAtOnceYieldsItsMemory() throws InterruptedException {
    ClientPushes pushes = new ClientPushes(SPEC, TENSOR, new StepNeeds(true, false));
    IntFunction<List<Sent>> ofPart =
        part -> {
          List<Integer> blocks = IntStream.range(4 * part, 4 * part + 4).boxed().toList();
          return IntStream.range(0, RANKS)
              .mapToObj(rank -> new Sent(1, new Message(rank, part, 3, part), blocks))
              .toList();
        };
    List<Sent> first = ofPart.apply(0);
    exchange(pushes, first, _ -> true, false);

    List<CompletableFuture<PushAck>> again = new CopyOnWriteArrayList<>();
    Thread retry = new Thread(() -> again.add(push(pushes, first.getFirst(), false)));
    Object monitor = buffer;
    synchronized (monitor) { // the retry has taken its push's place, and the buffer does not know
      retry.start();
      while (retry.isAlive() && !isBlockedBy(retry, monitor)) {
        Thread.onSpinWait();
      }
      barrier.sweep();
    }
    retry.join();

    assertThat(again).singleElement().matches(CompletableFuture::isDone);
    exchange(pushes, ofPart.apply(1), _ -> true, false);
  }

  private static boolean isBlockedBy(Thread thread, Object monitor) {
    ThreadInfo info = ManagementFactory.getThreadMXBean().getThreadInfo(thread.threadId());
    LockInfo lock = info == null ? null : info.getLockInfo();
    return lock != null && lock.getIdentityHashCode() == System.identityHashCode(monitor);
  }

  @Test
  void bufferOfAllShardsOutlivesADamagedReplica() {
    ClientPushes pushes = new ClientPushes(SPEC, TENSOR, new StepNeeds(false, false));
    for (int part = 0; part < 2; part++) {
      List<Integer> blocks = IntStream.range(4 * part, 4 * part + 4).boxed().toList();
      for (int rank = 1; rank < RANKS; rank++) {
        var _ = push(pushes, new Sent(1, new Message(rank, part, 2, part), blocks), false);
      }
    }
    shard.damaged = true;
    try {
      var last = push(pushes, new Sent(1, new Message(0, 1, 2, 1), List.of(4, 5, 6, 7)), false);
      buffer.sendAgain();
      assertThat(last).as("waits for memory").isNotDone();
    } finally {
      shard.damaged = false;
    }
  }

  @Test
  void pushWithABlockTwiceIsRefused() {
    ClientPushes pushes = new ClientPushes(SPEC, TENSOR, new StepNeeds(false, false));
    assertThat(push(pushes, new Sent(1, new Message(0, 0, 1, 0), List.of(0, 1, 0)), false))
        .isCompletedExceptionally();
    assertThat(buffer.taken()).isZero();
  }
}
