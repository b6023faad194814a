package io.tensorhold.server.training.quorum;

import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RoundLayout;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.MissingRanks;
import io.tensorhold.server.training.worker.Roster;
import io.tensorhold.wire.WireLimits;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The barrier of QUORUM models on one shard: it closes their rounds, and holds the answers that
 * wait for them.
 *
 * <p>No gradient waits here. A contribution is logged at once, as a step of its rank under ASP is,
 * and so counts once whatever is retried or killed. Applying it adds it to the open round of each
 * of its blocks, which is part of the block's optimizer state: a round takes the same memory
 * however many are in it, and is replicated, flushed and sealed with the weights.
 *
 * <p>What takes a clock and the live workers is decided here, and logged as a push that closes the
 * rounds of some blocks by their numbers; a repeated one changes nothing. This class only caches
 * what it reads in the blocks. A new leader finds the open rounds again with the retries of those
 * who wait, or with the next contribution.
 *
 * <p>Blocks decide separately, so a contribution may be in round r of one block and late for it in
 * another. That can't make workers wait for each other in a cycle, because only those wait for a
 * quorum that are on time. If a waits for b at a block, b's last gradient of it is in a round that
 * closed before a pulled the block. So b began its work before a did, and the worker that began
 * first waits for none that waits. This holds while workers send the same tensors, or the same
 * fragments in turn, and each gradient is in a round. A dropped one is not: if it were, a worker
 * that was late once could stay late, and be dropped for ever. {@link DeadlockDetector} ends the
 * cycles that arise otherwise.
 */
public final class QuorumBarrier {
  private static final Logger logger = LoggerFactory.getLogger(QuorumBarrier.class);

  private final PushSink sink;
  private final Roster roster;
  private final LongSupplier nanos;
  private final Map<BlockKey, OpenRound> open = new LinkedHashMap<>();

  /**
   * By live session that has joined under this leader, the positions of the tensors that it has
   * sent.
   */
  private final Map<Long, BitSet> sentSinceJoin = new HashMap<>();

  private final EnteringParts entering = new EnteringParts();
  private final LongAdder waited = new LongAdder();

  /** The acknowledgement of a contribution that is in the log. */
  static final class Answer {
    final ClientPush push;
    final long since;
    private final CompletableFuture<Void> free = new CompletableFuture<>();

    /** Number of rounds that it waits for. */
    private int rounds;

    private Answer(ClientPush push, long since) {
      this.push = push;
      this.since = since;
    }
  }

  /** The round that a block has: its number, whether it is without gradients, and its ranks. */
  private record Stored(long number, boolean empty, BitSet ranks, BitSet onTime) {
    /** Closing a round counts one step. Any other change is a restored optimizer state's. */
    boolean endsRound(OpenRound known) {
      return empty || number == known.number + 1;
    }
  }

  public QuorumBarrier(PushSink sink, Roster roster, LongSupplier nanos) {
    this.sink = sink;
    this.roster = roster;
    this.nanos = nanos;
  }

  /** Notes a new worker: where its rank is in a round already, that is of a former one. */
  public synchronized void joined(long session) {
    sentSinceJoin.putIfAbsent(session, new BitSet());
  }

  /**
   * Logs a contribution, then completes its {@link ClientPush#done}.
   *
   * @param term in which this server leads the shard
   * @param part the step as it is logged
   * @return completes when the worker may go on
   */
  public CompletableFuture<PushAck> contribute(ClientPush push, long term, StepPart part) {
    List<Part> parts = ((BlockPush) push.push()).parts();
    entering.add(parts);
    try {
      return sink.append(term, push.stepModel(), part, push.push(), push.parameters())
          .whenComplete((logged, failure) -> entering.remove(failure == null ? List.of() : parts))
          .thenCompose(
              logged -> {
                try {
                  push.done().complete(logged);
                  return enter(push, term).thenApply(logged::in);
                } finally {
                  entering.remove(parts);
                }
              });
    } catch (RuntimeException e) {
      entering.remove(parts);
      throw e;
    }
  }

  private Part closingPart(OpenRound round) {
    entering.of(round.parameter.id(), round.block).forEach(round::takeHyper);
    return round.closingPart();
  }

