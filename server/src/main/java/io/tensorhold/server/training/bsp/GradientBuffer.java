package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.bsp.DroppedPushes.Dropped;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The memory for gradients that wait for those of other ranks, all shards together.
 *
 * <p>Ranks usually send a step in one order. So the first push of a model that waits is one that
 * every rank has sent or can send, and must not lack memory because of later ones, which wait for
 * it. When memory is short, it gets theirs: their payloads are dropped, and their clients are asked
 * to send them again once there is space, which is reserved for them until they come. Models whose
 * first pushes don't fit together take turns. So all go on, however little memory there is, as long
 * as it holds one push of each rank of a model.
 *
 * <p>If ranks send in different orders, what the first push of a model waits for comes before the
 * rest, wherever it is in its own rank's order. If they also cut the step differently, that may be
 * several pushes of each rank, which don't fit together. So its blocks are completed one by one:
 * the pushes with the next one are <em>urgent</em>, and take the memory of all others of the model.
 *
 * <p>A model that has made nothing for a while is <em>stalled</em>, as by a dead rank. Except for
 * its first pushes, it yields its memory to other models, and is not asked to fill it again until
 * it goes on.
 *
 * <p>Memory is short if either the payloads or the {@link GradientHeap heap} of the pushes are at
 * their limit. The records of dropped pushes have a part of the heap too, and all that held pushes
 * leave of theirs. Past that, the last ones of the model with the most are refused. This is a last
 * resort: their clients send the whole step again, and nothing behind them is accepted.
 */
public final class GradientBuffer {
  private static final Logger logger = LoggerFactory.getLogger(GradientBuffer.class);

  private static final String TOO_MANY =
      "too many gradients wait for other ranks, and steps are sent again: give the server more heap (TENSORHOLD_HEAP)";

  /** A model's turn lasts until it has made something and so long, or until it has made nothing. */
  private static final long TURN_NANOS = TimeUnit.SECONDS.toNanos(1);

  private static final long IDLE_TURN_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** The turn of a stalled model that has all its first pushes here, and so waits for a rank. */
  private static final long VAIN_TURN_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  private static final long STALL_NANOS = TimeUnit.SECONDS.toNanos(2);

  /** Parts of the heap for pushes that are held, and for the records of dropped ones. */
  private static final int HELD_SHARE = 2;

  private static final int DROPPED_SHARE = 8;

  /** Who holds gradients that can be given back. */
  interface Holder {
    /**
     * Removes the push that a payload is of, if it is not being applied.
     *
     * @param answered only if it has an answer: it was measured, and its rank will send the factors
     *     of the step, with the payload if that is gone
     * @return the push, which is to be answered later unless it was; null if it stays
     */
    @Nullable ClientPush giveBack(RefCountedMemory payload, boolean answered);

    /** Whether the push of a payload waits here with an answer, as its latest retry. */
    boolean isAnswered(RefCountedMemory payload);

    /** The next block that the push of a payload waits for; null if there is none. */
    @Nullable BlockKey awaited(RefCountedMemory payload);
  }

  private record Held(
      RefCountedMemory payload,
      long bytes,
      GradientHeap.Share heap,
      Holder holder,
      long firstCame) {}

  private final long limit;
  private final long heapLimit;
  private final long totalHeapLimit;
  private final GradientHeap heap = new GradientHeap();
  private final LongSupplier nanos;
  private long taken;

  /** Of {@link #taken}, what was measured. */
  private long measuredBytes;

  /** The same of {@link #heap}. */
  private long measuredHeap;

  private long lastId;
  private final TreeMap<SendPosition, Held> held = new TreeMap<>();

  /** Those of {@link #held} that wait for others. */
  private final TreeSet<SendPosition> waiting = new TreeSet<>();

  /** The rest: they were measured, and can be sent again. */
  private final TreeSet<SendPosition> measured = new TreeSet<>();

  private final IdentityHashMap<RefCountedMemory, SendPosition> places = new IdentityHashMap<>();
  private final DroppedPushes dropped;

  /** By model with pushes here, when the first came or one was last measured or released. */
  private final Map<Long, Long> progressed = new HashMap<>();

  /** Whether their excess was logged since there were none. */
  private boolean warned;

  /** The model whose turn it is, since when, and whether it has made something since. */
  private long turn;

  private long turnSince;
  private boolean turnUsed;

  public GradientBuffer(long limit, LongSupplier nanos) {
    this(limit, Runtime.getRuntime().maxMemory(), nanos);
  }

