package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.training.ClientPushes;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.StepNeeds;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * The gate and the real shard core under random schedules: ranks that come in any order and twice,
 * leaders that die with the step in flight, workers that are killed and start again, ranks that are
 * late. What the shard ends with is held against a few lines of plain Java that know who was in
 * each step, and nothing else. Every other schedule is of a table, of whose rows each rank has
 * some; the gradient of the others' tensor some ranks lack. The log refuses no more entries than
 * there are events that can make it refuse one.
 */
@org.junit.jupiter.api.Tag("long")
class BspBarrierTest {
  private static final int SCHEDULES = "1".equals(System.getenv("TENSORHOLD_LONG")) ? 10_000 : 500;
  private static final int WORKERS = 4;
  private static final int STEPS = 6;
  private static final int BLOCKS = 5;
  private static final int BLOCK = 256;
  private static final int TIMEOUT_MS = 100;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  @TempDir private Path folder;
  private Random random = new Random(0);
  private long sessions;
  private int takeOvers;

  /** Whether the memory for gradients that wait holds little more than one message of each rank. */
  private boolean memoryIsShort;

  /** By block, or by key of the table's rows. */
  private float[] expected = new float[BLOCKS];

  /** How many ranks are in each block of each step. */
  private final Map<List<Long>, Integer> inStep =
      new TreeMap<>(Comparator.comparing(List::toString));

  /** A message of a step: some blocks, or some rows. */
  private static final class Sent {
    final Message message;
    final List<Integer> blocks;
    final long seq;
    CompletableFuture<PushAck> answer = new CompletableFuture<>();

    Sent(Message message, List<Integer> blocks, long seq) {
      this.message = message;
      this.blocks = blocks;
      this.seq = seq;
    }

    boolean open() {
      return !answer.isDone() || answer.isCompletedExceptionally();
    }
  }

  private static final class Sim {
    final int rank;
    long session;
    long seq;
    long step;
    List<Sent> sent = List.of();

    Sim(int rank) {
      this.rank = rank;
    }

    long ackedBelow() {
      return sent.stream().filter(Sent::open).mapToLong(one -> one.seq).min().orElse(seq + 1);
    }
  }

  /** A rank's gradient: it differs with the session too, as that of a restarted worker does. */
  private static float gradient(int rank, long step, long session, int block) {
    return new Random(rank * 31L + step * 1009 + session * 100_003 + block).nextFloat() - 0.5f;
  }

  /** Whether a rank has a row in its batch, or a gradient of a block. */
  private static boolean has(int rank, long step, long session, int block) {
    return gradient(rank, step, session, block) > -0.3;
  }

  private void count(StepPart stepPart, Push push) {
    Set<Integer> blocks = new TreeSet<>();
    if (push instanceof BlockPush ofBlocks) {
      ofBlocks.parts().forEach(part -> blocks.add(part.block()));
      stepPart.absent().forEach(absent -> blocks.add(absent.block()));
    } else {
      for (int key = 0; key < BLOCKS; key++) {
        blocks.add(key);
      }
    }
    for (int block : blocks) {
      List<Long> once = List.of(stepPart.step(), (long) block);
      int ranks = stepPart.members().size();
      assertThat(inStep.put(once, ranks)).as("block %s of a step is made once", once).isNull();
      float sum = 0;
      boolean begun = false;
      for (StepPart.Member member : stepPart.members()) {
        if (has(member.rank(), stepPart.step(), member.session(), block)) {
          float own = gradient(member.rank(), stepPart.step(), member.session(), block);
          sum = begun ? sum + own : own;
          begun = true;
        }
      }
      expected[block] -= sum * (1f / ranks);
    }
  }

  private static ModelSpec spec(StragglerPolicy policy) {
    return ModelSpec.newBuilder()
        .setName("m")
        .setConsistency(Consistency.BSP)
        .setWorkers(WORKERS)
        .setOnStraggler(policy)
        .setStragglerTimeoutMs(TIMEOUT_MS)
        .build();
  }

