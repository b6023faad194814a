package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Member;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.wire.RowRange;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInput;
import java.io.DataInputStream;
import java.io.DataOutput;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * Training steps of one model on one shard: the session that holds each rank, and the rank's
 * progress.
 *
 * <p>A rank is held by the newest session that claimed it or pushed a step of it; pushes of older
 * ones are rejected from then on. The order of the log alone decides which pushes of a former
 * holder count. Each block and row of a step counts once for its rank, whichever session sends it,
 * and the first gradient of it counts. So a worker that restarts in the middle of a step, or gives
 * it up, sends the whole step again. If it sends a later one instead, what is missing is left out.
 *
 * <p>If ranks step together, {@code closed} records what was applied, by whichever ranks. The scale
 * factors of the latest step are stored, so that the rest of it, here and on other shards, uses the
 * same.
 */
public final class ModelSteps {
  private static final class Rank {
    long session;

    /** The last step of earlier holders, whose payloads the present one can't know. */
    long inherited;

    /** Step at which the rank joined, for the ranks that wait for it. */
    long base;

    StepProgress progress = new StepProgress();

    Rank counters() {
      Rank copy = new Rank();
      copy.session = session;
      copy.inherited = inherited;
      copy.base = base;
      copy.progress = progress.counters();
      return copy;
    }

    long clock() {
      return Math.max(progress.whole(), base);
    }
  }

  private final TreeMap<Integer, Rank> ranks = new TreeMap<>();
  private StepProgress closed = new StepProgress();

  /**
   * Blocks of the step that a rank has completed last, for others to share. No part of the state.
   */
  private StepContents usual = new StepContents();

  /**
   * The ranks that all pushes of the latest step of {@code closed} are made of; null if none of it
   * is applied, or its content is known by numbers.
   */
  private @Nullable Set<Integer> members;

  /** The latest step with scale factors, and the factors; 0 and null if there was none. */
  private long factored;

  private @Nullable ScaleFactors factors;

  /** The outcome of a push that must not be applied; null if it is the next one. */
  @Nullable Outcome rejection(StepPart step, Message message, Push push, Tag tag) {
    Outcome known = known(step, message, push, tag.session());
    if (known != null) {
      return known;
    }
    Rank rank = ranks.get(message.rank());
    if (!step.together()) {
      return rank == null
              || rank.progress.expects(step.step(), message.parts())
              || (step.step() > rank.progress.latest() && givesUpEarlier(step, tag))
          ? null
          : Outcome.UNFINISHED;
    }
    if (closed.inProgress(step.step()) && closed.hasNumbered(message)) {
      return Outcome.CLOSED;
    }
    if (step.numbered() && !closed.expects(step.step(), message.parts())) {
      return Outcome.UNFINISHED;
    }
    if (step.step() < closed.latest()) {
      return Outcome.CLOSED;
    }
    ScaleFactors made = factors(step.step());
    return step.factors() == null || made == null || made.equals(step.factors())
        ? null
        : Outcome.CONFLICT;
  }

  /** Whether a session has nothing under way of what it pushed before. */
  private static boolean givesUpEarlier(StepPart step, Tag tag) {
    return !step.numbered() && tag.ackedBelow() >= tag.seq();
  }

  /** The outcome of a message that is of a former holder, or that the shard has; else null. */
  private @Nullable Outcome known(StepPart step, Message message, Push push, long session) {
    Rank rank = ranks.get(message.rank());
    if (rank == null) {
      return step.together() && step.step() <= closed.whole() ? Outcome.CLOSED : null;
    }
    if (Long.compareUnsigned(session, rank.session) < 0) {
      return Outcome.FENCED;
    }
    boolean holds = session == rank.session;
    StepProgress own = rank.progress;
    boolean again = holds && step.step() == own.latest() && own.has(message);
    if (again && own.hasBytes(message)) {
      return Outcome.DUPLICATE;
    }
    if (again && step.numbered()) {
      return Outcome.CONFLICT;
    }
    if (again && own.hasNumbered(message)) { // with a checksum that is computed otherwise
      return Outcome.DUPLICATE;
    }
    if (!holds && own.inProgress(step.step()) && own.hasNumbered(message)) {
      return Outcome.DUPLICATE;
    }
    if (!step.together() && !step.numbered() && own.skippedByFormer(step.step())) {
      return Outcome.DUPLICATE; // its successor begins after the last whole step, and comes by here
    }
    if (step.step() > made(rank, step.together())) {
      if (!again || !step.together() || !closed.inProgress(step.step())) {
        return null;
      }
      // Messages of a step that ranks make together end in any order. If this one has other blocks
      // than before, the numbers of those that have ended don't say what is missing.
      return closed.contents.hasAll(push) ? ofMember(step, message) : Outcome.CONFLICT;
    }
    if (!holds || step.step() <= rank.inherited) {
      return Outcome.DUPLICATE;
    }
    if (!step.together()) {
      return step.step() < own.latest()
          ? Outcome.CLOSED
          : !step.numbered() && own.contents.hasAll(push) ? Outcome.DUPLICATE : Outcome.CONFLICT;
    }
    if (step.step() == closed.latest()
        && members == null
        && !step.numbered()
        && !step.hasContent(push)) {
      return Outcome.DUPLICATE; // the step has nothing here: other shards know who is in it
    }
    // What it had sent before it was started again may have completed the step.
    return ofMember(step, message);
  }

