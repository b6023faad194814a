package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.wire.RowRange;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * What a step has: blocks of tensors, and ranges of tables' rows. By it a shard knows which
 * gradients it has of a worker that sends its step again, however that worker cuts the step into
 * messages.
 */
final class StepContents {
  private TreeMap<Long, BitSet> blocks = new TreeMap<>(Long::compareUnsigned);

  /** Whether others may have the same {@link #blocks}, which then must not change. */
  private boolean shared;

  private final TreeMap<Long, List<RowRange>> rows = new TreeMap<>(Long::compareUnsigned);

  boolean isEmpty() {
    return blocks.isEmpty() && rows.isEmpty();
  }

  void clear() {
    blocks = new TreeMap<>(Long::compareUnsigned);
    shared = false;
    rows.clear();
  }

  /**
   * Keeps its blocks in the memory of another's, if they are the same. They take 100 bytes for each
   * tensor, and most ranks send the same tensors.
   */
  void shareWith(StepContents other) {
    if (blocks.equals(other.blocks)) {
      blocks = other.blocks;
      shared = true;
      other.shared = true;
    }
  }

  /** Contents with the blocks that this has now, in the same memory. */
  StepContents sharedBlocks() {
    StepContents same = new StepContents();
    same.blocks = blocks;
    same.shared = true;
    shared = true;
    return same;
  }

  /** Adds the content of a push. */
  void add(StepPart step, Push push) {
    switch (push) {
      case BlockPush ofBlocks -> {
        for (BlockPush.Part part : ofBlocks.parts()) {
          add(part.parameter(), part.block());
        }
        step.absent().forEach(block -> add(block.parameter(), block.block()));
      }
      case RowPush ofRows -> {
        if (step.rows() != null) {
          rows.computeIfAbsent(ofRows.table(), id -> new ArrayList<>()).add(step.rows());
        }
      }
    }
  }

  private void add(long parameter, int block) {
    if (shared) {
      blocks = new TreeMap<>(blocks);
      blocks.replaceAll((_, ofParameter) -> (BitSet) ofParameter.clone());
      shared = false;
    }
    blocks.computeIfAbsent(parameter, id -> new BitSet()).set(block);
  }

  /** A copy of its blocks, by parameter. */
  Map<Long, BitSet> blocks() {
    Map<Long, BitSet> copy = new TreeMap<>(blocks);
    copy.replaceAll((_, ofParameter) -> (BitSet) ofParameter.clone());
    return copy;
  }

  boolean hasBlock(long parameter, int block) {
    BitSet ofParameter = blocks.get(parameter);
    return ofParameter != null && ofParameter.get(block);
  }

  /** Whether all rows of a range of a table were added, at once or with others. */
  boolean hasRows(long table, RowRange range) {
    return rows.getOrDefault(table, List.of()).stream()
        .anyMatch(
            added ->
                Long.compareUnsigned(added.from(), range.from()) <= 0
                    && Long.compareUnsigned(range.to(), added.to()) <= 0);
  }

  /** Whether all blocks or rows of a push were added. */
  boolean hasAll(Push push) {
    return switch (push) {
      case BlockPush ofBlocks ->
          ofBlocks.parts().stream().allMatch(part -> hasBlock(part.parameter(), part.block()));
      case RowPush ofRows ->
          Arrays.stream(ofRows.keys()).allMatch(key -> hasRow(ofRows.table(), key));
    };
  }

  private boolean hasRow(long table, long key) {
    return rows.getOrDefault(table, List.of()).stream().anyMatch(range -> range.contains(key));
  }

  /** A push without the blocks and rows that were added before; the same push if none were. */
  Push remaining(Push push) {
    return switch (push) {
      case BlockPush ofBlocks when !blocks.isEmpty() ->
          ofBlocks.without(part -> hasBlock(part.parameter(), part.block()));
      case RowPush ofRows when rows.containsKey(ofRows.table()) ->
          ofRows.without(key -> hasRow(ofRows.table(), key));
      default -> push;
    };
  }

  /**
   *
   *
   * <pre>
   * u32 n, n × (u64 parameter, u32 m, m × u64 blocks, the lowest in the lowest bit),
   * u32 n, n × (u64 table, u32 m, m × (u64 hashed id, u64 from, u64 to))
   * </pre>
   */
  void write(DataOutput out) throws IOException {
    out.writeInt(blocks.size());
    for (Map.Entry<Long, BitSet> entry : blocks.entrySet()) {
      out.writeLong(entry.getKey());
      long[] words = entry.getValue().toLongArray();
      out.writeInt(words.length);
      for (long word : words) {
        out.writeLong(word);
      }
    }
    out.writeInt(rows.size());
    for (Map.Entry<Long, List<RowRange>> entry : rows.entrySet()) {
      out.writeLong(entry.getKey());
      out.writeInt(entry.getValue().size());
      for (RowRange range : entry.getValue()) {
        out.writeLong(range.table());
        out.writeLong(range.from());
        out.writeLong(range.to());
      }
    }
  }

  /** Reads into an empty one what {@link #write} wrote. */
  void read(DataInput in) throws IOException {
    for (int left = in.readInt(); left > 0; left--) {
      long parameter = in.readLong();
      long[] words = new long[in.readInt()];
      for (int i = 0; i < words.length; i++) {
        words[i] = in.readLong();
      }
      blocks.put(parameter, BitSet.valueOf(words));
    }
    for (int left = in.readInt(); left > 0; left--) {
      long table = in.readLong();
      List<RowRange> ranges = new ArrayList<>();
      for (int more = in.readInt(); more > 0; more--) {
        ranges.add(new RowRange(in.readLong(), in.readLong(), in.readLong()));
      }
      rows.put(table, ranges);
    }
  }
}