  private static ParameterRecord parameter(long id) {
    UpdateRule rule = UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)));
    return id % 4 > 0
        ? new ParameterRecord(id, DType.F32, Codec.F32, BLOCKS * BLOCK, BLOCK, rule)
        : new ParameterRecord(
            id,
            DType.F32,
            Codec.F32,
            0,
            256,
            rule,
            new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));
  }

  private static float[] values(SimulatedShard shard, ParameterRecord parameter) {
    if (parameter.isTable()) {
      MemorySegment rows = MemorySegment.ofArray(new float[BLOCKS]);
      long[] keys = LongStream.range(0, BLOCKS).toArray();
      shard.state.rows().read(parameter, keys, 0, BLOCKS, Codec.F32, rows, 0, null);
      return rows.toArray(F32);
    }
    float[] values = new float[BLOCKS];
    for (int block = 0; block < BLOCKS; block++) {
      BlockBuffer buffer = shard.state.read(parameter, block);
      values[block] = BlockLayout.weights(buffer.memory()).get(F32, 4L * (block + 1));
      buffer.release();
    }
    return values;
  }

  @Test
  void everyStepIsMadeOnceOfEachRankWhoeverDiesAndHoweverItIsCut() {
    run(StragglerPolicy.WAIT);
    run(StragglerPolicy.PROCEED);
  }

  @Test
  void stepsAreMadeWithMemoryForTheirLowestBlocksAlone() {
    memoryIsShort = true;
    run(StragglerPolicy.WAIT);
    run(StragglerPolicy.PROCEED);
  }

  private void run(StragglerPolicy policy) {
    try (SimulatedShard shard = new SimulatedShard(folder.resolve(policy.name()), this::count)) {
      int less = 0;
      long allocated = 0;
      for (int seed = 1; seed <= SCHEDULES; seed++) {
        random = new Random(seed);
        expected = new float[BLOCKS];
        inStep.clear();
        schedule(shard, parameter(seed), spec(policy));
        assertThat(values(shard, parameter(seed))).as("seed %d", seed).isEqualTo(expected);
        assertThat(inStep).as("seed %d", seed).hasSize(STEPS * BLOCKS);
        if (policy == StragglerPolicy.WAIT) {
          assertThat(inStep.values()).as("seed %d", seed).containsOnly(WORKERS);
        }
        less += (int) inStep.values().stream().filter(n -> n < WORKERS).count();
        shard.command(EntryFormat.drop(seed, seed));
        allocated = seed == 1 ? OffHeap.allocated() : allocated;
        // The shard's scratch memory grows once, to the one value of a block.
        assertThat(OffHeap.allocated() - allocated).as("bytes after seed %d", seed).isIn(0L, 4L);
      }
      assertThat(less > 0).isEqualTo(policy == StragglerPolicy.PROCEED);
    }
  }

  private void schedule(SimulatedShard shard, ParameterRecord parameter, ModelSpec spec) {
    ClientPushes pushes = new ClientPushes(spec, parameter, StepNeeds.NONE);
    BspBarrier gate =
        new BspBarrier(
            new GradientBuffer(memoryIsShort ? 13 << 10 : 1 << 20, () -> 0),
            Kernels.scalar(),
            shard,
            shard,
            () -> shard.nanos,
            () -> false);
    Sim[] sims = new Sim[WORKERS];
    for (int rank = 0; rank < WORKERS; rank++) {
      sims[rank] = new Sim(rank);
      restart(shard, parameter, sims[rank]);
    }
    takeOvers = 0;
    shard.refused = 0;
    for (int events = 0; shard.state.overlay().closedStep(parameter.id()) < STEPS; events++) {
      assertThat(events).as("model %d goes on", parameter.id()).isLessThan(20_000);
      Sim sim = sims[random.nextInt(WORKERS)];
      switch (random.nextInt(60)) {
        case 0 -> {
          takeOvers++;
          shard.failOver(random.nextInt(3));
          gate.drop(new Leadership(true, "me", shard.term, "leader"), SimulatedShard.lost());
          for (Sim one : sims) {
            resend(shard, gate, parameter, pushes, one);
          }
        }
        case 1 -> {
          takeOvers++;
          restart(shard, parameter, sim);
        }
        case 2 -> resend(shard, gate, parameter, pushes, sim); // a retry on a new stream
        case 24 -> sendAnew(shard, gate, parameter, pushes, sim);
        case 3 -> {
          shard.nanos += 80_000_000;
          gate.sweep();
        }
        case 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23 -> {
          if (!shard.idle()) {
            shard.commit(true);
          }
        }
        default -> next(shard, gate, parameter, pushes, sim);
      }
    }
    while (!shard.idle()) {
      shard.commit(true);
    }
    gate.drop(new Leadership(false, null, shard.term, "follower"), SimulatedShard.lost());
    assertThat(shard.refused)
        .as("model %d", parameter.id())
        .isLessThanOrEqualTo(2 * BLOCKS * takeOvers);
  }

  /** Sends again what has no answer. */
  private void resend(
      SimulatedShard shard,
      BspBarrier gate,
      ParameterRecord parameter,
      ClientPushes pushes,
      Sim sim) {
    for (Sent one : sim.sent) {
      if (one.open() && !gaveUp(one)) {
        send(shard, gate, parameter, pushes, sim, one);
      }
    }
  }

  /** Gives a step up, and sends all of it again, as other bytes. */
  private void sendAnew(
      SimulatedShard shard,
      BspBarrier gate,
      ParameterRecord parameter,
      ClientPushes pushes,
      Sim sim) {
    if (sim.sent.stream().noneMatch(Sent::open)
        || sim.sent.stream().anyMatch(BspBarrierTest::gaveUp)) {
      return;
    }
    List<Sent> anew = new ArrayList<>();
    for (Sent one : sim.sent) {
      Message was = one.message;
      Message message = new Message(was.rank(), was.part(), was.parts(), was.crc() + 1_000_003);
      anew.add(new Sent(message, one.blocks, ++sim.seq));
    }
    sim.sent = anew;
    anew.forEach(one -> send(shard, gate, parameter, pushes, sim, one));
  }

  /** Whether the step was made without the rank. */
  private static boolean gaveUp(Sent one) {
    return one.answer.isCompletedExceptionally()
        && ((Refusal) one.answer.exceptionNow()).reason() == Reason.STEP_CLOSED;
  }

  private void next(
      SimulatedShard shard,
      BspBarrier gate,
      ParameterRecord parameter,
      ClientPushes pushes,
      Sim sim) {
    boolean closed = sim.sent.stream().anyMatch(BspBarrierTest::gaveUp);
    for (Sent one : sim.sent) {
      if (!one.answer.isDone() && !closed) {
        return;
      }
      if (one.answer.isCompletedExceptionally() && !closed) {
        Reason why = ((Refusal) one.answer.exceptionNow()).reason();
        assertThat(why)
            .as("model %d, rank %d, step %d", parameter.id(), sim.rank, sim.step)
            .isIn(Reason.NOT_LEADER, Reason.UNAVAILABLE);
        send(shard, gate, parameter, pushes, sim, one);
        return;
      }
    }
    if (closed) { // as the clients do
      sim.step = Math.max(sim.step, shard.state.overlay().closedStep(parameter.id()));
    }
    if (sim.step < STEPS) {
      sim.step++;
      sim.sent = cut(parameter, sim);
      sim.sent.forEach(one -> send(shard, gate, parameter, pushes, sim, one));
    }
  }

  /** Cuts a step into messages as nobody else does. */
  private List<Sent> cut(ParameterRecord parameter, Sim sim) {
    List<Integer> blocks = new ArrayList<>();
    for (int block = 0; block < BLOCKS; block++) {
      blocks.add(block);
    }
    int fewest = memoryIsShort ? 3 : 1;
    int parts = parameter.isTable() ? 1 : fewest + random.nextInt(BLOCKS + 1 - fewest);
    if (!parameter.isTable() && !memoryIsShort && random.nextInt(4) == 0) {
      Collections.shuffle(blocks, random);
    }
    List<Sent> cut = new ArrayList<>();
    for (int part = 0; part < parts; part++) {
      Message message = new Message(sim.rank, part, parts, (int) (31 * sim.session + part));
      List<Integer> some = blocks.subList(part * BLOCKS / parts, (part + 1) * BLOCKS / parts);
      cut.add(new Sent(message, some, ++sim.seq));
    }
    return cut;
  }

  private static void send(
      SimulatedShard shard,
      BspBarrier gate,
      ParameterRecord parameter,
      ClientPushes pushes,
      Sim sim,
      Sent one) {
    List<Tag> tags = List.of(new Tag(sim.session, one.seq, Math.min(sim.ackedBelow(), one.seq)));
    Push push = push(parameter, sim, one.blocks).withTags(tags);
    one.answer = gate.contribute(pushes.of(push, sim.step, one.message), shard.term);
    push.release();
  }

  private static Push push(ParameterRecord parameter, Sim sim, List<Integer> blocks) {
    List<Integer> there =
        blocks.stream().filter(block -> has(sim.rank, sim.step, sim.session, block)).toList();
    int elements = parameter.isTable() ? 1 : BLOCK;
    RefCountedMemory payload = RefCountedMemory.allocate(0, 4L * elements * there.size());
    for (int i = 0; i < there.size(); i++) {
      float gradient = gradient(sim.rank, sim.step, sim.session, there.get(i));
      for (int element = 0; element < elements; element++) {
        payload.content().set(F32, 4L * (elements * i + element), gradient);
      }
    }
    if (parameter.isTable()) {
      long[] keys = there.stream().mapToLong(Integer::longValue).toArray();
      MemorySegment values = payload.content();
      return new RowPush(
          List.of(), Operation.GRADIENT, parameter.id(), Codec.F32, keys, values, payload);
    }
    List<Part> parts =
        blocks.stream()
            .map(
                block ->
                    there.contains(block)
                        ? new Part(parameter.id(), block, Codec.F32, 4 * BLOCK, new int[0])
                        : Part.absent(parameter.id(), block))
            .toList();
    return new BlockPush(List.of(), Operation.GRADIENT, parts, payload);
  }

  /** kill -9 and a new start: a new session, the step that the shard knows. */
  private void restart(SimulatedShard shard, ParameterRecord parameter, Sim sim) {
    sim.session = ++sessions;
    sim.seq = 0;
    shard.live.put(sim.rank, WorkerSession.newBuilder().setSession(sim.session).build());
    shard.command(EntryFormat.claim(parameter.id(), sim.rank, sim.session, true, 0));
    sim.step = shard.state.overlay().closedStep(parameter.id());
    sim.sent = List.of();
  }
}