  /**
   * Closes the open rounds of the blocks that a push is about to assign. Their gradients may be
   * acknowledged, and must not move the new values later.
   */
  public void closeBefore(ClientPush assignment, long term) {
    Map<BlockKey, OpenRound> rounds = new LinkedHashMap<>();
    List<Part> parts = new ArrayList<>();
    for (Part part : ((BlockPush) assignment.push()).parts()) {
      Stored stored = withGradients(assignment.model().record(part.parameter()), part.block());
      BlockKey key = new BlockKey(part.parameter(), part.block());
      if (stored != null && !rounds.containsKey(key)) {
        synchronized (this) {
          OpenRound round = open.get(key);
          if (round == null) { // of a former leader, or of a version
            round =
                new OpenRound(
                    assignment.model(),
                    assignment.model().record(part.parameter()),
                    part.block(),
                    stored.number);
          }
          rounds.put(key, round);
          parts.add(closingPart(round).at(stored.number));
        }
      }
    }
    if (!parts.isEmpty()) {
      close(List.copyOf(rounds.values()), parts, term);
    }
  }

  /** The round of a block; null if it has none with gradients. */
  private @Nullable Stored withGradients(ParameterRecord parameter, int block) {
    try {
      Stored stored = parameter.rounds() == null ? null : stored(parameter, block);
      return stored == null || stored.empty ? null : stored;
    } catch (Refusal lost) { // an assignment is what replaces such a block
      return null;
    }
  }

  /** Looks at the rounds of a contribution that is applied; completes when it waits for none. */
  private CompletableFuture<PushAck.Rounds> enter(ClientPush push, long term) {
    Answer answer = new Answer(push, nanos.getAsLong());
    List<Runnable> unlocked = new ArrayList<>();
    PushAck.Rounds met;
    try {
      met = enter(answer, term, unlocked);
    } finally {
      unlocked.forEach(Runnable::run);
    }
    return answer
        .free
        .whenComplete((free, why) -> waited.add(nanos.getAsLong() - answer.since))
        .thenApply(free -> met);
  }

  private synchronized PushAck.Rounds enter(Answer answer, long term, List<Runnable> unlocked) {
    ClientPush push = answer.push;
    BitSet sent = sentSinceJoin.get(push.session());
    BitSet live = live(push.modelId());
    List<OpenRound> rounds = new ArrayList<>();
    boolean behind = false;
    for (Part part : ((BlockPush) push.push()).parts()) {
      ParameterRecord parameter = push.model().record(part.parameter());
      if (sent != null) {
        sent.set(position(push, parameter));
      }
      Stored stored = stored(parameter, part.block());
      OpenRound round = known(push, parameter, part.block(), stored, unlocked);
      int before = answer.rounds;
      if (round != null) {
        rounds.add(round);
        round.term = Math.max(round.term, term);
        if (round.ranks.get(push.rank())) { // a repetition may be of an earlier round
          round.takeHyper(part);
        }
        if (round.hasQuorum(live, answer.since)
            || (round.isOnTime(part) && round.ranks.get(push.rank()))) {
          round.answers.add(answer);
          answer.rounds++;
        }
      }
      behind |= answer.rounds == before && !part.absent() && part.staleness(stored.number) > 0;
    }
    PushAck.Rounds met = new PushAck.Rounds(answer.rounds > 0, behind);
    if (answer.rounds == 0) {
      answer.free.complete(null);
    }
    closeDue(rounds, live, unlocked);
    return met;
  }

  /**
   * The open round of a block as the shard has it now; null if it has no gradient. The answers of
   * an earlier one are released.
   *
   * @param unlocked receives what is to be done without the lock
   */
  private @Nullable OpenRound known(
      ClientPush push,
      ParameterRecord parameter,
      int block,
      Stored stored,
      List<Runnable> unlocked) {
    BlockKey key = new BlockKey(parameter.id(), block);
    OpenRound known = open.get(key);
    if (known != null && stored.endsRound(known)) {
      end(known, null, unlocked);
    }
    if (stored.empty) {
      return null;
    }
    OpenRound round = open.get(key);
    if (round == null) {
      round = new OpenRound(push.model(), parameter, block, stored.number);
      open.put(key, round);
      Map<Integer, WorkerSession> workers = roster.of(push.modelId());
      for (int rank : stored.ranks.stream().toArray()) {
        WorkerSession worker = workers.get(rank);
        BitSet sent = worker == null ? new BitSet() : sentSinceJoin.get(worker.getSession());
        round.former.set(rank, sent != null && !sent.get(position(push, parameter)));
      }
    }
    round.number = stored.number;
    round.entered(push.rank(), stored.ranks, stored.onTime);
    return round;
  }