  /**
   * The outcome of what a step has already: the rank's own gradient counts, or it came too late.
   */
  private Outcome ofMember(StepPart step, Message message) {
    boolean member =
        step.step() == closed.latest() && members != null && members.contains(message.rank());
    return member ? Outcome.DUPLICATE : Outcome.CLOSED;
  }

  private long made(Rank rank, boolean together) {
    return together ? closed.whole() : rank.progress.whole();
  }

  /** Whether the ranks that step together have completed a step, or begun a later one. */
  boolean isPast(long step) {
    return step <= closed.whole() || step < closed.latest();
  }

  /** Whether a newer session holds a rank. */
  boolean fenced(Member member) {
    Rank rank = ranks.get(member.rank());
    return rank != null && Long.compareUnsigned(member.session(), rank.session) < 0;
  }

  /** What of a push the shard does not have yet; the same push if it has none of it. */
  Push remaining(StepPart step, Push push) {
    Rank rank = step.together() ? null : ranks.get(step.messages().getFirst().rank());
    StepProgress progress = step.together() ? closed : rank == null ? null : rank.progress;
    return progress != null && progress.inProgress(step.step()) && !step.numbered()
        ? progress.contents.remaining(push)
        : push;
  }

  /** Records a push that was not rejected. */
  void applied(StepPart step, Push push, long[] sessions) {
    if (step.together() && step.step() != closed.latest()) {
      closed.begin(step.step());
      members = null;
    }
    boolean complete = false;
    for (int i = 0; i < sessions.length; i++) {
      Message message = step.messages().get(i);
      Rank rank = hold(message.rank(), sessions[i], step.together());
      if (!step.together()) {
        rank.progress.leaveOut(step.step() - 1); // it has given up what they lack
      }
      rank.progress.begin(step.step());
      if (!step.together() && !step.numbered()) {
        rank.progress.contents.add(step, push);
      }
      rank.progress.add(message, step.numbered());
      complete |= rank.progress.whole() == step.step();
      share(rank.progress);
      if (step.together() && step.numbered() && closed.inProgress(step.step())) {
        closed.add(new Message(0, message.part(), message.parts(), 0), true);
      }
    }
    if (step.together() && closed.inProgress(step.step())) {
      close(step, push, complete);
    }
    if (step.factors() != null) {
      factored = step.step();
      factors = step.factors();
    }
  }

  private void share(StepProgress progress) {
    if (progress.latest() == progress.whole() && !progress.contents.isEmpty()) {
      progress.contents.shareWith(usual);
      usual = progress.contents.sharedBlocks();
    }
  }

  private void close(StepPart step, Push push, boolean complete) {
    if (step.numbered()) {
      Message first = step.messages().getFirst();
      closed.add(new Message(0, first.part(), first.parts(), 0), true);
    } else {
      closed.contents.add(step, push);
    }
    if (!step.numbered() && step.hasContent(push)) {
      Set<Integer> now = step.members().stream().map(Member::rank).collect(Collectors.toSet());
      if (members == null) {
        members = new TreeSet<>(now);
      } else {
        members.retainAll(now);
      }
    }
    if (complete) {
      closed.complete();
    }
  }

  /**
   * Makes a session the holder of a rank.
   *
   * @param base step after which the rank begins, if it has none; if ranks step together, after
   *     which all do
   * @return FENCED if a newer session holds it
   */
  Outcome claim(int number, long session, boolean together, long base) {
    Rank rank = ranks.get(number);
    if (rank != null && Long.compareUnsigned(session, rank.session) <= 0) {
      return session == rank.session ? Outcome.DUPLICATE : Outcome.FENCED;
    }
    if (together) {
      closed.beginAfter(base);
    }
    rank = hold(number, session, together);
    rank.base = Math.max(rank.base, base);
    rank.progress.leaveOut(base);
    return Outcome.APPLIED;
  }

