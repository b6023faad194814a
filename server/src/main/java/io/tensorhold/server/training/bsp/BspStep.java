package io.tensorhold.server.training.bsp;

import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.Overlay;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.KnownNorms.Measured;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.worker.RankSet;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Set;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/**
 * A bulk synchronous step at the {@link BspBarrier} of a shard, whose lock guards it: the gradients
 * that wait, by what they are of. How ranks cut their steps into pushes does not matter.
 */
final class BspStep {
  /** The identity of a step: the leader's term, the model and the step's number. */
  record Key(long term, long model, long number) implements Comparable<Key> {
    /** Another step of the same term and model. */
    Key at(long other) {
      return new Key(term, model, other);
    }

    /** The answer to a push of the step's first phase. */
    PushAck sums(PushAck.Norms norms) {
      return new PushAck(0, term, false, norms, null);
    }

    @Override
    public int compareTo(Key other) {
      int order = Long.compare(term, other.term);
      order = order != 0 ? order : Long.compareUnsigned(model, other.model);
      return order != 0 ? order : Long.compare(number, other.number);
    }
  }

  /** A push that waits, with its payload held. */
  static final class Arrival {
    ClientPush push;

    /** What it has that is not applied yet. */
    final List<Item> items = new ArrayList<>();

    /** Whether the log has refused something of it, so that it has to be looked at again. */
    boolean refused;

    /** When it came, or came again. */
    long since;

    /** The same without drops for memory, which may follow one another for as long as it waits. */
    long firstCame;

    private @Nullable SlicedRows rows;

    Arrival(ClientPush push, long since) {
      this.push = push;
      this.since = since;
      this.firstCame = since;
    }

    /** Of a push of rows. Means are made without the barrier's lock, so this has its own. */
    synchronized SlicedRows rows() {
      if (rows == null) {
        rows = new SlicedRows(((RowPush) push.push()).keys(), push.pieces());
      }
      return rows;
    }

    boolean underWay() {
      return items.stream().anyMatch(item -> item.sent);
    }

    /** Whether it waits to be measured. */
    boolean asksForNorms() {
      return !push.suffice(push.ofStep().factors()) && !push.done().isDone() && !underWay();
    }
  }

  /**
   * A rank's gradient of an item.
   *
   * @param index of the part of the push; 0 for rows
   * @param offset of its payload
   */
  record Gradient(Arrival arrival, int index, long offset) {
    /** The part of a push of blocks; null if it has none. */
    @Nullable Part part() {
      return arrival.push.push() instanceof BlockPush push && index < push.parts().size()
          ? push.parts().get(index)
          : null;
    }
  }

  /**
   * What counts once in a step: a block, a piece of a table's rows, or, if ranks send neither, that
   * they have come.
   */
  static final class Item {
    final BlockKey key;

    final RankGradients gradients = new RankGradients();

    /** Whether it is on its way to the log. */
    boolean sent;

    /** Squared norms of its mean, in a step with two phases; null: not measured. */
    @Nullable Measured measured;

    Item(BlockKey key) {
      this.key = key;
    }

    List<Arrival> arrivals() {
      return gradients.stream().map(Gradient::arrival).toList();
    }

    boolean isPresence() {
      return key.block() == PRESENCE;
    }

    /** Whether a push waits for it. One that was answered with norms waits for nothing. */
    boolean isAwaited() {
      return !sent && gradients.stream().anyMatch(one -> !one.arrival.push.done().isDone());
    }

    List<Message> messages() {
      return arrivals().stream().map(arrival -> arrival.push.ofStep().message()).toList();
    }
  }

  /** What a rank has sent of the step to this leader. */
  private static final class Rank {
    long session;
    int parts;
    final BitSet messages = new BitSet();

    boolean complete() {
      return messages.cardinality() == parts;
    }

    /** Whether a push is of what it sends now, and not of a step that was cut anew. */
    boolean sends(ClientPush push) {
      return session == push.session() && parts == push.parts();
    }

    boolean endsWith(ClientPush push) {
      int others = messages.cardinality() - (messages.get(push.ofStep().message().part()) ? 1 : 0);
      return others + 1 == parts;
    }
  }

