package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.AbstractCollection;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.LongUnaryOperator;
import org.jspecify.annotations.Nullable;

/**
 * The pushes that wait in a {@link BspStep}, in the order in which they came. The lock of {@link
 * BspBarrier} guards it.
 *
 * <p>A step has a push for each rank and table, so tens of thousands may wait. They are indexed so
 * that nothing which is done for each push looks at all others. Those of one rank are of one
 * session, since a later session's first push replaces them all.
 */
final class Arrivals extends AbstractCollection<Arrival> {
  /** What a push and its retries have in common. */
  private record Sent(long session, Message message, boolean skip) {
    static Sent of(ClientPush push) {
      return new Sent(push.session(), push.ofStep().message(), push.ofStep().skip());
    }
  }

  /** Clients without the SDKs may give two pushes one number. */
  private static final Comparator<Arrival> BY_SEQ =
      Comparator.<Arrival>comparingLong(one -> one.push.tag().seq())
          .thenComparingInt(one -> one.push.ofStep().message().part())
          .thenComparingInt(one -> one.push.ofStep().message().parts())
          .thenComparingInt(one -> one.push.ofStep().message().crc())
          .thenComparing(one -> one.push.ofStep().skip());

  private final Map<Sent, Arrival> byMessage = new LinkedHashMap<>();
  private final IdentityHashMap<RefCountedMemory, Arrival> byPayload = new IdentityHashMap<>();
  private final Map<Integer, NavigableSet<Arrival>> byRank = new TreeMap<>();

  @Override
  public int size() {
    return byMessage.size();
  }

  @Override
  public Iterator<Arrival> iterator() {
    return Collections.unmodifiableCollection(byMessage.values()).iterator();
  }

  @Override
  public boolean contains(Object other) {
    return other instanceof Arrival arrival && holding(arrival.push.push().memory()) == arrival;
  }

  /** Adds one that is no retry of another. */
  @Override
  public boolean add(Arrival arrival) {
    ClientPush push = arrival.push;
    byMessage.put(Sent.of(push), arrival);
    byPayload.put(push.push().memory(), arrival);
    return byRank.computeIfAbsent(push.rank(), _ -> new TreeSet<>(BY_SEQ)).add(arrival);
  }

  @Override
  public boolean remove(Object other) {
    if (!(other instanceof Arrival arrival && contains(arrival))) {
      return false;
    }
    byMessage.remove(Sent.of(arrival.push));
    byPayload.remove(arrival.push.push().memory());
    byRank.computeIfPresent(
        arrival.push.rank(), (_, its) -> its.remove(arrival) && its.isEmpty() ? null : its);
    return true;
  }

  /** Gives an arrival the number, the factors and the answer of its retry. */
  void retry(Arrival arrival, ClientPush retry) {
    Collection<Arrival> its = of(retry.rank());
    its.remove(arrival);
    arrival.push = arrival.push.retry(retry);
    its.add(arrival);
  }

  /** The one that a push is a retry of; null if there is none. */
  @Nullable Arrival retriedBy(ClientPush push) {
    return byMessage.get(Sent.of(push));
  }

  /** The one with a payload; null if there is none. */
  @Nullable Arrival holding(@Nullable RefCountedMemory payload) {
    return byPayload.get(payload);
  }

  /** A view of those of a rank. */
  NavigableSet<Arrival> of(int rank) {
    return byRank.getOrDefault(rank, Collections.emptyNavigableSet());
  }

  /** Those whose sequence numbers are below a bound of their session. */
  List<Arrival> below(LongUnaryOperator boundOfSession) {
    List<Arrival> found = new ArrayList<>();
    for (NavigableSet<Arrival> its : byRank.values()) {
      long bound = boundOfSession.applyAsLong(its.first().push.session());
      if (its.first().push.tag().seq() < bound) {
        its.stream().takeWhile(one -> one.push.tag().seq() < bound).forEach(found::add);
      }
    }
    return found;
  }
}