  public GradientBuffer(long limit, long maxHeap, LongSupplier nanos) {
    this.limit = limit;
    this.heapLimit = maxHeap / HELD_SHARE;
    this.totalHeapLimit = heapLimit + maxHeap / DROPPED_SHARE;
    this.nanos = nanos;
    this.dropped = new DroppedPushes(nanos);
  }

  private static RefCountedMemory payload(ClientPush push) {
    RefCountedMemory payload = push.push().memory();
    if (payload == null) {
      throw new IllegalArgumentException("a gradient without memory of its own");
    }
    return payload;
  }

  /**
   * Takes memory for a push, whose payload is held already.
   *
   * @return when it first came, which is earlier than now if it was dropped. Empty if there is no
   *     memory for it now: its payload is released, and it is answered when it is to be sent again
   * @throws Refusal LIMIT if the gradients of all ranks do not fit
   */
  OptionalLong take(ClientPush push, Holder holder) {
    List<Dropped> former = new ArrayList<>();
    try {
      return take(push, holder, former);
    } finally {
      Refusal replaced = new Refusal(Reason.UNAVAILABLE, "the push was sent again");
      former.forEach(one -> one.push().done().completeExceptionally(replaced));
      trimDropped().forEach(GradientBuffer::turnAway);
    }
  }

  /** Removes and returns the dropped pushes that exceed their limit. */
  private synchronized List<ClientPush> trimDropped() {
    List<ClientPush> removed = new ArrayList<>();
    while (heap.taken() + dropped.heap() > totalHeapLimit) {
      removed.add(dropped.removeLast());
    }
    if (!removed.isEmpty() && !warned) {
      logger.warn(TOO_MANY);
    }
    warned = !removed.isEmpty() || (warned && dropped.heap() > 0);
    return removed;
  }

  private static void turnAway(ClientPush push) {
    push.done()
        .completeExceptionally(
            new Refusal(Reason.UNAVAILABLE, TOO_MANY).with("limit-name", "bsp-heap"));
  }

  private synchronized OptionalLong take(ClientPush push, Holder holder, List<Dropped> former) {
    ClientPush.Step of = push.ofStep();
    SendPosition place =
        new SendPosition(
            push.stepModel(),
            of.number(),
            of.position(),
            push.shard(),
            push.sliceInPiece(),
            of.message().part(),
            ++lastId,
            push.rank(),
            new BlockSet(BspStep.keys(push)));
    long firstCame = nanos.getAsLong();
    progressed.putIfAbsent(place.model(), firstCame);
    former.addAll(dropped.removeRepeatedBy(place));
    for (Dropped one : former) {
      if (one.push().session() == push.session() && one.push().tag().seq() == push.tag().seq()) {
        firstCame = one.firstCame();
      }
    }
    Held incoming =
        new Held(
            payload(push),
            push.push().heldBytes(),
            GradientHeap.Share.of(push, place),
            holder,
            firstCame);
    makeSpace(place, incoming);
    boolean fits = fits(incoming);
    if (fits && !overtakes(place, push)) {
      taken += incoming.bytes;
      heap.add(incoming.heap);
      held.put(place, incoming);
      waiting.add(place);
      places.put(payload(push), place);
      return OptionalLong.of(firstCame);
    }
    if (!fits && isFilledByPartners(place)) {
      throw taken + incoming.bytes > limit ? full(incoming.bytes) : heapFull(incoming);
    }
    push.push().release();
    dropped.add(place, push, heap.needed(incoming.heap), firstCame);
    return OptionalLong.empty();
  }

  private boolean fits(Held incoming) {
    return taken + incoming.bytes <= limit
        && heap.taken() + heap.needed(incoming.heap) <= heapLimit;
  }

  /** Whether all that is held has to be here at the same time as a push. */
  private boolean isFilledByPartners(SendPosition place) {
    Predicate<SendPosition> urgent = urgent(place);
    return held.keySet().stream()
        .allMatch(
            urgent.test(place)
                ? urgent
                : one ->
                    one.model() == place.model() && areTogether(one, place) && !urgent.test(one));
  }

  /** Whether its session still has to send a part of an earlier step again. */
  private boolean overtakes(SendPosition place, ClientPush push) {
    return dropped
        .ofEarlierSteps(place)
        .map(Dropped::push)
        .anyMatch(
            one -> one.session() == push.session() && one.tag().seq() >= push.tag().ackedBelow());
  }

