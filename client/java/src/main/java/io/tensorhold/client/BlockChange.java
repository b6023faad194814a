package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.Version;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/**
 * A block that differs between two versions.
 *
 * @param bytes of the changed elements, or of the whole block if that is less
 * @param largest difference of an element, as f32; NaN for dtypes that are only stored
 */
public record BlockChange(Parameter parameter, int block, long bytes, float largest) {
  /** Blocks that are compared at a time, which bounds the memory. */
  private static final int AT_ONCE = 32;

  /** Blocks that {@link #first} asks for at a time: it also runs in the heap of a server. */
  private static final int BATCH_BLOCKS = 4096;

  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  /** A tensor or attachment that differs, if there is any. */
  static Optional<Parameter> first(
      ClusterConnection cluster, ModelHandle model, Version from, Version to) {
    model.requireEditionOf(from);
    Deque<Parameter> rest = new ArrayDeque<>(model.tensors());
    rest.addAll(model.attachments().values());
    int next = 0;
    while (!rest.isEmpty()) {
      List<BlockRange> batch = new ArrayList<>();
      for (int free = BATCH_BLOCKS; free > 0 && !rest.isEmpty(); ) {
        int count = Math.min(free, rest.getFirst().blocks() - next);
        batch.add(rest.getFirst().range(next, count));
        free -= count;
        next += count;
        if (next == rest.getFirst().blocks()) {
          rest.removeFirst();
          next = 0;
        }
      }
      Set<Long> differing = differing(cluster, model, batch, from, to).keySet();
      if (!differing.isEmpty()) {
        return Optional.of(model.parameter(Collections.min(differing)));
      }
    }
    return Optional.empty();
  }

  /** Of some blocks those that differ, by parameter. */
  private static Map<Long, List<BlockHeader>> differing(
      ClusterConnection cluster,
      ModelHandle model,
      List<BlockRange> blocks,
      Version from,
      Version to) {
    Map<Long, List<BlockHeader>> differing = new HashMap<>();
    BlockPull.run(
        cluster,
        model,
        blocks,
        PullRequest.newBuilder().setSince(from.getId()).setVersion(to.getId()),
        (header, _) -> {
          if (!header.getUnchanged()) {
            differing.computeIfAbsent(header.getParameterId(), _ -> new ArrayList<>()).add(header);
          }
        });
    return differing;
  }

  /** The blocks of tensors that differ, in the order of their parameters. */
  static List<BlockChange> between(
      ClusterConnection cluster, ModelHandle model, Version from, Version to) {
    model.requireEditionOf(from);
    List<BlockRange> all = model.tensors().stream().map(Parameter::allBlocks).toList();
    Map<Long, List<BlockHeader>> differing = differing(cluster, model, all, from, to);
    List<BlockChange> changes = new ArrayList<>();
    for (Parameter parameter : model.tensors()) {
      List<BlockHeader> changed = differing.getOrDefault(parameter.id(), new ArrayList<>());
      changed.sort(java.util.Comparator.comparingInt(BlockHeader::getBlock));
      for (int i = 0; i < changed.size(); i += AT_ONCE) {
        List<BlockHeader> some = changed.subList(i, Math.min(changed.size(), i + AT_ONCE));
        Map<Integer, Float> largest =
            parameter.codec().computable()
                ? largest(
                    new Reader(cluster, Duration.ZERO, from.getId()),
                    new Reader(cluster, Duration.ZERO, to.getId()),
                    parameter,
                    some)
                : Map.of();
        for (BlockHeader header : some) {
          float most = largest.getOrDefault(header.getBlock(), Float.NaN);
          changes.add(
              new BlockChange(parameter, header.getBlock(), header.getPayloadBytes(), most));
        }
      }
    }
    return changes;
  }

  private static Map<Integer, Float> largest(
      Reader from, Reader to, Parameter parameter, List<BlockHeader> blocks) {
    List<BlockRange> ranges =
        blocks.stream().map(header -> parameter.range(header.getBlock(), 1)).toList();
    Map<Integer, float[]> before = new HashMap<>();
    from.pullBlocks(
        parameter.model(),
        ranges,
        Codec.F32,
        (header, payload) -> before.put(header.getBlock(), payload.toArray(F32)));
    Map<Integer, Float> largest = new HashMap<>();
    to.pullBlocks(
        parameter.model(),
        ranges,
        Codec.F32,
        (header, payload) ->
            largest.put(header.getBlock(), largest(before.get(header.getBlock()), payload)));
    return largest;
  }

  private static float largest(float[] before, MemorySegment now) {
    float largest = 0;
    for (int i = 0; i < before.length; i++) {
      float value = now.get(F32, 4L * i);
      if (Float.compare(value, before[i]) != 0) { // an infinity minus itself is NaN
        largest = Math.max(largest, Math.abs(value - before[i]));
      }
    }
    return largest;
  }
}
