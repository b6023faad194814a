package io.tensorhold.server.training.quorum;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.command.BlockPush.Part;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Parts of contributions that were given to the log, and that their {@link OpenRound} has not seen
 * yet. They precede a close that is decided now, and so are in its round. Thread-safe.
 */
final class EnteringParts {
  private final Map<BlockKey, List<Part>> byBlock = new HashMap<>();

  synchronized void add(List<Part> parts) {
    for (Part part : parts) {
      byBlock.computeIfAbsent(key(part), _ -> new ArrayList<>(2)).add(part);
    }
  }

  synchronized void remove(List<Part> parts) {
    for (Part part : parts) {
      byBlock.computeIfPresent(
          key(part), (_, all) -> all.remove(part) && all.isEmpty() ? null : all);
    }
  }

  /** Those of a block, oldest first. */
  synchronized List<Part> of(long parameter, int block) {
    return List.copyOf(byBlock.getOrDefault(new BlockKey(parameter, block), List.of()));
  }

  private static BlockKey key(Part part) {
    return new BlockKey(part.parameter(), part.block());
  }
}