  /** Drops gradients that can wait longer than a push, until that fits or there are none. */
  private void makeSpace(SendPosition place, Held incoming) {
    if (!fits(incoming)) {
      Predicate<SendPosition> urgent = urgent(place);
      drop(incoming, true, _ -> true, urgent.negate());
      boolean isFirst = isFirst(place) || isWithHead(place);
      Predicate<SendPosition> reach = one -> mayYield(one, place, isFirst);
      Predicate<SendPosition> yielding = one -> !urgent.test(one) && yields(one, place, isFirst);
      if (progressed.size() > 1) {
        Predicate<SendPosition> stalled = yielding.and(one -> isStalled(one.model()));
        Predicate<SendPosition> later =
            one -> one.model() == place.model() || !(isFirst(one) || isWithHead(one));
        drop(incoming, false, reach, stalled.and(later));
        drop(incoming, false, reach, yielding.and(later));
        drop(incoming, false, reach, stalled);
      }
      drop(incoming, false, reach, yielding);
      if (displaces(place, urgent)) {
        drop(incoming, false, one -> one.model() == place.model(), urgent.negate());
      }
    }
  }

  /** The urgent pushes of a push's model; none if it comes before all that wait. */
  private Predicate<SendPosition> urgent(SendPosition place) {
    SendPosition head = head(place.model());
    if (head == null || head.compareMessage(place) > 0 || !leads(head)) {
      return _ -> false;
    }
    Held first = held.get(head);
    BlockKey block;
    try {
      block = first.holder.awaited(first.payload);
    } catch (Refusal unusableReplica) { // the caller may work for another shard, or for all
      return _ -> false;
    }
    return one -> block != null && isWith(head, one) && one.content().contains(block);
  }

  /**
   * Whether all pushes of its model but the urgent ones make way for a push as a last resort, also
   * those that it meets.
   */
  private boolean displaces(SendPosition place, Predicate<SendPosition> urgent) {
    SendPosition head = head(place.model());
    return urgent.test(place) || (head != null && head.compareMessage(place) > 0 && leads(place));
  }

  /** False if neither a push nor an earlier one of its model {@linkplain #yields yields}. */
  private boolean mayYield(SendPosition candidate, SendPosition other, boolean isFirst) {
    if (candidate.model() == other.model()) {
      SendPosition head = head(other.model());
      return candidate.compareMessage(other) > 0 || (head != null && isWith(head, other));
    }
    boolean stalled = isStalled(candidate.model());
    return isFirst
        || (stalled == isStalled(other.model()) ? candidate.compareMessage(other) > 0 : stalled);
  }

  /** Whether gradients can wait longer than others, which may be the first of their model. */
  private boolean yields(SendPosition candidate, SendPosition other, boolean isFirst) {
    if (candidate.model() == other.model()) {
      SendPosition head = head(other.model());
      if (head != null
          && head.compareMessage(other) <= 0
          && isWith(head, candidate) != isWith(head, other)
          && leads(head)) {
        return isWith(head, other);
      }
      return candidate.compareMessage(other) > 0 && !areTogether(candidate, other);
    }
    if (isFirst(candidate) || isWithHead(candidate)) {
      return isFirst && other.model() == turn();
    }
    return mayYield(candidate, other, isFirst);
  }

  private boolean isStalled(long model) {
    long now = nanos.getAsLong();
    return now - progressed.getOrDefault(model, now) > STALL_NANOS;
  }

  /** The lowest place of a model's gradients that wait here; null if none does. */
  private @Nullable SendPosition head(long model) {
    SendPosition head = waiting.ceiling(SendPosition.first(model));
    return head != null && head.model() == model ? head : null;
  }

  /** Whether no earlier gradients of the model wait or are on their way. */
  private boolean leads(SendPosition place) {
    return isFirst(place) && place.isFirstOf(dropped.expected());
  }

  private static boolean isWith(SendPosition head, SendPosition place) {
    return head.equals(place) || head.meets(place);
  }

  /** Whether the first gradients of the model wait for these. */
  private boolean isWithHead(SendPosition place) {
    SendPosition head = head(place.model());
    return head != null && head.meets(place) && leads(head);
  }

  /** Whether gradients can only be applied with others, and need not wait for anything else. */
  private boolean areTogether(SendPosition one, SendPosition other) {
    return one.meets(other) && isFirst(one);
  }

  /** The model that goes first where several lack memory. */
  private long turn() {
    long lasted = nanos.getAsLong() - turnSince;
    if (lasted > (turnUsed ? TURN_NANOS : IDLE_TURN_NANOS)
        || next(turn) != turn
        || (lasted > VAIN_TURN_NANOS && isStalled(turn) && !lacksDropped(turn))) {
      turn = next(turn + 1);
      turnSince = nanos.getAsLong();
      turnUsed = false;
    }
    return turn;
  }

