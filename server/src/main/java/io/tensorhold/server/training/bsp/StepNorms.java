package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.bsp.KnownNorms.Measured;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.wire.RowRange;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * The first phase of a bulk synchronous step that needs norms over all blocks: what the means of a
 * shard add to them.
 */
final class StepNorms {
  private final Kernels kernels;
  private final PushSink sink;
  private final BspStep step;

  StepNorms(Kernels kernels, PushSink sink, BspStep step) {
    this.kernels = kernels;
    this.sink = sink;
    this.step = step;
  }

  /**
   * Measures items that have come with the same pushes, unless they were measured under the same
   * scale.
   *
   * @param asked scale of the gradient; null: that of the last time, or 1
   */
  void measure(List<Item> items, List<Arrival> arrivals, @Nullable Float asked) {
    Measured known = items.getFirst().measured;
    float scale = asked != null ? asked : known != null ? known.scale() : 1;
    Map<Integer, Long> sources = new TreeMap<>();
    arrivals.forEach(arrival -> sources.put(arrival.push.rank(), arrival.push.source()));
    if (items.stream()
        .allMatch(
            item ->
                item.measured != null
                    && item.measured.scale() == scale
                    && item.measured.sources().equals(sources)
                    && item.measured.of().equals(item.messages()))) {
      return;
    }
    StepBatch all = new StepBatch(step, items, List.of(), null);
    Push mean = all.mean(kernels, all.stepPart(false));
    try {
      switch (mean) {
        case BlockPush blocks -> ofBlocks(items, arrivals, blocks, scale, sources);
        case RowPush rows -> ofRows(items, rows, scale, sources);
      }
    } finally {
      mean.release();
    }
    items.forEach(step.known::keep);
  }

  private void ofBlocks(
      List<Item> items,
      List<Arrival> arrivals,
      BlockPush mean,
      float scale,
      Map<Integer, Long> sources) {
    ScaleFactors factors = ScaleFactors.scale(scale);
    BlockPush scaled = mean.with(factors.of(step.key.model(), mean.parts()));
    Map<Long, ParameterRecord> parameters =
        ParameterRecord.byId(arrivals.getFirst().push.parameters());
    Map<BlockKey, SquaredNorms> norms = new TreeMap<>();
    for (SquaredNorms one : sink.state().measure(scaled, parameters)) {
      norms.put(new BlockKey(one.parameter(), one.block()), one);
    }
    List<Message> messages = items.getFirst().messages();
    for (Item item : items) {
      SquaredNorms none = new SquaredNorms(item.key.parameter(), item.key.block(), 0, 0, 0);
      item.measured =
          new Measured(scale, norms.getOrDefault(item.key, none), Map.of(), messages, sources);
    }
  }

  /**
   * Measures each slice by itself: another rank may come with some of them only.
   *
   * @param mean also has the rows of other slices that lie between them
   */
  private void ofRows(List<Item> slices, RowPush mean, float scale, Map<Integer, Long> sources) {
    List<RowRange> ranges = slices.stream().map(StepBatch::rangeOf).toList();
    List<Map<Integer, Long>> sums = new ArrayList<>();
    slices.forEach(_ -> sums.add(new TreeMap<>()));
    long[] keys = mean.keys();
    int dim = keys.length == 0 ? 0 : (int) (mean.values().byteSize() / 4 / keys.length);
    for (int row = 0; row < keys.length; row++) {
      int slice = RowRange.indexOf(ranges, keys[row]);
      if (slice >= 0) {
        SquaredNorms.addRow(
            sums.get(slice),
            SquaredNorms.sumOfSquares(kernels, mean.values(), 4L * dim * row, dim));
      }
    }
    List<Message> messages = slices.getFirst().messages();
    for (int i = 0; i < slices.size(); i++) {
      slices.get(i).measured = new Measured(scale, null, sums.get(i), messages, sources);
    }
  }

  /**
   * The norms of what a push has, in its order; zeros for what is applied. Null if not all of it is
   * measured under the same scale and with the same workers: one that has joined may have sent only
   * some of it so far.
   *
   * @param excluded ranks that are not waited for, and so may be in a part of it alone
   */
  static PushAck.@Nullable Norms of(BspStep step, Arrival arrival, Set<Integer> excluded) {
    float scale = Float.NaN;
    List<Measured> all = new ArrayList<>();
    for (Item item : arrival.items) {
      if (item.measured == null || (!all.isEmpty() && item.measured.scale() != scale)) {
        return null;
      }
      scale = item.measured.scale();
      all.add(item.measured);
    }
    if (all.stream().map(measured -> awaited(measured, excluded)).distinct().count() > 1) {
      return null;
    }
    List<SquaredNorms> blocks = new ArrayList<>();
    if (arrival.push.push() instanceof BlockPush push) {
      for (BlockPush.Part part : push.parts()) {
        Item item = step.items.get(new BlockKey(part.parameter(), part.block()));
        Measured measured = item == null ? null : item.measured;
        blocks.add(
            measured == null || measured.block() == null
                ? new SquaredNorms(part.parameter(), part.block(), 0, 0, 0)
                : measured.block());
      }
    }
    Map<Integer, Long> rows = new TreeMap<>();
    for (Measured measured : all) {
      measured.rows().forEach((exponent, sum) -> rows.merge(exponent, sum, Long::sum));
    }
    return new PushAck.Norms(scale, blocks, rows, madeOf(arrival, item -> item.measured));
  }

  /** The sources that something was measured with, but for those of excluded ranks. */
  private static Map<Integer, Long> awaited(Measured measured, Set<Integer> excluded) {
    if (excluded.isEmpty()) {
      return measured.sources();
    }
    Map<Integer, Long> sources = new TreeMap<>(measured.sources());
    sources.keySet().removeAll(excluded);
    return sources;
  }

  /** Tells from which workers' gradients some norms of a push's items are; 0 without any. */
  static long madeOf(Arrival arrival, Function<Item, @Nullable Measured> norms) {
    Set<Long> sources = new TreeSet<>();
    for (Item item : arrival.items) {
      Measured measured = norms.apply(item);
      if (!item.isPresence() && measured != null) {
        sources.addAll(measured.sources().values());
      }
    }
    long hash = 0;
    for (long source : sources) {
      hash = (hash ^ source) * 0x9e37_79b9_7f4a_7c15L;
      hash ^= hash >>> 32;
    }
    return hash;
  }
}
