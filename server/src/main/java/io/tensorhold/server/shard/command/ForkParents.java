package io.tensorhold.server.shard.command;

import java.util.AbstractList;
import java.util.List;
import java.util.concurrent.atomic.AtomicReferenceArray;
import org.jspecify.annotations.Nullable;

/**
 * The parents of a parameter, in memory that does not grow with their number. Immutable.
 *
 * <p>Shards keep a record of each parameter of a fork. Ids are consecutive in a model, so
 * neighbouring parameters have the same distances to their parents, and share a list of these.
 */
final class ForkParents extends AbstractList<ForkParent> {
  /** Lists of distances by their hashes; of those with the same one the last is kept. */
  private static final AtomicReferenceArray<@Nullable List<ForkParent>> RECENT =
      new AtomicReferenceArray<>(509);

  private final long heir;
  private final List<ForkParent> distances;

  private ForkParents(long heir, List<ForkParent> distances) {
    this.heir = heir;
    this.distances = distances;
  }

  /** An equal list, of the parents of the parameter with an id. */
  static List<ForkParent> of(long heir, List<ForkParent> parents) {
    if (parents.size() < 2) {
      return parents;
    }
    List<ForkParent> distances = parents.stream().map(one -> shifted(one, -heir)).toList();
    int slot = Math.floorMod(distances.hashCode(), RECENT.length());
    List<ForkParent> shared = RECENT.get(slot);
    if (shared == null || !shared.equals(distances)) {
      shared = distances;
      RECENT.set(slot, shared);
    }
    return new ForkParents(heir, shared);
  }

  private static ForkParent shifted(ForkParent parent, long by) {
    return new ForkParent(parent.parameter() + by, parent.version(), parent.weightsOnly());
  }

  @Override
  public ForkParent get(int index) {
    return shifted(distances.get(index), heir);
  }

  @Override
  public int size() {
    return distances.size();
  }
}