  private static int position(ClientPush push, ParameterRecord parameter) {
    return Math.toIntExact(parameter.id() - push.stepModel());
  }

  private Stored stored(ParameterRecord parameter, int block) {
    BlockBuffer buffer = sink.state().read(parameter, block);
    try {
      MemorySegment round = RoundLayout.of(buffer.memory());
      return new Stored(
          BlockLayout.step(buffer.memory()),
          RoundLayout.weight(round) == 0,
          RoundLayout.ranks(round),
          RoundLayout.onTime(round));
    } finally {
      buffer.release();
    }
  }

  /** Forgets a round; its answers are released, or refused if there is a failure. */
  private void end(OpenRound round, @Nullable Throwable failure, List<Runnable> unlocked) {
    open.remove(new BlockKey(round.parameter.id(), round.block), round);
    release(round, failure, unlocked);
  }

  private static void release(
      OpenRound round, @Nullable Throwable failure, List<Runnable> unlocked) {
    for (Answer answer : round.answers) {
      if (failure != null) {
        unlocked.add(() -> answer.free.completeExceptionally(failure));
      } else if (--answer.rounds == 0) {
        unlocked.add(() -> answer.free.complete(null));
      }
    }
    round.answers.clear();
  }

  private BitSet live(long modelId) {
    BitSet live = new BitSet();
    roster.of(modelId).keySet().forEach(live::set);
    return live;
  }

  /** Closes those rounds of one model that are due, in pushes that a log entry can take. */
  private void closeDue(Collection<OpenRound> rounds, BitSet live, List<Runnable> unlocked) {
    long now = nanos.getAsLong();
    List<List<OpenRound>> pushes = new ArrayList<>();
    long touched = 0;
    OpenRound overdue = null;
    for (OpenRound round : rounds) {
      if (round.closing || !round.isDue(live, now)) {
        continue;
      }
      round.closing = true;
      overdue = round.hasQuorum(live, now) ? overdue : round;
      long bytes = round.parameter.blockBytes(round.block);
      if (pushes.isEmpty()
          || pushes.getLast().size() == WireLimits.PUSH_BATCH_BLOCKS
          || touched + bytes > Limits.TOUCHED_BYTES) {
        pushes.add(new ArrayList<>());
        touched = 0;
      }
      pushes.getLast().add(round);
      touched += bytes;
    }
    if (overdue != null) {
      logger.warn(
          "round {} of {} of model \"{}\" lacks {} {}: it closes without its quorum",
          overdue.number + 1,
          overdue.model.name(overdue.parameter.id()),
          overdue.spec().getName(),
          roster.describe(overdue.modelId(), overdue.awaited(live, now).stream().boxed().toList()),
          overdue.deadlocked
              ? "while all workers wait, at different tensors or blocks"
              : "after %d ms".formatted(Roster.patience(overdue.spec()) / 1_000_000));
    }
    for (List<OpenRound> some : pushes) {
      List<Part> parts = some.stream().map(this::closingPart).toList();
      long term = some.getFirst().term;
      unlocked.add(() -> close(some, parts, term));
    }
  }

  private void close(List<OpenRound> rounds, List<Part> parts, long term) {
    Set<ParameterRecord> parameters = new LinkedHashSet<>();
    rounds.forEach(round -> parameters.add(round.parameter));
    BlockPush push = new BlockPush(List.of(), Operation.CLOSE_ROUND, parts, MemorySegment.NULL);
    long model = ParameterIds.of(rounds.getFirst().model.model()).first();
    CompletableFuture<PushAck> logged;
    try {
      logged = sink.append(term, model, null, push, parameters);
    } catch (RuntimeException e) {
      logged = CompletableFuture.failedFuture(e);
    }
    var _ = logged.whenComplete((done, failure) -> settle(rounds));
  }

  /** Reads what the log has made of rounds; the next sweep sees to those that are still open. */
  private void settle(List<OpenRound> rounds) {
    List<Runnable> unlocked = new ArrayList<>();
    synchronized (this) {
      for (OpenRound round : rounds) {
        round.closing = false;
        try {
          Stored stored = stored(round.parameter, round.block);
          if (stored.endsRound(round)) {
            end(round, null, unlocked);
          } else {
            round.number = stored.number;
          }
        } catch (RuntimeException unreadable) { // the model is deleted, or the block is lost
          end(round, unreadable, unlocked);
        }
      }
    }
    unlocked.forEach(Runnable::run);
  }

