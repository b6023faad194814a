package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.LongPredicate;
import org.jspecify.annotations.Nullable;

/**
 * What ranks know of a step with two phases, though their gradients may have been dropped. The lock
 * of {@link BspBarrier} guards it.
 */
final class KnownNorms {
  /**
   * Squared norms of the mean of one block or one slice of rows.
   *
   * @param scale of the gradient under which LAMB's direction was measured
   * @param block null for rows
   * @param rows their sum, as {@link SquaredNorms#addRow} makes it
   * @param of the messages that brought the gradients, by rank
   * @param sources by rank; see {@link ClientPush#source}
   */
  record Measured(
      float scale,
      @Nullable SquaredNorms block,
      Map<Integer, Long> rows,
      List<Message> of,
      Map<Integer, Long> sources) {
    /** Whether it is of all gradients that an item has now, and of the same workers. */
    boolean covers(Item item) {
      return Set.copyOf(of).containsAll(item.messages())
          && item.arrivals().stream()
              .allMatch(one -> Objects.equals(sources.get(one.push.rank()), one.push.source()));
    }
  }

  final long modelId;

  /** The norms of each item that ranks were answered with last. Most ranks have the same. */
  private final Map<BlockKey, List<Told>> told = new HashMap<>();

  private final BitSet answeredRanks = new BitSet();

  private record Told(Measured norms, BitSet ranks) {}

  /** The latest norms of each item. */
  private final Map<BlockKey, Measured> latest = new HashMap<>();

  /** Of the sources that were measured. */
  private final Map<Long, Long> sessions = new HashMap<>();

  /** By the number of a message, what each rank was last answered to it. */
  private final Map<Integer, Answers> answers = new HashMap<>();

  private record Answer(long source, int crc, long seq, PushAck.Norms norms) {}

  private static final class Answers {
    final Map<Integer, Answer> byRank = new HashMap<>();

    /** Ranks that cut the step alike share it. */
    PushAck.@Nullable Norms last;
  }

  /** What the norms were made of that ranks have given an attempt up for. */
  private final Set<Long> overflown = new HashSet<>();

  KnownNorms(long modelId) {
    this.modelId = modelId;
  }

  /** Keeps the norms of an item that was just measured, for when its gradients are dropped. */
  void keep(Item item) {
    latest.put(item.key, Objects.requireNonNull(item.measured));
    item.arrivals().forEach(one -> sessions.put(one.push.source(), one.push.session()));
  }

  /**
   * The norms of an item; null unless they are of all gradients that it has now, and under the
   * scale that a push brings, if any.
   */
  @Nullable Measured of(Item item, Arrival arrival) {
    ScaleFactors brought = arrival.push.ofStep().factors();
    Measured measured = item.measured == null ? latest.get(item.key) : item.measured;
    return measured != null
            && measured.covers(item)
            && (brought == null || brought.gradientScale() == measured.scale())
        ? measured
        : null;
  }

  /** Notes the attempt that a push's rank has given up; whether that is news. */
  boolean noteOverflow(ClientPush push) {
    return push.ofStep().overflown() != 0 && overflown.add(push.ofStep().overflown());
  }

  /** The norms that a message was answered with, if its attempt is given up by all; else null. */
  PushAck.@Nullable Norms ofOverflown(ClientPush push) {
    Answer answer = answerTo(push);
    return answer != null && overflown.contains(answer.norms.madeOf()) ? answer.norms : null;
  }

  /** The norms that this very push was answered with, which were lost on their way; else null. */
  PushAck.@Nullable Norms ofRetry(ClientPush push) {
    Answer answer = answerTo(push);
    return answer != null && answer.seq == push.tag().seq() ? answer.norms : null;
  }

  private @Nullable Answer answerTo(ClientPush push) {
    Answers all = answers.get(push.ofStep().message().part());
    Answer answer = all == null ? null : all.byRank.get(push.rank());
    return answer != null
            && answer.source == push.source()
            && answer.crc == push.ofStep().message().crc()
        ? answer
        : null;
  }

  /** Notes that a rank is answered with the norms of what it has sent. */
  void tell(Arrival arrival, PushAck.Norms answer) {
    ClientPush push = arrival.push;
    int rank = push.rank();
    Answers ofPart = answers.computeIfAbsent(push.ofStep().message().part(), _ -> new Answers());
    PushAck.Norms shared = answer.equals(ofPart.last) ? ofPart.last : answer;
    ofPart.last = shared;
    ofPart.byRank.put(
        rank, new Answer(push.source(), push.ofStep().message().crc(), push.tag().seq(), shared));
    answeredRanks.set(rank);
    for (Item item : arrival.items) {
      Measured norms = Objects.requireNonNull(item.measured);
      List<Told> all = told.computeIfAbsent(item.key, _ -> new ArrayList<>(1));
      all.forEach(one -> one.ranks.clear(rank));
      all.removeIf(one -> one.ranks.isEmpty());
      if (all.isEmpty() || !all.getLast().norms.equals(norms)) {
        all.add(new Told(norms, new BitSet()));
      }
      all.getLast().ranks.set(rank);
    }
  }

  private @Nullable Measured told(int rank, Item item) {
    for (Told one : told.getOrDefault(item.key, List.of())) {
      if (one.ranks.get(rank)) {
        return one.norms;
      }
    }
    return null;
  }

  /** The ranks that have got the norms of any item. */
  BitSet answeredRanks() {
    return (BitSet) answeredRanks.clone();
  }

  /** The message with an item of a rank that was answered with its norms; null if it was not. */
  @Nullable Message answered(int rank, Item item) {
    Measured measured = told(rank, item);
    return measured == null
        ? null
        : measured.of().stream().filter(one -> one.rank() == rank).findAny().orElse(null);
  }

  /**
   * Whether all that a push has was measured before, with this gradient and those of the others
   * that are here. Then it needs no others: some may have been dropped, and come back with the
   * scale factors.
   *
   * @param ended tells the sessions whose gradients never come back. Norms of these are told to a
   *     rank once, as they may be what the others have given the step up for. If it asks again, it
   *     waits for those of the gradients that will be applied
   */
  boolean isMeasured(Arrival arrival, LongPredicate ended) {
    for (Item item : arrival.items) {
      Measured measured = of(item, arrival);
      if (measured == null
          || (measured.equals(told(arrival.push.rank(), item))
              && measured.sources().values().stream().map(sessions::get).anyMatch(ended::test))) {
        return false;
      }
      item.measured = measured;
    }
    return true;
  }

  /**
   * The scale factors that a rank brings for some items; null if it brings none, or has made them
   * of other gradients: a rank may have joined since, or have been started again. Then it is
   * answered with the present norms.
   */
  @Nullable ScaleFactors factors(Arrival arrival, List<Item> items) {
    ScaleFactors factors = arrival.push.ofStep().factors();
    if (factors == null) {
      return null;
    }
    // The sums may be of a former leader, or earlier than those that the rank was told last.
    long of = arrival.push.ofStep().factorsOf();
    boolean outdated =
        of != 0 && of != StepNorms.madeOf(arrival, item -> told(arrival.push.rank(), item));
    for (Item item : items) {
      Measured measured = told(arrival.push.rank(), item);
      // Equal bytes are not enough: another attempt may differ in any other message of the step.
      outdated |=
          measured != null && !(measured.of().equals(item.messages()) && measured.covers(item));
    }
    if (!outdated) {
      return factors;
    }
    arrival.push = arrival.push.withoutFactors();
    return null;
  }
}
