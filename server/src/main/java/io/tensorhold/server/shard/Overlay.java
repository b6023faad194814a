package io.tensorhold.server.shard;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.block.BlockOverlay;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Command.AppliedPushes;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.ModelSteps;
import io.tensorhold.server.shard.metadata.NumberedStep;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.shard.metadata.SessionTable;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.metadata.StepTable;
import io.tensorhold.server.shard.row.RowOverlay;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.wire.RowRange;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.LongConsumer;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Changes to CHECKPOINTED models since their last checkpoint: blocks, rows, applied pushes, and the
 * progress of ranks. They exist in the memory of one leader during one term, outside the replicated
 * state.
 *
 * <p>A checkpoint logs them. A change of term drops what came after it: those pushes never
 * happened, so they can be sent again, and the ranks continue from the last checkpoint. Applied
 * pushes are tracked for each model separately, because a checkpoint of one says nothing about the
 * others.
 *
 * <p>Public methods are atomic with those of {@link ShardState}; the others run under its lock.
 */
public final class Overlay {
  private final ShardState state;
  private final ShardMetadata logged;
  private final BlockOverlay blocks;
  private final RowOverlay rows;
  private final TreeMap<Long, SessionTable> sessions = new TreeMap<>(Long::compareUnsigned);
  private final StepTable steps = new StepTable();
  private volatile long term;
  private long pushes;
  private volatile long bytes;

  /** By model with pushes that no checkpoint has logged, a number that each of them changes. */
  private final Map<Long, Long> changes = new HashMap<>();

  private long changesOfAll;
  private volatile LongConsumer lost = _ -> {};

  Overlay(ShardState state, ShardMetadata logged, BlockOverlay blocks, RowOverlay rows) {
    this.state = state;
    this.logged = logged;
    this.blocks = blocks;
    this.rows = rows;
  }

  /** Has the bytes told, under the shard's lock, that a change of term drops. */
  public void onLoss(LongConsumer listener) {
    lost = listener;
  }

  private <T extends @Nullable Object> T read(Supplier<T> reading) {
    synchronized (state) {
      state.requireOpen();
      return reading.get();
    }
  }

  /** Size of its blocks and rows; needs no lock. */
  public long bytes() {
    return bytes;
  }

  void count() {
    bytes = blocks.bytes() + rows.bytes();
  }

  /** Whether a model has pushes that no checkpoint has logged. */
  public boolean isChanged(long model) {
    return lastChange(model) != 0;
  }

  /** Names the latest push to a model for {@link #loggedUpTo}; 0 if all are logged. */
  public long lastChange(long model) {
    return read(() -> changes.getOrDefault(model, 0L));
  }

  /** Notes that a checkpoint has logged all that a model had at a {@link #lastChange}. */
  public void loggedUpTo(long model, long change) {
    synchronized (state) {
      changes.remove(model, change);
    }
  }

  /** Whether there are changes of another term, or may be; needs no lock. */
  boolean isOf(long otherTerm) {
    return term == otherTerm;
  }