  /** Whether the first gradients of a model may wait for some that were dropped. */
  private boolean lacksDropped(long model) {
    SendPosition head = head(model);
    return head == null
        || dropped
            .all()
            .subSet(SendPosition.first(model), SendPosition.first(model, head.step() + 1))
            .stream()
            .anyMatch(one -> one.compareMessage(head) <= 0 || head.meets(one));
  }

  /** The next model from an id on of which something is here, or else the first. */
  private long next(long model) {
    long next =
        Stream.of(
                held.ceilingKey(SendPosition.first(model)),
                dropped.all().ceiling(SendPosition.first(model)))
            .filter(Objects::nonNull)
            .map(SendPosition::model)
            .min(Long::compareUnsigned)
            .orElse(0L);
    return next != 0 || model == 0 ? next : next(0);
  }

  /**
   * Drops pushes from the last on, until another one fits.
   *
   * @param reach ends the search within a model, which may hold tens of thousands
   */
  private void drop(
      Held incoming,
      boolean answered,
      Predicate<SendPosition> reach,
      Predicate<SendPosition> condition) {
    NavigableSet<SendPosition> candidates = answered ? measured : held.navigableKeySet();
    SendPosition next = candidates.isEmpty() ? null : candidates.last();
    while (next != null && !fits(incoming)) {
      SendPosition candidate = next;
      boolean isReached = reach.test(candidate);
      next = candidates.lower(isReached ? candidate : SendPosition.first(candidate.model()));
      if (isReached && condition.test(candidate)) {
        Held gradients = held.get(candidate);
        ClientPush push = gradients.holder.giveBack(gradients.payload, answered);
        if (push != null) {
          remove(gradients.payload);
          push.push().release();
          if (!answered) {
            dropped.add(candidate, push, heap.needed(gradients.heap), gradients.firstCame);
          }
        }
      }
    }
  }

  /** Whether no earlier gradients of the model wait, but those that may wait for these. */
  private boolean isFirst(SendPosition place) {
    return place.isFirstOf(waiting) && place.isFirstOf(dropped.unasked());
  }

  private void remove(RefCountedMemory payload) {
    SendPosition place = places.remove(payload);
    if (place != null) {
      Held gone = held.remove(place);
      taken -= gone.bytes;
      heap.remove(gone.heap);
      waiting.remove(place);
      if (measured.remove(place)) {
        countMeasured(gone, -1);
      }
    }
  }

  private void countMeasured(Held push, int sign) {
    measuredBytes += sign * push.bytes;
    measuredHeap += sign * push.heap.ownBytes();
  }

  /**
   * Notes that pushes were answered with norms, which frees their memory for others, or were sent
   * again and wait. Both may happen at once, so their holders are asked which came last.
   */
  void changed(List<ClientPush> pushes) {
    if (pushes.isEmpty()) {
      return;
    }
    boolean freed = false;
    synchronized (this) {
      for (ClientPush push : pushes) {
        SendPosition place = places.get(payload(push));
        if (place == null) {
          continue;
        }
        Held one = held.get(place);
        boolean answered = one.holder.isAnswered(one.payload);
        if (answered && waiting.remove(place)) {
          progressed.put(place.model(), nanos.getAsLong());
          measured.add(place);
          countMeasured(one, 1);
          freed = true;
        } else if (!answered && measured.remove(place)) {
          waiting.add(place);
          countMeasured(one, -1);
        }
      }
    }
    if (freed) {
      sendAgain();
    }
  }

  private Refusal full(long bytes) {
    return new Refusal(
            Reason.LIMIT,
            "gradients of one part of a step take %d bytes, and those of more ranks have come: limit=%d; raise training.bsp-buffer"
                .formatted(taken + bytes, limit))
        .with("limit-name", "bsp-buffer")
        .with("value", taken + bytes)
        .with("limit", limit);
  }

  private Refusal heapFull(Held incoming) {
    return Refusal.limit(
        "bsp-heap",
        heap.taken() + heap.needed(incoming.heap),
        heapLimit,
        "bytes of heap for the gradients that all ranks have of one part of a step: value=%d limit=%d; give the server more (TENSORHOLD_HEAP)");
  }

  /** Releases the payload of a push and its memory, and has those sent again that fit now. */
  void release(ClientPush push) {
    release(List.of(push));
  }

  /** The same of several, such as those of all ranks. */
  void release(List<ClientPush> pushes) {
    if (pushes.isEmpty()) {
      return;
    }
    synchronized (this) {
      for (ClientPush push : pushes) {
        turnUsed |= push.stepModel() == turn;
        progressed.put(push.stepModel(), nanos.getAsLong());
        remove(payload(push));
      }
    }
    pushes.forEach(push -> push.push().release());
    sendAgain();
  }