  private static final int PRESENCE = -1;

  final Key key;

  /** Id of the model in the catalog; the key has the one that shards know it by. */
  final long modelId;

  final ModelSpec spec;
  final Map<BlockKey, Item> items = new LinkedHashMap<>();
  final Arrivals arrivals = new Arrivals();
  final MeanWindow means = new MeanWindow();
  private final Map<Integer, Rank> ranks = new HashMap<>();

  /** Of its norms, if it has two phases. */
  final KnownNorms known;

  /** Pushes of which something is under way without them; they are looked at again after it. */
  final List<ClientPush> late = new ArrayList<>();

  /** Ranks that the straggler policy goes on without. */
  final Set<Integer> without = new TreeSet<>();

  /**
   * Pushes of those ranks, until a part is made without them, or the others give up. They are
   * without content: the others may need all memory to get there.
   */
  final List<ClientPush> leftOut = new ArrayList<>();

  /** When something of it was last measured or applied, or it last waited for no rank. */
  long since;

  boolean reported;

  /** The ranks that it waited for at the last sweep, through their own delay. */
  Set<Integer> stragglers = Set.of();

  /** Whether something of it is complete, and waits for what is under way. */
  boolean deferred;

  BspStep(Key key, KnownNorms known, long modelId, ModelSpec spec, long since) {
    this.known = known;
    this.key = key;
    this.modelId = modelId;
    this.spec = spec;
    this.since = since;
  }

  boolean isEmpty() {
    return arrivals.isEmpty() && late.isEmpty() && leftOut.isEmpty();
  }

  void progressed(long now) {
    since = now;
    reported = false;
  }

  /** Whether it waits for a rank, or has given up on it. */
  boolean lacks(int rank) {
    return stragglers.contains(rank) || without.contains(rank);
  }

  /** Goes on with the wait of the same step, whose pushes were all dropped. */
  void resume(BspStep emptied) {
    since = emptied.since;
    reported = emptied.reported;
    stragglers = emptied.stragglers;
    without.addAll(emptied.without);
  }

  /** What a push is a gradient of. */
  static List<BlockKey> keys(ClientPush push) {
    List<BlockKey> keys = new ArrayList<>();
    switch (push.push()) {
      case BlockPush blocks ->
          blocks.parts().forEach(part -> keys.add(new BlockKey(part.parameter(), part.block())));
      case RowPush rows -> {
        ClientPush.RowPieces pieces = push.pieces();
        for (int i = 0; i < pieces.ranges().size(); i++) {
          keys.add(new BlockKey(rows.table(), pieces.first() + i));
        }
      }
    }
    if (keys.isEmpty()) {
      keys.add(new BlockKey(push.stepModel(), PRESENCE));
    }
    return keys;
  }

  /** Positions among its {@link #keys} of what a shard has of a push already. */
  static BitSet applied(Overlay state, ClientPush push) {
    ClientPush.RowPieces pieces = push.ofStep().pieces();
    return state.applied(
        push.stepModel(),
        push.ofStep().number(),
        push.push(),
        pieces == null ? List.of() : pieces.ranges());
  }

  /** Whether a step has all that a push is of. */
  static boolean isWithin(ClientPush push, Set<BlockKey> content) {
    return keys(push).stream().allMatch(key -> key.block() == PRESENCE || content.contains(key));
  }

  /** Whether something of a push is on its way to the log without it. */
  boolean underWay(ClientPush push) {
    for (BlockKey key : keys(push)) {
      Item item = items.get(key);
      if (item != null && item.sent) {
        return true;
      }
    }
    return false;
  }

