package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.AppendResult;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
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
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The queue of pushes to the log of one shard, which joins small ones into one entry. Order is
 * kept.
 *
 * <p>While entries are being replicated, pushes accumulate; the next entry takes all of them, up to
 * {@value #JOINED_BYTES} bytes. So a single push is sent at once, and under load the log's cost is
 * shared (group commit). When an entry fails, everything behind it fails too: a later push must not
 * overtake an earlier one of the same stream.
 *
 * <p>The rows of a BSP step come in one message for each table, too slowly to accumulate. Small
 * ones wait for the step's last message, or for the next {@link #releaseHeld} if that stays away.
 */
public final class PushQueue implements PushSink {
  /** Entries that are being replicated at once: enough to keep the disk and the followers busy. */
  private static final int ENTRIES_IN_FLIGHT = 4;

  /**
   * From this size on a push waits for the entry before it, and later pushes join its entry: an
   * entry costs about as much as a MiB of its bytes.
   */
  private static final int PATIENT_BYTES = 256 << 10;

  /** Bytes of an entry past which no further push joins it. */
  static final int JOINED_BYTES = 4 << 20;

  private static final long ANY_TERM = -1;

  private final ShardLog log;
  private final DiskClaims disk;

  /** Its lock guards the queue. */
  private final VersionGate gate;

  private final ArrayDeque<Waiting> waiting = new ArrayDeque<>();

  /** Entries that are being replicated. */
  private final Set<List<Waiting>> underWay = Collections.newSetFromMap(new IdentityHashMap<>());

  private boolean sending;

  /** While this is positive, what is in the queue waits for so many more bytes of its step. */
  private long patience;

  /**
   * Failed entries whose pushes are being answered. A push that comes meanwhile may be of a stream
   * whose earlier push failed: it is refused, too.
   */
  private int failing;

  /**
   * A command that is not in the log yet.
   *
   * @param term the only one in which it may be appended, or {@link #ANY_TERM}
   * @param stepPart the part of a step that the push is; null: none
   * @param tags of the pushes that it stands for
   */
  private record Waiting(
      PushQueue queue,
      long term,
      LogEntry command,
      Set<ParameterRecord> parameters,
      long touched,
      @Nullable StepPart stepPart,
      List<Push.Tag> tags,
      CompletableFuture<PushAck> done)
      implements VersionGate.Turn {
    @Override
    public void pass() {
      if (queue.waiting.isEmpty()) {
        queue.patience = PATIENT_BYTES;
      }
      queue.waiting.add(this);
      queue.patience = isFollowed() ? queue.patience - command.size() : 0;
    }

    private boolean isRepeated(ShardState state) {
      return !tags.isEmpty()
          && tags.stream().allMatch(tag -> state.applied(tag.session(), tag.seq()));
    }

    /**
     * Whether it has rows of a step whose ranks all send more without waiting for its answer. They
     * may order tables differently, and then no mean ends the last message of each.
     */
    private boolean isFollowed() {
      return stepPart != null
          && stepPart.together()
          && stepPart.rows() != null
          && stepPart.factors() == null
          && !stepPart.messages().isEmpty()
          && stepPart.messages().stream().allMatch(one -> one.part() + 1 < one.parts());
    }
  }

  /** The queue of a shard, with a clock by which holds for a version end. */
  public PushQueue(ShardLog log, DiskClaims disk, LongSupplier nanos) {
    this.log = log;
    this.disk = disk;
    this.gate = new VersionGate(log, nanos, () -> true);
  }

  /** Refuses work that began in a term in which this server no longer leads the shard. */
  void requireLead(long term) {
    Leadership now = log.leadership();
    if (!now.leads() || now.term() != term) {
      throw now.notLeader();
    }
  }

  /** Holds pushes while a version is sealed. */
  public VersionGate gate() {
    return gate;
  }

  @Override
  public ShardState state() {
    return log.state();
  }

  @Override
  public @Nullable Outcome objection(StepPart stepPart, Push push) {
    return log.state().rejection(push, stepPart);
  }

  /** Queues a push; the log introduces parameters that the shard does not know yet. */
  @Override
  public CompletableFuture<PushAck> append(
      long term,
      long model,
      @Nullable StepPart stepPart,
      Push push,
      Set<ParameterRecord> parameters) {
    long touched =
        switch (push) {
          case BlockPush blocks -> touched(blocks, parameters);
          case RowPush rows -> (long) rows.keys().length * parameters.iterator().next().rowBytes();
        };
    // Another leader may have made the step since, and a mean that ends no message can't tell.
    boolean mean = stepPart != null && stepPart.together();
    LogEntry entry = LogEntry.of(stepPart, push);
    return command(mean ? term : ANY_TERM, entry, parameters, touched, stepPart, push.tags());
  }

  private static long touched(BlockPush push, Set<ParameterRecord> parameters) {
    Map<Long, ParameterRecord> byId = HashMap.newHashMap(parameters.size());
    parameters.forEach(parameter -> byId.put(parameter.id(), parameter));
    long touched = 0;
    for (BlockPush.Part part : push.parts()) {
      ParameterRecord parameter = byId.get(part.parameter());
      touched += parameter == null ? 0 : parameter.blockBytes(part.block());
    }
    return touched;
  }

  /** Queues an entry of one command; it may be joined with others. */
  public CompletableFuture<PushAck> command(
      byte[] command, Set<ParameterRecord> parameters, long touched) {
    return command(ANY_TERM, LogEntry.of(command), parameters, touched);
  }

  /**
   * Queues an entry of one command, which it takes over. It fails if its turn comes in another
   * term: what an overlay had must not be logged over the pushes of later leaders.
   */
  public CompletableFuture<PushAck> command(
      long term, LogEntry command, Set<ParameterRecord> parameters, long touched) {
    return command(term, command, parameters, touched, null, List.of());
  }

  private CompletableFuture<PushAck> command(
      long term,
      LogEntry command,
      Set<ParameterRecord> parameters,
      long touched,
      @Nullable StepPart stepPart,
      List<Push.Tag> tags) {
    Waiting push =
        new Waiting(
            this, term, command, parameters, touched, stepPart, tags, new CompletableFuture<>());
    if (command.size() > Limits.ENTRY_BYTES) { // here, where it fails alone
      command.release();
      push.done.completeExceptionally(tooLarge(command.size()));
      return push.done;
    }
    boolean refused;
    synchronized (gate) {
      refused = failing > 0;
      if (!refused && !gate.holdsBack(stepPart, parameters, () -> push)) {
        push.pass();
      }
    }
    if (refused) {
      command.release();
      push.done.completeExceptionally(
          new Refusal(Reason.UNAVAILABLE, "the log has just refused pushes before this one"));
    } else {
      send();
    }
    return push.done;
  }

  /**
   * Begins to hold the pushes to a model; see {@link VersionGate#hold}.
   *
   * @return the latest step of which a part has passed, if together
   */
  public long hold(VersionChange version, boolean together) {
    LogEntry command = LogEntry.of(EntryFormat.version(version));
    CompletableFuture<PushAck> sealed = new CompletableFuture<>();
    Waiting seal = new Waiting(this, ANY_TERM, command, Set.of(), 0, null, List.of(), sealed);
    synchronized (gate) {
      long begun = together ? latestStep(version.first()) : 0;
      gate.hold(version, together, begun, seal, sealed);
      return begun;
    }
  }

  /** The latest step that ranks make together of which something is applied or on its way. */
  private long latestStep(long model) {
    return Stream.concat(underWay.stream().flatMap(List::stream), waiting.stream())
        .map(Waiting::stepPart)
        .filter(step -> step != null && step.together() && step.model() == model)
        .mapToLong(StepPart::step)
        .reduce(begunStep(model), Math::max);
  }

  /** Seals a version behind all pushes that were not held; see {@link VersionGate#seal}. */
  public CompletableFuture<PushAck> seal(long version, long step, boolean unfinished) {
    CompletableFuture<PushAck> sealed = gate.seal(version, step, unfinished);
    releaseHeld();
    return sealed;
  }

  /** Queues what is held no more. */
  public void releaseHeld() {
    gate.open();
    synchronized (gate) {
      patience = 0;
    }
    send();
  }

  /** Appends entries, one thread at a time, so that the log has them in order. */
  private void send() {
    while (true) {
      List<Waiting> batch;
      synchronized (gate) {
        if (sending
            || waiting.isEmpty()
            || patience > 0
            || underWay.size() >= entriesInFlight(waiting.peek())) {
          return;
        }
        sending = true;
        batch = gather();
        underWay.add(batch);
      }
      CompletableFuture<AppendResult> appended;
      try {
        appended = append(batch);
      } catch (RuntimeException | OutOfMemoryError e) { // or nothing is ever sent again
        appended = CompletableFuture.failedFuture(e);
      }
      var _ = appended.whenComplete((done, failure) -> end(batch, done, failure));
      long pause = log.pauseNanos();
      if (pause > 0) {
        CompletableFuture.delayedExecutor(pause, TimeUnit.NANOSECONDS, Thread::startVirtualThread)
            .execute(this::endPause);
        return;
      }
      synchronized (gate) {
        sending = false; // only now: of an entry that was refused at once the end is known
      }
    }
  }

  private void endPause() {
    synchronized (gate) {
      sending = false;
    }
    send();
  }

  /** Pushes that are not in the log yet, without those that are on their way to it. */
  public int length() {
    synchronized (gate) {
      return waiting.size();
    }
  }

  private static int entriesInFlight(Waiting next) {
    return next.command.size() < PATIENT_BYTES ? ENTRIES_IN_FLIGHT : 1;
  }

  private List<Waiting> gather() {
    List<Waiting> pushes = new ArrayList<>();
    long bytes = 1;
    long touched = 0;
    while (!waiting.isEmpty()) {
      Waiting next = waiting.peek();
      if (!pushes.isEmpty()
          && (bytes + next.command.size() > JOINED_BYTES
              || touched + next.touched > Limits.TOUCHED_BYTES)) {
        break;
      }
      pushes.add(waiting.remove());
      bytes += next.command.size();
      touched += next.touched;
      if (next.touched == 0 && EntryFormat.isVersion(next.command)) {
        break; // rows have log indexes alone to say whether they changed before the seal or after
      }
    }
    return pushes;
  }

  private CompletableFuture<AppendResult> append(List<Waiting> batch) {
    ShardState state = log.state();
    Set<ParameterRecord> unknown = new LinkedHashSet<>();
    List<LogEntry> commands = new ArrayList<>();
    for (Waiting push : batch) {
      commands.add(push.command);
      for (ParameterRecord parameter : push.parameters) {
        if (state.parameter(parameter.id()) == null) {
          unknown.add(parameter);
        }
      }
    }
    for (ParameterRecord parameter : unknown) {
      commands.addFirst(LogEntry.of(EntryFormat.register(parameter)));
    }
    LogEntry entry = LogEntry.join(commands);
    long space;
    try {
      if (entry.size() > Limits.ENTRY_BYTES) {
        throw tooLarge(entry.size());
      }
      for (Waiting push : batch) {
        if (push.term != ANY_TERM) {
          requireLead(push.term);
        }
      }
      space = claimSpace(batch, entry.size());
    } catch (RuntimeException refused) {
      entry.release();
      throw refused;
    }
    int registers = unknown.size();
    CompletableFuture<AppendResult> appended;
    try {
      appended = log.append(entry);
    } catch (RuntimeException | OutOfMemoryError e) {
      disk.release(space);
      throw e;
    }
    return appended
        .whenComplete((_, _) -> disk.release(space))
        .thenApply(done -> skip(done, registers));
  }

  /** Claims disk space for an entry; returns how much. */
  private long claimSpace(List<Waiting> batch, int entryBytes) {
    long touched = batch.stream().mapToLong(Waiting::touched).sum();
    if (touched == 0) {
      return 0;
    }
    long space = entryBytes + 2 * touched; // a version may keep the old blocks
    try {
      disk.claim(space);
      return space;
    } catch (Refusal full) { // which would say of pushes that were applied that they were not
      if (batch.stream().allMatch(push -> push.isRepeated(log.state()))) {
        return 0;
      }
      throw full;
    }
  }

  private static Refusal tooLarge(int bytes) {
    return new Refusal(
            Reason.LIMIT,
            "a push makes a log entry of %d bytes, limit=%d: send fewer blocks at once"
                .formatted(bytes, Limits.ENTRY_BYTES))
        .with("limit-name", "entry-bytes")
        .with("value", bytes)
        .with("limit", Limits.ENTRY_BYTES);
  }

  private static AppendResult skip(AppendResult done, int registers) {
    byte[] reply = done.reply();
    return new AppendResult(done.index(), Arrays.copyOfRange(reply, registers, reply.length));
  }

  private void end(List<Waiting> batch, @Nullable AppendResult done, @Nullable Throwable failure) {
    List<Waiting> failed = new ArrayList<>();
    synchronized (gate) {
      underWay.remove(batch);
      if (failure != null) {
        failing++;
        gate.giveUpAll();
        failed.addAll(waiting);
        waiting.clear();
      } else {
        gate.open();
      }
    }
    long term = log.leadership().term();
    for (int i = 0; i < batch.size(); i++) {
      CompletableFuture<PushAck> push = batch.get(i).done;
      if (done == null) {
        push.completeExceptionally(cause(failure));
      } else {
        try {
          push.complete(PushAck.of(Outcome.of(done.reply()[i]), done.index(), term));
        } catch (Refusal refused) {
          push.completeExceptionally(refused);
        }
      }
    }
    for (Waiting push : failed) {
      push.command.release();
      push.done.completeExceptionally(cause(failure));
    }
    if (failure != null) {
      synchronized (gate) {
        failing--;
      }
    }
    send();
  }

  private static Throwable cause(@Nullable Throwable failure) {
    Throwable cause = failure;
    while (cause instanceof CompletionException && cause.getCause() != null) {
      cause = cause.getCause();
    }
    return cause == null ? new IllegalStateException("no reply") : cause;
  }
}
