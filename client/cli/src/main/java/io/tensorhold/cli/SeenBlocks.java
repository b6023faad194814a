package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Reader;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import java.util.EnumMap;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** The checksums of blocks that were pulled, by which a later change is found. Thread-safe. */
final class SeenBlocks {
  private record Block(long parameter, int index) {
    BlockRange range() {
      return BlockRange.newBuilder().setParameterId(parameter).setFirst(index).setCount(1).build();
    }
  }

  /** By the codec that they came in. */
  private final Map<Codec, Map<Block, Integer>> checksums = new EnumMap<>(Codec.class);

  private boolean changed;

  synchronized void add(BlockHeader header) {
    Integer before =
        checksums
            .computeIfAbsent(Codec.ofId(header.getCodecValue()), _ -> new HashMap<>())
            .putIfAbsent(new Block(header.getParameterId(), header.getBlock()), header.getCrc32C());
    changed |= before != null && before != header.getCrc32C();
  }

  /** Whether the model has all of them as they were seen. Servers read them again for that. */
  boolean arePresent(Reader reader, ModelHandle model) {
    ranges()
        .forEach(
            (codec, blocks) ->
                reader.pullChecksums(model, blocks, codec, (header, _) -> add(header)));
    synchronized (this) {
      return !changed;
    }
  }

  private synchronized Map<Codec, List<BlockRange>> ranges() {
    Map<Codec, List<BlockRange>> ranges = new EnumMap<>(Codec.class);
    checksums.forEach(
        (codec, blocks) -> ranges.put(codec, blocks.keySet().stream().map(Block::range).toList()));
    return ranges;
  }
}