  private Rank hold(int number, long session, boolean together) {
    Rank rank = ranks.computeIfAbsent(number, n -> new Rank());
    if (rank.session != session) {
      rank.session = session;
      rank.inherited = made(rank, together);
      rank.progress.succeed();
    }
    return rank;
  }

  /**
   * Continues from the steps of a checkpoint. A session that has claimed its rank since keeps it.
   */
  void adopt(ModelSteps checkpointed) {
    closed = checkpointed.closed;
    members = checkpointed.members;
    factored = checkpointed.factored;
    factors = checkpointed.factors;
    boolean together = closed.whole() > 0;
    checkpointed.ranks.forEach(
        (number, rank) -> {
          Rank before = ranks.put(number, rank);
          if (before != null && Long.compareUnsigned(before.session, rank.session) > 0) {
            hold(number, before.session, together);
          }
        });
  }

  /** Progress of each rank. */
  public Map<Integer, RankProgress> ranks() {
    Map<Integer, RankProgress> steps = new TreeMap<>();
    ranks.keySet().forEach(number -> steps.put(number, rank(number)));
    return steps;
  }

  /** The step of a rank, or of all together, if it is a {@link NumberedStep}; else null. */
  public @Nullable NumberedStep numberedStep(int number, boolean together) {
    Rank rank = ranks.get(number);
    return together ? closed.numberedStep() : rank == null ? null : rank.progress.numberedStep();
  }

  /** The newest session that holds a rank; 0 if there is none. */
  public long newestSession() {
    return ranks.values().stream().map(rank -> rank.session).max(Long::compareUnsigned).orElse(0L);
  }

  /** Progress of one rank; null if no session has held it. */
  public @Nullable RankProgress rank(int number) {
    Rank rank = ranks.get(number);
    return rank == null
        ? null
        : new RankProgress(rank.session, rank.progress.whole(), rank.clock());
  }

  /** The step after which a rank has begun, or if they step together, all have; 0 if none has. */
  public long base(int number, boolean together) {
    return (together ? ranks : ranks.subMap(number, true, number, true))
        .values().stream().mapToLong(rank -> rank.base).max().orElse(0);
  }

  public long closedStep() {
    return closed.whole();
  }

  public long begunStep() {
    return closed.latest();
  }

  /**
   * The ranks that a step which ranks make together can still have: those that all of it so far is
   * made of. Null if none of it is applied.
   */
  public @Nullable Set<Integer> members(long step) {
    return closed.inProgress(step) && members != null ? Set.copyOf(members) : null;
  }

  /**
   * Blocks by parameter that are applied of a step which ranks make together. Null unless the step
   * is in progress, and the rank one of its {@link #members}.
   */
  public @Nullable Map<Long, BitSet> openBlocks(long step, int rank) {
    Set<Integer> in = members(step);
    return in != null && in.contains(rank) ? closed.contents.blocks() : null;
  }

  /**
   * Positions of the blocks of a push, or of the ranges of its rows, that a step which ranks make
   * together has already.
   */
  public BitSet applied(long step, Push push, List<RowRange> ranges) {
    BitSet applied = new BitSet();
    if (closed.inProgress(step) && !closed.contents.isEmpty()) {
      switch (push) {
        case BlockPush blocks -> {
          for (int i = 0; i < blocks.parts().size(); i++) {
            BlockPush.Part part = blocks.parts().get(i);
            applied.set(i, closed.contents.hasBlock(part.parameter(), part.block()));
          }
        }
        case RowPush rows -> {
          for (int i = 0; i < ranges.size(); i++) {
            applied.set(i, closed.contents.hasRows(rows.table(), ranges.get(i)));
          }
        }
      }
    }
    return applied;
  }

  /** Numbers of the messages that are applied of a step which a rank's session has under way. */
  public BitSet endedMessages(long step, int number, long session, int parts) {
    Rank rank = ranks.get(number);
    return rank != null && rank.session == session && rank.progress.inProgress(step)
        ? rank.progress.messages(parts)
        : new BitSet();
  }

  /** Whether a step was made before the present holder of a rank claimed it. */
  public boolean isInherited(long step, int number) {
    Rank rank = ranks.get(number);
    return rank != null && step <= rank.inherited;
  }

  /**
   * Whether a former holder of a rank has left out a step that ranks make together, and ended in
   * the middle of a later one. Its successor begins after the last whole step, and comes by there.
   */
  public boolean isSkippedByFormer(long step, int number) {
    Rank rank = ranks.get(number);
    if (rank == null || step <= closed.whole() || step >= closed.latest()) {
      return false;
    }
    return rank.progress.latest() == closed.latest()
        ? !rank.progress.hasMessages()
        : members != null && members.contains(number);
  }

