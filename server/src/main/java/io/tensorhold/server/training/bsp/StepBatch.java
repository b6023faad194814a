package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Member;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Gradient;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.RowRange;
import io.tensorhold.wire.WireLimits;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * Items of a bulk synchronous step that have come with the same pushes, and are applied as one.
 *
 * @param ended arrivals of which nothing is left then
 * @param factors that all of the step is scaled with; null: none
 */
record StepBatch(
    BspStep step, List<Item> items, List<Arrival> ended, @Nullable ScaleFactors factors) {

  /**
   * As many complete items as fit an entry of the log.
   *
   * @return null if it can't be said yet which arrivals end with them, because some of the rest is
   *     under way and may be refused
   */
  static @Nullable StepBatch of(BspStep step, List<Item> complete, @Nullable ScaleFactors factors) {
    List<Item> items = fitting(complete);
    List<Arrival> ended = endedBy(items);
    return ended == null ? null : new StepBatch(step, items, ended, factors);
  }

  private static List<Item> fitting(List<Item> items) {
    if (!(BspStep.arrivals(items).getFirst().push.push() instanceof RowPush)) {
      return items;
    }
    int end = 1;
    while (end < items.size()
        && items.get(end).key.block() == items.get(end - 1).key.block() + 1) { // one range
      end++;
    }
    while (end > 1 && !fit(items.subList(0, end))) {
      end = Math.ceilDiv(end, 2);
    }
    return items.subList(0, end);
  }

  /** Whether the rows that all ranks have of consecutive slices fit an entry. */
  private static boolean fit(List<Item> slices) {
    List<Arrival> arrivals = BspStep.arrivals(slices);
    int dim = arrivals.getFirst().push.parameters().iterator().next().settings().dim();
    long most = Math.min(WireLimits.MESSAGE_ROWS, WireLimits.STEP_PART_ROWS_BYTES / (8 + 4L * dim));
    int first = slices.getFirst().key.block();
    int last = slices.getLast().key.block();
    long all = arrivals.stream().mapToLong(one -> ((RowPush) one.push.push()).keys().length).sum();
    return all <= most
        || arrivals.stream().mapToLong(one -> one.rows().count(first, last)).sum() <= most;
  }

  private static @Nullable List<Arrival> endedBy(List<Item> items) {
    Set<Item> applied = new HashSet<>(items);
    List<Arrival> ended = new ArrayList<>();
    for (Arrival arrival : BspStep.arrivals(items)) {
      boolean all = true;
      boolean allSent = true;
      for (Item item : arrival.items) {
        all &= applied.contains(item);
        allSent &= item.sent || applied.contains(item);
      }
      if (all) {
        ended.add(arrival);
      } else if (allSent) {
        return null;
      }
    }
    return ended;
  }

  /** The pushes that all items have come with, by rank. */
  List<Arrival> arrivals() {
    return BspStep.arrivals(items);
  }

  /** Whether a rank asks to skip the items. They are logged as if no rank had a gradient. */
  boolean skipped() {
    return arrivals().stream().anyMatch(arrival -> arrival.push.ofStep().skip());
  }

  /** Whether all arrivals end, and have come with messages of one number. */
  boolean cutAlike() {
    Message first = arrivals().getFirst().push.ofStep().message();
    return ended.size() == arrivals().size()
        && ended.stream()
            .map(arrival -> arrival.push.ofStep().message())
            .allMatch(
                message -> message.part() == first.part() && message.parts() == first.parts());
  }

  /**
   * The part of the step as it is logged.
   *
   * @param numbered for servers that know messages by their numbers alone
   */
  StepPart stepPart(boolean numbered) {
    List<Member> members = new ArrayList<>();
    for (Arrival arrival : numbered ? List.<Arrival>of() : arrivals()) {
      members.add(new Member(arrival.push.rank(), arrival.push.session()));
    }
    List<BlockKey> absent = new ArrayList<>();
    boolean rows = arrivals().getFirst().push.push() instanceof RowPush;
    boolean skipped = skipped();
    for (Item item : numbered || rows ? List.<Item>of() : items) {
      boolean none =
          item.gradients.stream()
              .map(Gradient::part)
              .allMatch(part -> part == null || part.absent());
      if ((none || skipped) && !item.isPresence()) {
        absent.add(item.key);
      }
    }
    return new StepPart(
        step.key.model(),
        step.key.number(),
        true,
        members,
        ended.stream().map(arrival -> arrival.push.ofStep().logged(numbered)).toList(),
        absent,
        rows && !numbered ? range(items) : null,
        factors,
        numbered);
  }

  /** The range of rows from the first of some slices to the last. */
  private static RowRange range(List<Item> slices) {
    RowRange first = rangeOf(slices.getFirst());
    return new RowRange(first.table(), first.from(), rangeOf(slices.getLast()).to());
  }

  /** The range of rows of a slice. */
  static RowRange rangeOf(Item slice) {
    ClientPush.RowPieces pieces = slice.gradients.getFirst().arrival().push.pieces();
    return pieces.ranges().get(slice.key.block() - pieces.first());
  }

  /** At most how many bytes the mean has more than a rank's gradients as they were sent. */
  long growth() {
    long most = 0;
    for (Arrival one : arrivals()) {
      most = Math.max(most, one.push.decodedBytes() - one.push.push().heldBytes());
    }
    return most;
  }

  /** The mean of the gradients; the caller releases its memory. */
  Push mean(Kernels kernels, StepPart stepPart) {
    List<Tag> tags = ended.stream().map(arrival -> arrival.push.tag()).toList();
    Set<ParameterRecord> parameters = arrivals().getFirst().push.parameters();
    if (arrivals().getFirst().push.push() instanceof BlockPush) {
      return GradientMean.ofBlocks(
          kernels, stepPart, tags, skipped() ? List.of() : items, ParameterRecord.byId(parameters));
    }
    int first = items.getFirst().key.block();
    int last = items.getLast().key.block();
    boolean skipped = skipped();
    return GradientMean.ofRows(
        kernels,
        tags,
        arrivals().stream().map(arrival -> (RowPush) arrival.push.push()).toList(),
        arrivals().stream()
            .map(one -> skipped ? new int[0] : one.rows().positions(first, last))
            .toList(),
        parameters.iterator().next(),
        factors == null ? 1 : factors.gradientScale());
  }
}