  /** Refuses the answers of terms other than the one in which this server leads. */
  public void drop(Leadership now, Refusal refusal) {
    List<Runnable> unlocked = new ArrayList<>();
    synchronized (this) {
      if (!now.leads()) {
        sentSinceJoin.clear();
      }
      for (OpenRound round : List.copyOf(open.values())) {
        if (!now.leads() || round.term != now.term()) {
          end(round, refusal, unlocked);
        }
      }
    }
    unlocked.forEach(Runnable::run);
  }

  /** Closes the rounds whose time has come, or whose missing workers have gone. */
  public void sweep() {
    List<Runnable> unlocked = new ArrayList<>();
    synchronized (this) {
      Map<Long, List<OpenRound>> byModel = new LinkedHashMap<>();
      sentSinceJoin.keySet().removeIf(roster::ended);
      Map<Long, Boolean> ended = new HashMap<>();
      for (OpenRound round : open.values()) {
        byModel.computeIfAbsent(round.modelId(), _ -> new ArrayList<>()).add(round);
        for (Answer answer : List.copyOf(round.answers)) {
          long session = answer.push.session();
          if (ended.computeIfAbsent(session, roster::ended)) {
            round.answers.remove(answer);
            unlocked.add(() -> answer.free.completeExceptionally(PushRefusals.ended(session)));
          }
        }
      }
      byModel.forEach((model, rounds) -> closeDue(rounds, live(model), unlocked));
    }
    unlocked.forEach(Runnable::run);
  }

  /** Raises the entries of models to the nanoseconds for which their oldest answers have waited. */
  public synchronized void longestWaits(Map<Long, Long> byModel) {
    long now = nanos.getAsLong();
    for (OpenRound round : open.values()) {
      if (!round.answers.isEmpty()) {
        byModel.merge(round.modelId(), now - round.answers.getFirst().since, Math::max);
      }
    }
  }

  /**
   * Closes the rounds of a model that steps of a deadlock wait for.
   *
   * <p>Where late gradients are dropped, a round without its quorum first only releases its
   * answers. Closing it would drop the next gradient of those that it lacks, which would run into
   * the same deadlock: they would never count in this fragment.
   *
   * @param inGrace only those that have their quorum
   */
  public void breakDeadlock(long modelId, Deadlock deadlock, boolean inGrace) {
    List<Runnable> unlocked = new ArrayList<>();
    synchronized (this) {
      BitSet live = live(modelId);
      long now = nanos.getAsLong();
      List<OpenRound> rounds =
          open.values().stream()
              .filter(round -> round.modelId() == modelId)
              .filter(round -> !inGrace || round.hasQuorum(live, now))
              .filter(round -> round.answers.stream().anyMatch(one -> deadlock.has(one.push)))
              .toList();
      for (OpenRound round : rounds) {
        if (inGrace || round.keptOpen || !round.spec().getQuorum().getDropLate()) {
          round.deadlocked = true;
        } else {
          round.keptOpen = true;
          release(round, null, unlocked);
        }
      }
      closeDue(rounds, live, unlocked);
    }
    unlocked.forEach(Runnable::run);
  }

  /** Total nanoseconds that answers have waited. */
  public long waitedNanos() {
    return waited.sum();
  }

  /** The messages of a model's steps that wait now, each with the ranks that it waits for. */
  public synchronized List<StepWait> waits(long model) {
    Map<Answer, BitSet> missing = new LinkedHashMap<>();
    BitSet live = null;
    for (OpenRound round : open.values()) {
      if (!round.answers.isEmpty() && round.answers.getFirst().push.stepModel() == model) {
        live = live == null ? live(round.modelId()) : live;
        BitSet ofRound = round.closing ? new BitSet() : round.awaited(live, nanos.getAsLong());
        round.answers.forEach(
            answer -> missing.computeIfAbsent(answer, _ -> new BitSet()).or(ofRound));
      }
    }
    List<StepWait> waits = new ArrayList<>();
    MissingRanks names = new MissingRanks();
    missing.forEach(
        (answer, ranks) ->
            waits.add(
                StepWait.newBuilder()
                    .setStep(answer.push.ofStep().number())
                    .setPart(answer.push.ofStep().message().part())
                    .addWaiting(answer.push.rank())
                    .addAllMissing(names.ofWait(ranks))
                    .setAgeMs((nanos.getAsLong() - answer.since) / 1_000_000)
                    .build()));
    return waits;
  }
}