  /** Adds a rank that no session has held, with the steps that it has from a fork's parent. */
  public void inherit(int number, boolean together, long step) {
    var _ = claim(number, 0, together, step);
  }

  /** Whether a step that ranks have made together is known to lack a block of a push. */
  public boolean madeWithout(long step, Push push) {
    return step == closed.whole()
        && step == closed.latest()
        && !closed.hasMessages() // those are known by their numbers alone
        && (!closed.contents.isEmpty() || wasEmpty(step)) // else a checkpoint has left them out
        && push instanceof BlockPush
        && !closed.contents.hasAll(push);
  }

  /** Whether ranks have made the latest step here with empty messages alone. */
  private boolean wasEmpty(long step) {
    return members == null
        && ranks.values().stream()
            .anyMatch(rank -> rank.progress.latest() == step && rank.progress.hasMessages());
  }

  /** The scale factors of a step, if it is the latest one that has any. */
  public @Nullable ScaleFactors factors(long step) {
    return step == factored ? factors : null;
  }

  /** A copy without what only serves to continue or repeat a step, and grows with the model. */
  ModelSteps counters() {
    ModelSteps copy = new ModelSteps();
    copy.closed = closed.counters();
    ranks.forEach((number, rank) -> copy.ranks.put(number, rank.counters()));
    return copy;
  }

  public byte[] toBytes() {
    return toBytes(false);
  }

  /**
   * Encodes it.
   *
   * @param lean without the content of complete steps. Their own session then gets CONFLICT for one
   *     that it sends again in other messages
   */
  byte[] toBytes(boolean lean) {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try (DataOutputStream out = new DataOutputStream(bytes)) {
      write(out);
      if (extended()) {
        writeExtension(out, lean);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return bytes.toByteArray();
  }

  public static ModelSteps of(byte[] bytes) {
    try (DataInputStream in = new DataInputStream(new ByteArrayInputStream(bytes))) {
      ModelSteps steps = read(in, true);
      if (in.available() > 0) {
        steps.readExtension(in);
      }
      return steps;
    } catch (IOException e) {
      throw new IllegalArgumentException("the steps of a model are cut short", e);
    }
  }

  /** Whether earlier releases could not read what it has. */
  boolean extended() {
    return members != null
        || closed.extended()
        || ranks.values().stream().anyMatch(rank -> rank.progress.extended());
  }

  /**
   *
   *
   * <pre>
   * progress of all, u32 n, n × (u32 rank, u64 session, u64 inherited, u64 base, progress),
   * u64 step made with factors (0: none, and the end; format 2 ends before it), factors:
   * f32 gradient scale, u32 n, n × f32 trust
   * </pre>
   */
  void write(DataOutput out) throws IOException {
    closed.write(out);
    out.writeInt(ranks.size());
    for (Map.Entry<Integer, Rank> entry : ranks.entrySet()) {
      Rank rank = entry.getValue();
      out.writeInt(entry.getKey());
      out.writeLong(rank.session);
      out.writeLong(rank.inherited);
      out.writeLong(rank.base);
      rank.progress.write(out);
    }
    out.writeLong(factored);
    if (factors != null) {
      factors.write(out);
    }
  }

  static ModelSteps read(DataInput in, boolean withFactors) throws IOException {
    ModelSteps steps = new ModelSteps();
    steps.closed = StepProgress.read(in);
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      Rank rank = new Rank();
      int number = in.readInt();
      rank.session = in.readLong();
      rank.inherited = in.readLong();
      rank.base = in.readLong();
      rank.progress = StepProgress.read(in);
      steps.ranks.put(number, rank);
    }
    steps.factored = withFactors ? in.readLong() : 0;
    steps.factors = steps.factored == 0 ? null : ScaleFactors.read(in);
    return steps;
  }

  /**
   *
   *
   * <pre>
   * i32 n (−1: not known), n × u32 member of the step in progress; of the progress of all, then of
   * each rank: see {@link StepProgress#writeExtension}
   * </pre>
   */
  void writeExtension(DataOutput out, boolean lean) throws IOException {
    out.writeInt(members == null ? -1 : members.size());
    for (int member : members == null ? Set.<Integer>of() : members) {
      out.writeInt(member);
    }
    closed.writeExtension(out, lean);
    for (Rank rank : ranks.values()) {
      rank.progress.writeExtension(out, lean);
    }
  }

  void readExtension(DataInput in) throws IOException {
    int count = in.readInt();
    members = count < 0 ? null : new TreeSet<>();
    for (int i = 0; i < count; i++) {
      members.add(in.readInt());
    }
    closed.readExtension(in);
    for (Rank rank : ranks.values()) {
      rank.progress.readExtension(in);
      share(rank.progress);
    }
  }
}