  /**
   * Begins a term: changes of an earlier term are dropped.
   *
   * @param newTerm negative if another server leads
   * @throws Refusal UNAVAILABLE if a later term has begun: its pushes are acknowledged, and nobody
   *     would learn of their loss
   */
  void enter(long newTerm) {
    if (newTerm >= 0 && newTerm < term) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "the request began in term %d of the shard, which is in term %d now: try again"
              .formatted(newTerm, term));
    }
    if (newTerm != term) {
      long dropped = blocks.bytes() + rows.bytes();
      clear();
      sessions.clear();
      steps.clear();
      changes.clear();
      term = newTerm;
      if (dropped > 0) {
        lost.accept(dropped);
      }
    }
  }

  /**
   * Applies a push without logging it.
   *
   * @param leaderTerm changes of an earlier term are dropped first
   * @param model id as in {@link StepPart}
   * @param step that the push is a part of
   * @param parameters that the push names, which was validated against them
   */
  public Outcome push(
      long leaderTerm,
      long model,
      Push push,
      @Nullable StepPart step,
      Map<Long, ParameterRecord> parameters) {
    synchronized (state) {
      Outcome rejection = rejection(leaderTerm, model, push, step);
      if (rejection != null) {
        return rejection;
      }
      Push rest = step == null ? push : steps.remaining(step, push);
      changes.put(model, ++changesOfAll); // before: a push may fail when it has changed something
      switch (rest) {
        case BlockPush ofBlocks -> blocks.apply(ofBlocks, parameters, pushes);
        case RowPush ofRows ->
            rows.apply(ofRows, Objects.requireNonNull(parameters.get(ofRows.table())), pushes);
      }
      applied(model, push, step);
      count();
      return Outcome.APPLIED;
    }
  }

  /** The outcome of a push that would not be applied now; null if it would be. */
  public @Nullable Outcome rejection(
      long leaderTerm, long model, Push push, @Nullable StepPart step) {
    return read(
        () -> {
          enter(leaderTerm);
          return rejection(model, push, step);
        });
  }

  @Nullable Outcome rejection(long model, Push push, @Nullable StepPart step) {
    if (logged.dropped.contains(model)) {
      return Outcome.INVALID;
    }
    SessionTable ofModel = sessions.get(model);
    for (Tag tag : push.tags()) {
      Outcome rejection = ofModel == null ? null : ofModel.rejection(tag.session(), tag.seq());
      if (rejection == null) {
        rejection = logged.sessions.rejection(tag.session(), tag.seq());
      }
      if (rejection != null) {
        return rejection;
      }
    }
    if (step == null) {
      return null;
    }
    if (!steps.contains(model)) { // it continues from the last checkpoint
      steps.put(model, logged.steps.copy(model));
    }
    return steps.rejection(step, push);
  }

  /** Records a push that was not rejected. */
  void applied(long model, Push push, @Nullable StepPart step) {
    pushes++;
    sessions.computeIfAbsent(model, id -> new SessionTable()).applied(push.tags(), pushes);
    if (step != null) {
      steps.applied(step, push);
    }
  }

  /** Whether pushes of a session are recorded. */
  boolean contains(long session) {
    return sessions.values().stream().anyMatch(ofModel -> ofModel.contains(session));
  }

  /** Those of its own tables, and those of the log's that have no later pushes here. */
  List<Long> abandonedSessions() {
    List<Long> abandoned = new ArrayList<>(logged.sessions.abandoned());
    abandoned.removeIf(this::contains);
    sessions.values().forEach(ofModel -> abandoned.addAll(ofModel.abandoned()));
    return abandoned.stream().distinct().toList();
  }

  /** Removes sessions that the log has expired. */
  void remove(SessionRange expired) {
    sessions.values().forEach(ofModel -> ofModel.remove(expired));
  }

  void claim(Command.Claim claim) {
    if (steps.contains(claim.model())) {
      steps.claim(claim);
    }
  }

  private ModelSteps stepsOf(long model) {
    return (steps.contains(model) ? steps : logged.steps).get(model);
  }

  /** Progress of a model's ranks, in the overlay or, if it has none of the model, in the log. */
  public Map<Integer, RankProgress> ranks(long model) {
    return read(() -> stepsOf(model).ranks());
  }

  /** Progress of one rank; null if the shard does not know it. */
  public @Nullable RankProgress rank(long model, int rank) {
    return read(() -> stepsOf(model).rank(rank));
  }

  /** See {@link ModelSteps#numberedStep}. */
  public @Nullable NumberedStep numberedStep(long model, int rank, boolean together) {
    return read(() -> stepsOf(model).numberedStep(rank, together));
  }

  /** See {@link ModelSteps#newestSession}. */
  public long newestSession(long model) {
    return read(() -> stepsOf(model).newestSession());
  }

  /** See {@link ModelSteps#base}. */
  public long base(long model, int rank, boolean together) {
    return read(() -> stepsOf(model).base(rank, together));
  }

  /** The last step that all ranks of a model have completed together. */
  public long closedStep(long model) {
    return read(() -> stepsOf(model).closedStep());
  }

  /** The latest step of a model of which a part was applied. */
  public long begunStep(long model) {
    return read(() -> stepsOf(model).begunStep());
  }

  /** The ranks that a step in progress can still have; see {@link ModelSteps#members}. */
  public @Nullable Set<Integer> members(long model, long step) {
    return read(() -> stepsOf(model).members(step));
  }

  /** See {@link ModelSteps#openBlocks}. */
  public @Nullable Map<Long, BitSet> openBlocks(long model, long step, int rank) {
    return read(() -> stepsOf(model).openBlocks(step, rank));
  }

  /**
   * Positions of the blocks of a push, or of the ranges of its rows, that a step which ranks make
   * together has already.
   */
  public BitSet applied(long model, long step, Push push, List<RowRange> ranges) {
    return read(() -> stepsOf(model).applied(step, push, ranges));
  }

  /** Numbers of the messages that are applied of a step which a rank's session has under way. */
  public BitSet endedMessages(long model, long step, int rank, long session, int parts) {
    return read(() -> stepsOf(model).endedMessages(step, rank, session, parts));
  }

  /** Whether a step was made before the present holder of a rank claimed it. */
  public boolean isInherited(long model, long step, int rank) {
    return read(() -> stepsOf(model).isInherited(step, rank));
  }

  /** See {@link ModelSteps#isSkippedByFormer}. */
  public boolean isSkippedByFormer(long model, long step, int rank) {
    return read(() -> stepsOf(model).isSkippedByFormer(step, rank));
  }

  /** Whether a step that ranks have made together is known to lack a block of a push. */
  public boolean madeWithout(long model, long step, Push push) {
    return read(() -> stepsOf(model).madeWithout(step, push));
  }

  /** The scale factors of a model's latest step; null if it has none, or the step is another. */
  public @Nullable ScaleFactors factors(long model, long step) {
    return read(() -> stepsOf(model).factors(step));
  }

  /**
   * The entries that log the progress of a model's ranks, the applied pushes of its sessions and
   * the expired sessions at a checkpoint, in this order.
   */
  public List<byte[]> checkpoint(long model) {
    return read(
        () -> {
          List<byte[]> entries = new ArrayList<>();
          if (steps.contains(model)) {
            entries.add(EntryFormat.steps(model, steps.checkpointed(model)));
          }
          SessionTable ofModel = sessions.getOrDefault(model, new SessionTable());
          List<AppliedPushes> entry = new ArrayList<>();
          int bytes = 0;
          for (AppliedPushes ofSession : ofModel.all()) {
            if (bytes > 0 && bytes + ofSession.bytes() > Limits.ENTRY_TARGET_BYTES) {
              entries.add(EntryFormat.pushes(entry));
              entry.clear();
              bytes = 0;
            }
            entry.add(ofSession);
            bytes += ofSession.bytes();
          }
          if (bytes > 0) {
            entries.add(EntryFormat.pushes(entry));
          }
          List<SessionRange> expired = ofModel.expired().tagged();
          if (!expired.isEmpty()) {
            entries.add(EntryFormat.forget(expired));
          }
          return entries;
        });
  }

  /** Changed blocks of the parameters from first to last, retained for the caller, in order. */
  public NavigableMap<BlockKey, BlockBuffer> blocks(long leaderTerm, long first, long last) {
    return read(
        () -> {
          enter(leaderTerm);
          return blocks.retain(first, last);
        });
  }

  /** Removes blocks that the log contains now, unless a push has changed them since. */
  public void blocksLogged(Map<BlockKey, BlockBuffer> checkpointed) {
    synchronized (state) {
      blocks.logged(checkpointed);
      count();
    }
  }

  /** Freezes the changed rows of the tables from first to last for a checkpoint. */
  public void freezeRows(long leaderTerm, long first, long last) {
    synchronized (state) {
      state.requireOpen();
      enter(leaderTerm);
      rows.freeze(first, last);
    }
  }

  /** See {@link RowOverlay#frozenKeys}; none in another term. */
  public long[] frozenKeys(long leaderTerm, long table, long from) {
    return read(() -> leaderTerm == term ? rows.frozenKeys(table, from) : new long[0]);
  }

  /** Copies those frozen rows that exist, of the keys from one position up to another. */
  public Command.PutRows frozenRows(long leaderTerm, long table, long[] keys, int from, int to) {
    return read(() -> rows.frozenRows(table, keys, from, leaderTerm == term ? to : from));
  }

  /** Removes the frozen rows of a table: the log contains them now. */
  public void rowsLogged(long leaderTerm, long table) {
    synchronized (state) {
      state.requireOpen();
      if (leaderTerm == term) {
        rows.logged(table);
        count();
      }
    }
  }

  /** Frees the changes of a deleted model before the log drops it; its forks read versions. */
  public void discard(long first, long last) {
    synchronized (state) {
      state.requireOpen();
      drop(first, last);
    }
  }

  /** Removes models and their parameters. */
  void drop(long first, long last) {
    steps.drop(first, last);
    sessions.keySet().removeIf(model -> IdRanges.between(first, model, last));
    changes.keySet().removeIf(model -> IdRanges.between(first, model, last));
    blocks.drop(first, last);
    rows.drop(first, last);
    count();
  }

  /** Frees the memory. */
  void clear() {
    blocks.clear();
    rows.clear();
    count();
  }
}