  /**
   * The arrivals that a push replaces: those of an earlier session of its rank, and those of its
   * own session that this has given up and sends again.
   *
   * @throws Refusal if a newer session has the rank, or the session still waits for the answer to
   *     another gradient of the same
   */
  List<Arrival> replacedBy(ClientPush push) {
    NavigableSet<Arrival> own = arrivals.of(push.rank());
    int order =
        own.isEmpty() ? 1 : Long.compareUnsigned(push.session(), own.first().push.session());
    if (order < 0) {
      throw PushRefusals.fenced();
    } else if (order > 0) {
      return List.copyOf(own);
    }
    Set<Arrival> replaced = new LinkedHashSet<>();
    Arrival retried = arrivals.retriedBy(push); // both can come at the same moment, on two calls
    if (retried != null) {
      replaced.add(retried);
    }
    for (BlockKey key : keys(push)) {
      Item item = items.get(key);
      Gradient former = item == null ? null : item.gradients.of(push.rank());
      if (former != null && replaced.add(former.arrival) && !push.supersedes(former.arrival.push)) {
        throw PushRefusals.conflict();
      }
    }
    return List.copyOf(replaced);
  }

  /**
   * Adds a push.
   *
   * @param applied positions of what the shard has of it already
   * @return null if the shard has all of it
   * @throws Refusal if it does not fit what other ranks have sent
   */
  @Nullable Arrival add(ClientPush push, BitSet applied, long now) {
    List<BlockKey> keys = keys(push);
    if (spec.getWorkers() > 1 && Set.copyOf(keys).size() < keys.size()) {
      throw new Refusal( // no other rank's gradient would ever meet the first of the two
          Reason.REQUEST_INVALID,
          "rank %d sent a block twice in a push of step %d: name each tensor once"
              .formatted(push.rank(), key.number()));
    }
    Rank rank = ranks.get(push.rank());
    boolean last = (rank != null && rank.sends(push)) ? rank.endsWith(push) : push.parts() == 1;
    Arrival arrival = new Arrival(push, now);
    List<Integer> completeRanks = completeRanksBeside(push.rank());
    long offset = 0;
    List<Runnable> changes = new ArrayList<>();
    Gradient ofRows = push.push() instanceof RowPush ? new Gradient(arrival, 0, 0) : null;
    for (int i = 0; i < keys.size(); i++) {
      Gradient gradient = ofRows != null ? ofRows : new Gradient(arrival, i, offset);
      Part part = gradient.part();
      offset += part == null ? 0 : part.payloadBytes();
      if (!applied.get(i)) {
        Item known = items.get(keys.get(i));
        Item item = known != null ? known : new Item(keys.get(i));
        requireAlike(item, part, push, completeRanks);
        changes.add(() -> put(item, gradient, push.rank()));
      }
    }
    if (last) {
      requireAll(push, keys);
    }
    note(push);
    changes.forEach(Runnable::run);
    if (arrival.items.isEmpty()) {
      return null;
    }
    arrivals.add(arrival);
    return arrival;
  }

  private void put(Item item, Gradient gradient, int rank) {
    items.put(item.key, item);
    item.gradients.put(rank, gradient);
    item.measured = null;
    gradient.arrival.items.add(item);
  }

  private void note(ClientPush push) {
    Rank rank = ranks.computeIfAbsent(push.rank(), number -> new Rank());
    if (!rank.sends(push)) {
      rank.session = push.session();
      rank.parts = push.parts();
      rank.messages.clear();
    }
    rank.messages.set(push.ofStep().message().part());
  }

  /** The other ranks that have sent their whole step, and are not left out. */
  private List<Integer> completeRanksBeside(int own) {
    List<Integer> complete = new ArrayList<>();
    ranks.forEach(
        (number, rank) -> {
          if (number != own && rank.complete() && !without.contains(number)) {
            complete.add(number);
          }
        });
    return complete;
  }

  /** Checks that no rank has sent its whole step without this item, or other elements of it. */
  private static void requireAlike(
      Item item, @Nullable Part part, ClientPush push, List<Integer> completeRanks) {
    for (int other : item.isPresence() ? List.<Integer>of() : completeRanks) {
      if (!item.gradients.has(other)) {
        throw unlike(push, other);
      }
    }
    if (part == null || part.absent()) {
      return;
    }
    for (Gradient other : item.gradients) {
      Part its = other.part();
      if (its != null && !its.absent()) {
        if (!Arrays.equals(part.runs(), its.runs())) {
          throw unlike(push, other.arrival.push.rank());
        }
        return; // the others have the same as this one
      }
    }
  }

