package io.tensorhold.server.training.bsp;

import io.tensorhold.server.training.sink.ClientPush;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.SequencedMap;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.stream.Stream;

/**
 * The records of pushes whose payloads a {@link GradientBuffer} has dropped, until they have come
 * again. Its lock guards them.
 *
 * <p>A push is first <em>unasked</em>. When its client was asked to send it again it is
 * <em>expected</em>, and memory is reserved for it. After some seconds it is neither: its client
 * may have given it up, and then the whole step, whose other pushes must not each take that long.
 *
 * <p>While one rank is late, the whole step of all others may be here. So no method that is called
 * for each push looks at all records.
 */
final class DroppedPushes {
  private static final long EXPECTED_NANOS = TimeUnit.SECONDS.toNanos(10);

  /**
   * A push without its content.
   *
   * @param bytes of the buffer that it will take when it has come again
   * @param heapBytes the same of the heap
   * @param firstCame when, however often it was dropped since
   */
  record Dropped(ClientPush push, long bytes, long heapBytes, long firstCame) {}

  private final LongSupplier nanos;
  private final Map<Integer, NavigableMap<SendPosition, Dropped>> byShard = new HashMap<>();
  private final NavigableSet<SendPosition> all = new TreeSet<>();
  private final NavigableSet<SendPosition> unasked = new TreeSet<>();
  private final NavigableSet<SendPosition> expected = new TreeSet<>();

  /** When the expected ones were asked for, the earliest first; by the ids of their places. */
  private final SequencedMap<Long, Asked> asked = new LinkedHashMap<>();

  private record Asked(SendPosition place, long at) {}

  private record Attempt(long session, long step) {
    static Attempt of(ClientPush push) {
      return new Attempt(push.session(), push.ofStep().number());
    }
  }

  /** Steps that their clients have probably given up, until {@link #stopExpecting}. */
  private final Set<Attempt> doubtful = new HashSet<>();

  private final Map<Long, Long> heapByModel = new HashMap<>();
  private long heap;

  DroppedPushes(LongSupplier nanos) {
    this.nanos = nanos;
  }

  void add(SendPosition place, ClientPush push, long heapBytes, long firstCame) {
    Dropped record =
        new Dropped(push.withoutContent(), push.push().heldBytes(), heapBytes, firstCame);
    byShard.computeIfAbsent(place.shard(), _ -> new TreeMap<>()).put(place, record);
    all.add(place);
    unasked.add(place);
    count(place, 1);
  }

  /** Removes a record, if it is still here. */
  void remove(SendPosition place) {
    if (all.remove(place)) {
      of(place.shard()).remove(place);
      unasked.remove(place);
      expected.remove(place);
      asked.remove(place.id());
      count(place, -1);
    }
  }

  private void count(SendPosition place, int sign) {
    long bytes = sign * GradientHeap.droppedBytes(place);
    heap += bytes;
    heapByModel.merge(place.model(), bytes, (had, more) -> had + more == 0 ? null : had + more);
  }

  /** Removes and returns the pushes of the same rank and message as one that has just come. */
  List<Dropped> removeRepeatedBy(SendPosition place) {
    List<SendPosition> same = new ArrayList<>();
    for (SendPosition other : all.headSet(place, false).reversed()) { // its id is the highest
      if (other.compareMessage(place) != 0) {
        break;
      } else if (other.rank() == place.rank()) {
        same.add(other);
      }
    }
    List<Dropped> pushes = same.stream().map(this::get).toList();
    same.forEach(this::remove);
    return pushes;
  }

  /** Removes and returns the last push of the model whose records take the most heap. */
  ClientPush removeLast() {
    long model = Collections.max(heapByModel.entrySet(), Map.Entry.comparingByValue()).getKey();
    SendPosition last = Objects.requireNonNull(all.lower(SendPosition.first(model + 1)));
    ClientPush push = get(last).push;
    remove(last);
    return push;
  }

  Dropped get(SendPosition place) {
    return Objects.requireNonNull(of(place.shard()).get(place));
  }

  /** A view of the records of a shard. */
  NavigableMap<SendPosition, Dropped> of(int shard) {
    return byShard.getOrDefault(shard, Collections.emptyNavigableMap());
  }

  /** Bytes of heap that the records take. */
  long heap() {
    return heap;
  }

  /** A view of all places. */
  NavigableSet<SendPosition> all() {
    return all;
  }

  /** A view of the unasked ones. */
  NavigableSet<SendPosition> unasked() {
    return unasked;
  }

  /** A view of the expected ones. */
  NavigableSet<SendPosition> expected() {
    long now = nanos.getAsLong();
    while (!asked.isEmpty() && now - asked.firstEntry().getValue().at >= EXPECTED_NANOS) {
      SendPosition silent = asked.pollFirstEntry().getValue().place;
      expected.remove(silent);
      doubt(get(silent).push);
    }
    return expected;
  }

  /** Notes that the client of a push has probably given its step up. */
  void doubt(ClientPush push) {
    doubtful.add(Attempt.of(push));
  }

  /** Makes the pushes of such steps neither unasked nor expected, and returns them. */
  List<ClientPush> stopExpecting() {
    var _ = expected();
    List<ClientPush> pushes = new ArrayList<>();
    for (SendPosition place : doubtful.isEmpty() ? Set.<SendPosition>of() : all) {
      ClientPush push = get(place).push;
      if (doubtful.contains(Attempt.of(push))) {
        unasked.remove(place);
        expected.remove(place);
        asked.remove(place.id());
        pushes.add(push);
      }
    }
    doubtful.clear();
    return pushes;
  }

  /** Notes that an unasked push is asked for. */
  void expect(SendPosition place) {
    unasked.remove(place);
    expected.add(place);
    asked.put(place.id(), new Asked(place, nanos.getAsLong()));
  }

  /** Those of the same model and shard as a place that are of earlier steps. */
  Stream<Dropped> ofEarlierSteps(SendPosition place) {
    SendPosition from = SendPosition.first(place.model());
    SendPosition to = SendPosition.first(place.model(), place.step());
    return of(place.shard()).subMap(from, to).values().stream();
  }
}