  /** Notes that a push is too late: its client gives up the step, so nothing waits behind that. */
  void tooLate(ClientPush push) {
    synchronized (this) {
      dropped.doubt(push);
    }
    sendAgain();
  }

  /** Has dropped gradients sent again that get memory now. */
  public void sendAgain() {
    while (askForDropped()) {}
  }

  /**
   * Asks for those that get memory now; true if one of them had its answer. It was dropped while
   * its norms were on their way: nobody sends it, and later ones must not wait behind it.
   */
  private boolean askForDropped() {
    List<ClientPush> doubted;
    Map<SendPosition, ClientPush> wanted = new LinkedHashMap<>();
    synchronized (this) {
      progressed.keySet().removeIf(model -> next(model) != model);
      doubted = dropped.stopExpecting(); // a client that still waits for them sends them
      long free = limit - taken + measuredBytes;
      long freeHeap = heapLimit - heap.taken() + measuredHeap;
      for (SendPosition place : dropped.expected()) {
        free -= dropped.get(place).bytes();
        freeHeap -= dropped.get(place).heapBytes();
      }
      for (SendPosition place : List.copyOf(dropped.unasked())) {
        if (isStalled(place.model()) && !leads(place) && !isWithHead(place)) {
          continue;
        }
        if (free >= 0 && freeHeap >= 0) {
          free -= dropped.get(place).bytes();
          freeHeap -= dropped.get(place).heapBytes();
        }
        if ((free >= 0 && freeHeap >= 0) || getsSpace(place)) {
          dropped.expect(place);
          wanted.put(place, dropped.get(place).push());
        }
      }
    }
    doubted.forEach(GradientBuffer::askFor);
    wanted.values().forEach(GradientBuffer::askFor);
    wanted.values().removeIf(push -> push.done().isCompletedExceptionally());
    if (wanted.isEmpty()) {
      return false;
    }
    synchronized (this) {
      wanted.keySet().forEach(dropped::remove);
    }
    return true;
  }

  static void askFor(ClientPush push) {
    push.done()
        .completeExceptionally(
            new Refusal(
                    Reason.UNAVAILABLE,
                    "training.bsp-buffer was full, and has space for this gradient now: send it again")
                .with(ClientPush.SEND_AGAIN, true));
  }

  /**
   * Whether other gradients will give their memory to a dropped one when it comes. Not behind
   * earlier ones that are on their way: these take that memory first.
   */
  private boolean getsSpace(SendPosition place) {
    if (!leads(place) && !isWithHead(place)) {
      return false;
    }
    Predicate<SendPosition> urgent = urgent(place);
    boolean displaces = displaces(place, urgent);
    return (urgent.test(place) && held.keySet().stream().allMatch(urgent)) // it fits, or never will
        || held.keySet().stream()
            .filter(urgent.negate())
            .anyMatch(
                one -> (displaces && one.model() == place.model()) || yields(one, place, true));
  }

  /** Bytes that are taken now. */
  public synchronized long taken() {
    return taken;
  }

  /**
   * Forgets dropped pushes of a shard that are not expected again, so that no memory is reserved
   * for them. Those without an answer are asked for: a client that still waits then learns what
   * became of it.
   */
  void forget(int shard, Predicate<ClientPush> ended) {
    Map<SendPosition, Dropped> over;
    synchronized (this) {
      over = new TreeMap<>(dropped.of(shard));
    }
    // Outside of the lock, since the condition may take others.
    over.values().removeIf(one -> !ended.test(one.push()));
    synchronized (this) {
      over.keySet().forEach(dropped::remove);
    }
    over.values().forEach(one -> askFor(one.push()));
  }

  /** By place, a shard's pushes that have come, and wait for memory to come again. */
  synchronized Map<SendPosition, ClientPush> deferred(int shard) {
    Map<SendPosition, ClientPush> pushes = new TreeMap<>();
    dropped
        .of(shard)
        .forEach(
            (place, one) -> {
              if (dropped.unasked().contains(place) || dropped.expected().contains(place)) {
                pushes.put(place, one.push());
              }
            });
    return pushes;
  }

  /** By step of a model, the ranks whose gradients for a shard are to be sent again. */
  synchronized Map<Long, Set<Integer>> dropped(long model, int shard) {
    Map<Long, Set<Integer>> ranks = new TreeMap<>();
    for (SendPosition place : dropped.of(shard).keySet()) {
      if (place.model() == model) {
        ranks.computeIfAbsent(place.step(), step -> new TreeSet<>()).add(place.rank());
      }
    }
    return ranks;
  }
}