  /** Checks that the last push of a rank leaves no item without it. */
  private void requireAll(ClientPush push, List<BlockKey> keys) {
    for (Item item : items.values()) {
      if (!item.gradients.has(push.rank())
          && item.key.block() != PRESENCE
          && !item.sent
          && !keys.contains(item.key)) {
        throw unlike(push, item.gradients.getFirst().arrival.push.rank());
      }
    }
  }

  static Refusal unlike(ClientPush push, int other) {
    return unlike(push, "ranks %d and %d".formatted(push.rank(), other));
  }

  /** Refuses a push of which other ranks have sent nothing, and have made the step. */
  static Refusal unlike(ClientPush push) {
    return unlike(push, "rank %d and the others".formatted(push.rank()));
  }

  private static Refusal unlike(ClientPush push, String ranks) {
    return new Refusal(
            Reason.REQUEST_INVALID,
            "%s sent different blocks or tables in step %d: all name the same tensors, and a rank sends null (Python: None) for a gradient that it does not have"
                .formatted(ranks, push.ofStep().number()))
        .with("step", push.ofStep().number())
        .with("rank", push.rank());
  }

  /** Removes an arrival of which nothing is under way. */
  void remove(Arrival arrival) {
    removeKeepingNorms(arrival);
    arrival.items.forEach(item -> item.measured = null);
  }

  /** The same, if pushes that share only some items with it are still to get the same norms. */
  void removeKeepingNorms(Arrival arrival) {
    arrivals.remove(arrival);
    for (Item item : arrival.items) {
      item.gradients.removeRank(arrival.push.rank());
      if (item.gradients.isEmpty()) {
        items.remove(item.key);
      }
    }
    Rank rank = ranks.get(arrival.push.rank());
    if (rank != null && rank.session == arrival.push.session()) {
      rank.messages.clear(arrival.push.ofStep().message().part());
    }
  }

  /** The ranks that it is made with: all but the excluded ones. */
  BitSet expected(Set<Integer> excluded) {
    BitSet expected = new BitSet();
    expected.set(0, spec.getWorkers());
    expected.andNot(RankSet.bits(excluded));
    return expected;
  }

  /** Those of the {@link #expected} ranks that an item waits for. */
  BitSet missing(Item item, BitSet expected) {
    BitSet missing = (BitSet) expected.clone();
    item.gradients.clearRanksIn(missing);
    if (item.isPresence()) {
      ranks.forEach(
          (number, rank) -> {
            if (!rank.messages.isEmpty()) {
              missing.clear(number);
            }
          });
    }
    return missing;
  }

  boolean complete(Item item, Set<Integer> excluded) {
    int missing = spec.getWorkers() - item.gradients.size();
    boolean hasAll =
        missing == 0
            || ((missing <= excluded.size() || item.key.block() == PRESENCE)
                && missing(item, expected(excluded)).isEmpty());
    return hasAll && item.gradients.stream().noneMatch(one -> one.arrival.refused);
  }

  /** All that it waits for, of items that are not under way. */
  Set<Integer> missing(Set<Integer> excluded) {
    BitSet expected = expected(excluded);
    BitSet missing = new BitSet();
    for (Item item : items.values()) {
      if (!item.sent) {
        missing.or(missing(item, expected));
      }
    }
    return new RankSet(missing);
  }

  /**
   * The ranks that it waits for through their own delay.
   *
   * @param before ranks that have yet to complete an earlier step; no others are late until then
   * @param deferred gradients that have come, and that the server had no memory for
   */
  Set<Integer> stragglers(Set<Integer> before, Set<Integer> excluded, Set<SendPosition> deferred) {
    if (!before.isEmpty()) {
      boolean resumes =
          deferred.stream()
              .anyMatch(one -> one.model() == key.model() && one.step() < key.number());
      return resumes ? Set.of() : before;
    }
    Map<BlockKey, BitSet> senders = new HashMap<>();
    for (SendPosition place : deferred) {
      if (place.model() == key.model() && place.step() == key.number()) {
        for (BlockKey block : place.content()) {
          if (items.containsKey(block)) {
            senders.computeIfAbsent(block, _ -> new BitSet()).set(place.rank());
          }
        }
      }
    }
    BitSet expected = expected(excluded);
    BitSet stragglers = new BitSet();
    for (Item item : items.values()) {
      if (item.isAwaited()) {
        BitSet missing = missing(item, expected);
        BitSet sent = senders.get(item.key);
        if (sent != null) {
          missing.andNot(sent);
        }
        stragglers.or(missing);
      }
    }
    return new RankSet(stragglers);
  }

