package io.tensorhold.server.training.sink;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.AppendResult;
import io.tensorhold.server.raft.ConsistencyStatus;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.raft.statemachine.ReplicaChecksum;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepParts;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.training.SimulatedShard;
import io.tensorhold.wire.RowRange;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The queue of a shard whose log a test answers by hand. */
class PushQueueTest {
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          1,
          DType.F32,
          Codec.F32,
          0,
          256,
          null,
          new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));
  private static final ParameterRecord TENSOR =
      new ParameterRecord(2, DType.F32, Codec.F32, 1, 256, null);
  private static final Map<Long, ParameterRecord> RECORDS = Map.of(1L, TABLE, 2L, TENSOR);
  private static final Model MODEL =
      Model.newBuilder()
          .setSpec(
              ModelSpec.newBuilder()
                  .addParameters(ParameterSpec.newBuilder().setId(TABLE.id()))
                  .addParameters(ParameterSpec.newBuilder().setId(TENSOR.id())))
          .build();

  private final Deque<CompletableFuture<AppendResult>> entries = new ConcurrentLinkedDeque<>();
  private final Deque<LogEntry> commands = new ConcurrentLinkedDeque<>();
  private SimulatedShard shard;
  private PushQueue queue;
  private boolean memoryIsShort;
  private long pauseNanos;
  private long unclaimed = 1L << 40;

  @BeforeEach
  void start(@TempDir Path folder) {
    shard = new SimulatedShard(folder, (stepPart, push) -> {});
    queue = new PushQueue(new Log(), new Disk(), () -> shard.nanos);
  }

  @AfterEach
  void stop() {
    shard.close();
  }

  private final class Disk implements DiskClaims {
    @Override
    public void claim(long bytes) {
      if (bytes > unclaimed) {
        throw new Refusal(Reason.DISK_FULL, "no space");
      }
      unclaimed -= bytes;
    }

    @Override
    public void release(long bytes) {
      unclaimed += bytes;
    }
  }

  @Test
  void entriesClaimTheSpaceThatTheyTouchUntilTheyEnd() {
    unclaimed = 5000;
    byte[] small = EntryFormat.claim(1, 0, 7, false, 0);
    var _ = queue.command(small, Set.of(), 1000);
    var _ = queue.command(small, Set.of(), 1000);
    assertThat(queue.command(small, Set.of(), 1000)).isCompletedExceptionally();
    assertThat(queue.command(small, Set.of(), 0)).isNotDone();
    entries.remove().complete(new AppendResult(1, new byte[1]));
    entries.remove().completeExceptionally(new IllegalStateException("no leader"));
    assertThat(unclaimed).isEqualTo(5000);
  }

  private final class Log implements ShardLog {
    @Override
    public long pauseNanos() {
      return pauseNanos;
    }

    @Override
    public int shard() {
      return 0;
    }

    @Override
    public CompletableFuture<AppendResult> append(LogEntry entry) {
      if (memoryIsShort) {
        throw new OutOfMemoryError("no memory outside the heap");
      }
      CompletableFuture<AppendResult> answer = new CompletableFuture<>();
      entries.add(answer);
      commands.add(entry);
      return answer;
    }

    @Override
    public CompletableFuture<Void> fence() {
      throw new UnsupportedOperationException();
    }

    @Override
    public CompletableFuture<ShardState> within(Duration staleness) {
      throw new UnsupportedOperationException();
    }

    @Override
    public List<String> members() {
      return List.of("me");
    }

    @Override
    public ReplicaChecksum checksum() {
      throw new UnsupportedOperationException();
    }

    @Override
    public ConsistencyStatus comparison() {
      throw new UnsupportedOperationException();
    }

    @Override
    public Leadership leadership() {
      return new Leadership(true, "me", shard.term, "leader");
    }

    @Override
    public ShardState state() {
      return shard.state;
    }
  }

  private CompletableFuture<PushAck> command(int bytes) {
    return queue.command(new byte[bytes], Set.of(), 0);
  }

  private void answer(int commands) {
    entries.remove().complete(new AppendResult(1, new byte[commands]));
  }

  @Test
  void pushesThatComeDuringAPauseShareTheNextEntry() {
    pauseNanos = 1;
    List<CompletableFuture<PushAck>> pushes;
    synchronized (queue.gate()) { // the pause can't end meanwhile
      pushes = List.of(command(10), command(10), command(10));
      assertThat(entries).hasSize(1);
    }
    answer(1);
    for (long end = System.nanoTime() + Duration.ofSeconds(60).toNanos(); entries.isEmpty(); ) {
      assertThat(System.nanoTime() - end).isNegative();
      Thread.onSpinWait();
    }
    answer(2);
    pushes.forEach(one -> assertThat(one).succeedsWithin(Duration.ofSeconds(60)));
  }

  @Test
  void pushThatIsTooLargeForTheLogFailsAlone() {
    CompletableFuture<PushAck> first = command(Limits.ENTRY_BYTES);
    CompletableFuture<PushAck> large = command(Limits.ENTRY_BYTES + 1);
    CompletableFuture<PushAck> behind = command(10);
    answer(1);
    assertThat(((Refusal) large.exceptionNow()).reason()).isEqualTo(Reason.LIMIT);
    answer(1);
    assertThat(first).isCompleted();
    assertThat(behind).isCompleted();
  }

  @Test
  void pushThatComesWhileOthersHearOfTheirFailureDoesNotOvertakeThem() {
    CompletableFuture<PushAck> first = command(10);
    CompletableFuture<CompletableFuture<PushAck>> meanwhile = new CompletableFuture<>();
    var _ = first.whenComplete((done, failure) -> meanwhile.complete(command(10)));
    entries.remove().completeExceptionally(new Refusal(Reason.NOT_LEADER, "elected another"));
    assertThat(((Refusal) meanwhile.join().exceptionNow()).reason()).isEqualTo(Reason.UNAVAILABLE);
    assertThat(entries).isEmpty();
    CompletableFuture<PushAck> later = command(10);
    answer(1);
    assertThat(later).isCompleted();
  }

  private CompletableFuture<PushAck> rowsOfStep(int part, int parts, int rows) {
    return rowsOfStep(List.of(new StepPart.Message(0, part, parts, 0)), rows);
  }

  private CompletableFuture<PushAck> rowsOfStep(List<StepPart.Message> messages, int rows) {
    RowRange range = new RowRange(TABLE.id(), 0, 1);
    StepPart step = new StepPart(1, 1, true, List.of(), messages, List.of(), range, null, false);
    MemorySegment values = MemorySegment.ofArray(new float[rows]);
    RowPush push =
        new RowPush(
            new Push.Tag(5, 1, 1), Push.Operation.GRADIENT, 1, Codec.F32, new long[rows], values);
    return queue.append(1, 1, step, push, Set.of(TABLE));
  }

  @Test
  void meanOfAFormerTermIsNotLogged() {
    shard.term++;
    assertThat(rowsOfStep(0, 1, 10)).isCompletedExceptionally();
    assertThat(entries).isEmpty();
  }

  @Test
  void rowsOfAllTablesOfOneStepShareAnEntry() {
    var tables = List.of(rowsOfStep(0, 3, 10), rowsOfStep(1, 3, 10), rowsOfStep(2, 3, 10));
    answer(4); // the table is introduced before them
    assertThat(tables).allMatch(table -> table.state() == Future.State.SUCCESS);
    assertThat(entries).isEmpty();
  }

  @Test
  void rowsThatEndTheStepOfAnyRankDoNotWait() {
    var _ =
        rowsOfStep(List.of(new StepPart.Message(0, 0, 2, 0), new StepPart.Message(1, 1, 2, 0)), 10);
    assertThat(entries).hasSize(1);
  }

  @Test
  void rowsWaitForTheRestOfTheirStepOnlyWhileFewAndAloneAndUntilTheNextSweep() {
    var _ = rowsOfStep(0, 9, 10);
    assertThat(entries).isEmpty();
    queue.releaseHeld();
    answer(2);
    var _ = rowsOfStep(1, 9, 30_000);
    answer(2);
    var _ = rowsOfStep(2, 9, 10);
    CompletableFuture<PushAck> other = command(10);
    answer(3);
    assertThat(other).isCompleted();
  }

  @Test
  void queueGoesOnAfterMemoryWasShort() {
    memoryIsShort = true;
    assertThat(command(10)).isCompletedExceptionally();
    memoryIsShort = false;
    CompletableFuture<PushAck> next = command(10);
    answer(1);
    assertThat(next).isCompleted();
  }

  @Test
  void holdWhoseCallerHasDiedEndsByTheClock() {
    VersionChange seal = VersionChange.seal(1, 1, 1);
    assertThat(queue.hold(seal, false)).isZero();
    ParameterRecord held = new ParameterRecord(1, DType.F32, Codec.F32, 8, 256, null);
    CompletableFuture<PushAck> push = queue.command(new byte[10], Set.of(held), 0);
    queue.releaseHeld();
    assertThat(entries).isEmpty();
    shard.nanos += TimeUnit.SECONDS.toNanos(2);
    queue.releaseHeld();
    answer(2); // the parameter is introduced before it
    assertThat(push).isCompleted();
    assertThat(queue.hold(VersionChange.seal(2, 1, 1), false)).isZero();
  }

  @Test
  void versionEndsWithStepsThatAreOnTheirWayAndNotWithLostOnes() {
    StepPart part = StepParts.numbered(1, 7, 0, 1, true, 0, 0);
    BlockPush nothing =
        new BlockPush(List.of(), Push.Operation.GRADIENT, List.of(), MemorySegment.NULL);
    var _ = queue.append(1, 1, part, nothing, Set.of());
    assertThat(queue.hold(VersionChange.seal(1, 1, 1), true)).isEqualTo(7);
    entries.remove().completeExceptionally(new Refusal(Reason.NOT_LEADER, "elected another"));
    queue.releaseHeld();
    assertThat(queue.hold(VersionChange.seal(2, 1, 1), true)).isZero();
  }

  /** Only the next step makes the shard whole, and that would wait for the version. */
  @Test
  void versionGivesWayWhenRanksGoOnFromAHalfMadeStep() {
    var _ = queue.hold(VersionChange.seal(1, 1, 1), true);
    CompletableFuture<PushAck> sealed = queue.gate().seal(1, 7, false);
    queue.releaseHeld();
    assertThat(sealed).isNotDone();

    BlockPush nothing =
        new BlockPush(List.of(), Push.Operation.GRADIENT, List.of(), MemorySegment.NULL);
    var _ = queue.append(1, 1, StepParts.numbered(1, 8, 0, 1, true, 0, 0), nothing, Set.of());
    queue.releaseHeld();

    assertThat(sealed.exceptionNow()).hasMessageContaining("step 7 stays half made");
    assertThat(entries).hasSize(1);
  }

  @Test
  void versionsKnowNothingOfStepsThatWereLostWithATerm() {
    OverlayWriter overlay = new OverlayWriter(new Log(), queue, () -> shard.nanos, () -> {});
    StepPart step = StepParts.numbered(1, 1, 0, 1, true, 0, 0);
    BlockPush push =
        new BlockPush(
            List.of(new Push.Tag(5, 1, 1)), Push.Operation.GRADIENT, List.of(), MemorySegment.NULL);
    assertThat(shard.state.overlay().push(1, 1, push, step, Map.of())).isEqualTo(Outcome.APPLIED);
    assertThat(overlay.hold(Map.of(), 1, VersionChange.seal(1, 1, 1), true)).isEqualTo(1);
    overlay.gate().giveUp(1);
    overlay.releaseHeld();
    assertThat(overlay.hold(Map.of(), 2, VersionChange.seal(2, 1, 1), true)).isZero();
  }

  @Test
  @Tag("long")
  void checkpointCopiesNoMoreBlocksThanTheLogTakes() {
    int blocks = 40;
    int elements = 1 << 18;
    ParameterRecord parameter =
        new ParameterRecord(1, DType.F32, Codec.F32, (long) blocks * elements, elements, null);
    Map<Long, ParameterRecord> parameters = Map.of(1L, parameter);
    MemorySegment ones = MemorySegment.ofArray(new float[elements]).fill((byte) 1);
    for (int i = 0; i < blocks; i++) {
      BlockPush.Part part = new BlockPush.Part(1, i, Codec.F32, (int) ones.byteSize(), new int[0]);
      BlockPush push = new BlockPush(List.of(), Push.Operation.ADD, List.of(part), ones);
      shard.state.overlay().push(1, 1, push, null, parameters);
    }
    var checkpoint = new OverlayCheckpoint(queue, 1, parameters, 1, 1).log();
    SingleServerNode.until("the checkpoint waits", () -> queue.length() > 5);
    while (applyNext(checkpoint)) {
      assertThat(queue.length()).isLessThan(10);
    }
    assertThat(checkpoint.join().blocks()).isEqualTo(blocks);
    assertThat(shard.state.dirtyBytes()).isGreaterThan((long) blocks * elements * Float.BYTES);
  }

  /** Applies and answers the next entry that the log is given; false: a checkpoint ended first. */
  private boolean applyNext(CompletableFuture<?> checkpoint) {
    SingleServerNode.until("an entry", () -> checkpoint.isDone() || !commands.isEmpty());
    if (checkpoint.isDone()) {
      return false;
    }
    long index = shard.state.appliedIndex() + 1;
    byte[] reply = shard.state.apply(1, index, commands.element().pieces());
    commands.remove().release();
    entries.remove().complete(new AppendResult(index, reply));
    return true;
  }

  private void applyAll(CompletableFuture<?> checkpoint) {
    while (applyNext(checkpoint)) {
      // The next entry.
    }
  }

  private void add(Push push) {
    assertThat(shard.state.overlay().push(1, 1, push, null, RECORDS)).isEqualTo(Outcome.APPLIED);
  }

  private void addRow(long key) {
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    Push.Tag tag = new Push.Tag(5, key, 1);
    add(new RowPush(tag, Push.Operation.ADD, 1, Codec.F32, new long[] {key}, one));
  }

  @Test
  void checkpointsLogAllRowsThoughTheCallerOfOneHasGivenItUp() {
    OverlayWriter overlay = new OverlayWriter(new Log(), queue, () -> shard.nanos, () -> {});
    addRow(1);
    var slow = overlay.checkpoint(MODEL, 1, RECORDS);
    slow.completeExceptionally(new TimeoutException());
    addRow(2);
    BlockPush.Part block = new BlockPush.Part(2, 0, Codec.F32, Float.BYTES, new int[0]);
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    add(new BlockPush(List.of(), Push.Operation.ADD, List.of(block), one));
    var next = overlay.checkpoint(MODEL, 1, RECORDS);
    applyAll(next);
    assertThat(next).isCompleted();
    shard.state.dropOverlay(2); // what is left is in the log
    List<Long> rows = new ArrayList<>();
    shard.state.rows().forEach(TABLE, (key, row) -> rows.add(key.key()));
    assertThat(rows).containsExactlyInAnyOrder(1L, 2L);
  }

  @Test
  void aModelIsChangedUntilACheckpointHasLoggedItsLastPush() {
    assertThat(shard.state.overlay().isChanged(1)).isFalse();
    addRow(1);
    OverlayCheckpoint early = new OverlayCheckpoint(queue, 1, RECORDS, 1, 2);
    addRow(2);
    applyAll(early.log());
    assertThat(shard.state.overlay().isChanged(1)).isTrue();
    applyAll(new OverlayCheckpoint(queue, 1, RECORDS, 1, 2).log());
    assertThat(shard.state.overlay().isChanged(1)).isFalse();
  }

  @Test
  void checkpointEndsWithItsTerm() {
    addRow(1);
    OverlayCheckpoint begun = new OverlayCheckpoint(queue, 1, RECORDS, 1, 2);
    shard.state.dropOverlay(++shard.term);
    var checkpoint = begun.log();
    applyAll(checkpoint);
    assertThat(checkpoint).isCompletedExceptionally();
    assertThat(shard.state.applied(5, 1)).as("the push of the lost row").isFalse();
  }

  @Test
  void queuedRowsOfACheckpointAreNotLoggedInALaterTerm() {
    for (int i = 0; i < 4; i++) {
      var _ = command(10);
    }
    addRow(1);
    var checkpoint = new OverlayCheckpoint(queue, 1, RECORDS, 1, 2).log();
    SingleServerNode.until("the rows wait", () -> queue.length() == 1);
    shard.term++;
    answer(1);
    SingleServerNode.until("their turn", () -> checkpoint.isDone() || commands.size() > 4);
    assertThat(commands).hasSize(4);
    assertThat(checkpoint).isCompletedExceptionally();
  }

  @Test
  void checkpointMakesRoomForTheStepThatAVersionWaitsFor() {
    OverlayWriter overlay = new OverlayWriter(new Log(), queue, () -> shard.nanos, () -> {});
    BlockPush nothing =
        new BlockPush(
            List.of(new Push.Tag(5, 1, 1)), Push.Operation.GRADIENT, List.of(), MemorySegment.NULL);
    StepPart part = StepParts.numbered(1, 1, 0, 2, true, 0, 0);
    assertThat(shard.state.overlay().push(1, 1, nothing, part, Map.of()))
        .isEqualTo(Outcome.APPLIED);
    assertThat(overlay.hold(RECORDS, 1, VersionChange.seal(1, 1, 2), true)).isEqualTo(1);
    CompletableFuture<PushAck> sealed = overlay.seal(1, 1, false);
    var checkpoint = overlay.checkpoint(MODEL, 1, RECORDS);
    applyAll(checkpoint);
    assertThat(checkpoint).isCompleted();
    assertThat(sealed).isNotDone();
  }

  @Test
  @Tag("long")
  void versionEndsWithAStepOfWhichAPartWaitsForRoom() {
    CompletableFuture<Void> room = new CompletableFuture<>();
    OverlayWriter overlay = new OverlayWriter(new Log(), queue, () -> shard.nanos, room::join);
    int elements = 1 << 18;
    ParameterRecord large = new ParameterRecord(3, DType.F32, Codec.F32, 1L << 30, elements, null);
    RefCountedMemory zeros = RefCountedMemory.allocate(0, 4L * elements);
    zeros.content().fill((byte) 0);
    CompletableFuture<PushAck> filling;
    int block = 0;
    do {
      BlockPush.Part part = new BlockPush.Part(3, block++, Codec.F32, 4 * elements, new int[0]);
      BlockPush push = new BlockPush(List.of(), Push.Operation.ADD, List.of(part), zeros);
      filling = overlay.append(1, 3, null, push, Set.of(large));
    } while (filling.isDone());
    BlockPush nothing =
        new BlockPush(
            List.of(new Push.Tag(5, 1, 1)),
            Push.Operation.GRADIENT,
            List.of(),
            RefCountedMemory.allocate(0, 0));
    CompletableFuture<PushAck> half =
        overlay.append(1, 1, StepParts.numbered(1, 1, 0, 2, true, 0, 0), nothing, Set.of());
    zeros.release();
    nothing.release();

    long step = overlay.hold(RECORDS, 1, VersionChange.seal(1, 1, 2), true);
    room.complete(null);
    half.join();
    assertThat(step).isEqualTo(shard.state.overlay().begunStep(1));
  }
}