  /** Those of some ranks that a push has been waiting for since a time or longer. */
  Set<Integer> awaitedSince(long time, Set<Integer> some, Set<Integer> excluded) {
    BitSet expected = expected(excluded);
    BitSet awaited = new BitSet();
    for (Item item : items.values()) {
      if (item.isAwaited() && item.arrivals().stream().anyMatch(one -> one.since - time <= 0)) {
        awaited.or(missing(item, expected));
      }
    }
    Set<Integer> late = new RankSet(awaited);
    late.retainAll(some);
    return late;
  }

  /**
   * The messages that were answered with norms and dropped, and that other gradients wait for, such
   * as those of a worker that has joined since. Their ranks have no push of them open that could be
   * refused, so they learn it from the status: of a wait in which no rank is waiting.
   */
  List<StepWait.Builder> wantedAgain(Set<Integer> excluded) {
    Set<Message> wanted = new LinkedHashSet<>();
    BitSet answered = known.answeredRanks();
    answered.and(expected(excluded));
    for (Item item : items.values()) {
      for (int rank : item.isAwaited() ? new RankSet(missing(item, answered)) : Set.<Integer>of()) {
        Message message = known.answered(rank, item);
        if (message != null) {
          wanted.add(message);
        }
      }
    }
    return wanted.stream()
        .map(
            one ->
                StepWait.newBuilder()
                    .setStep(key.number())
                    .setPart(one.part())
                    .addMissing(one.rank()))
        .toList();
  }

  /** The ranks that have sent it while they still took part in an earlier step. */
  Set<Integer> sentAhead() {
    Set<Integer> ranks = new TreeSet<>();
    for (Arrival arrival : arrivals) {
      long open = arrival.push.ofStep().open();
      if (open != 0 && open < key.number()) {
        ranks.add(arrival.push.rank());
      }
    }
    return ranks;
  }

  /** The ranks that take no part in an earlier step any more. */
  Set<Integer> without(long earlier) {
    Set<Integer> ranks = new TreeSet<>();
    for (Arrival arrival : arrivals) {
      if (arrival.push.givesUp(earlier)) {
        ranks.add(arrival.push.rank());
      }
    }
    return ranks;
  }

  /** Removes items that were applied, and returns the arrivals of which nothing is left. */
  List<Arrival> applied(Collection<Item> done) {
    Set<Arrival> touched = new LinkedHashSet<>();
    for (Item item : done) {
      items.remove(item.key, item);
      for (Gradient gradient : item.gradients) {
        touched.add(gradient.arrival);
      }
    }
    List<Arrival> complete = new ArrayList<>();
    Set<Item> gone = new HashSet<>(done);
    for (Arrival arrival : touched) {
      arrival.items.removeIf(gone::contains);
      if (arrival.items.isEmpty() && arrivals.remove(arrival)) {
        complete.add(arrival);
      }
    }
    return complete;
  }

  /** The arrivals that have all of some items, which have come with the same pushes, by rank. */
  static List<Arrival> arrivals(List<Item> items) {
    return items.getFirst().arrivals();
  }

  /**
   * What an arrival has that is complete and not sent, by the pushes that it has come with: what
   * they have in common is applied together.
   *
   * @param seen items that are skipped, since all ranks have the same; receives the others
   */
  Collection<List<Item>> ready(Arrival arrival, Set<Integer> excluded, Set<Item> seen) {
    Map<List<Arrival>, List<Item>> ready = new LinkedHashMap<>();
    for (Item item : arrivals.contains(arrival) ? arrival.items : List.<Item>of()) {
      if (!item.sent && seen.add(item) && complete(item, excluded)) {
        ready.computeIfAbsent(item.arrivals(), pushes -> new ArrayList<>()).add(item);
      }
    }
    return ready.values();
  }
}
