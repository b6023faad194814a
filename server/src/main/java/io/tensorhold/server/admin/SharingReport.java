package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.proto.v1.Sharing;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ModelSizes;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.StoredBlocks;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.wire.ShardHash;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.TreeMap;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Which models and versions reach the blocks and rows of a shard, counted from what is stored
 * alone: it shares no code with those who read and free them, and so says whether they are right.
 */
public final class SharingReport {
  /** Keys of blocks that are held at a time. */
  private static final int HELD_KEYS = 1 << 14;

  /** A model as it is now (version 0) or was. */
  record State(long model, long version) {}

  /** A tensor of a model, with the states of that. */
  private record Reader(long id, int blocks, List<Parent> parents, List<State> states) {
    LongStream sources() {
      return LongStream.concat(
          LongStream.of(id), parents.stream().mapToLong(Parent::getParameterId));
    }
  }

  private final ShardState replica;
  private final int shards;
  private final Map<Long, ParameterRecord> records = new HashMap<>();

  /** By the id that places their blocks: only such tensors share any. */
  private final Map<Long, List<Reader>> families = new HashMap<>();

  private final SharedRows rows;

  /** Bytes that a state reaches, and that it alone does. */
  private final Map<State, long[]> ofStates = new HashMap<>();

  /** Bytes that only the states of a model reach. */
  private final Map<Long, Long> ofModels = new TreeMap<>();

  private long storedBytes;
  private long unreachedBytes;

  private SharingReport(ShardState replica, int shards) {
    this.replica = replica;
    this.shards = shards;
    replica.parameters().forEach(parameter -> records.put(parameter.id(), parameter));
    this.rows = new SharedRows(replica, records.values());
  }

  /** The report of a shard. Its memory does not grow with the number of blocks or rows. */
  public static Sharing of(ShardState replica, int shards, CatalogState catalog) {
    SharingReport report = new SharingReport(replica, shards);
    for (StoredModel stored : catalog.all()) {
      if (stored.state() != ModelState.DELETING) {
        List<State> states = new ArrayList<>(List.of(new State(stored.id(), 0)));
        for (Version version : catalog.versions(all -> all.of(stored.id()))) {
          if (version.getModelId() == stored.id()) { // and not of another edition
            states.add(new State(stored.id(), version.getId()));
          }
        }
        var _ = stored.inspect(model -> report.addReaders(model, states));
      }
    }
    return report.sum();
  }

  private SharingReport addReaders(Model model, List<State> states) {
    for (State state : states) {
      ofStates.put(state, new long[2]);
    }
    for (ParameterSpec one : model.getSpec().getParametersList()) {
      Reader reader = new Reader(one.getId(), ModelSizes.blocks(one), one.getParentsList(), states);
      if (one.hasTable()) {
        rows.reach(one, states);
      } else if (reader.sources().anyMatch(records::containsKey)) {
        long placed = one.getPlacedAs() == 0 ? one.getId() : one.getPlacedAs();
        families.computeIfAbsent(placed, _ -> new ArrayList<>()).add(reader);
      }
    }
    return this;
  }

  /** Counts the blocks of some parameters side by side, one index after another. */
  private void countBlocks(List<ParameterRecord> stored, long placed, List<Reader> readers) {
    int page = Math.max(1, HELD_KEYS / Math.max(1, stored.size()));
    Queue<StoredBlocks> cursors = new PriorityQueue<>(Comparator.comparingInt(StoredBlocks::block));
    stored.forEach(parameter -> cursors.add(replica.stored(parameter, page)));
    while (!cursors.isEmpty() && cursors.element().block() != StoredBlocks.END) {
      int block = cursors.element().block();
      NavigableMap<BlockKey, Boolean> keys = new TreeMap<>();
      while (cursors.element().block() == block) {
        StoredBlocks cursor = cursors.remove();
        cursor.take(keys);
        cursors.add(cursor);
      }
      boolean here = ShardHash.shard(placed, block, shards) == replica.shard();
      countBlock(keys, block, here ? readers : List.of());
    }
  }

  private void countBlock(NavigableMap<BlockKey, Boolean> keys, int block, List<Reader> readers) {
    Map<BlockKey, List<State>> reached = new HashMap<>();
    for (Reader reader : readers) {
      for (State state : reader.states) {
        BlockKey key = block < reader.blocks ? find(keys, reader, block, state.version) : null;
        if (key != null) {
          reached.computeIfAbsent(key, _ -> new ArrayList<>()).add(state);
        }
      }
    }
    keys.forEach(
        (key, written) -> {
          if (written) {
            ParameterRecord parameter = Objects.requireNonNull(records.get(key.parameter()));
            add(reached.getOrDefault(key, List.of()), parameter.blockBytes(block));
          }
        });
  }

  /** The stored block that is a tensor's in a version; null: it is zeros. */
  private static @Nullable BlockKey find(
      NavigableMap<BlockKey, Boolean> keys, Reader reader, int block, long version) {
    BlockKey own = find(keys, new BlockKey(reader.id, block), version);
    for (Parent parent : reader.parents) {
      if (own != null) {
        return own;
      }
      own = find(keys, new BlockKey(parent.getParameterId(), block), parent.getVersion());
    }
    return own;
  }

  private static @Nullable BlockKey find(
      NavigableMap<BlockKey, Boolean> keys, BlockKey live, long version) {
    // On disk the live block stands first, then the newest version.
    BlockKey found = version == 0 ? live : keys.floorKey(live.at(version));
    return found != null && found.sameBlock(live) && keys.getOrDefault(found, false) ? found : null;
  }

  /** Counts stored bytes that some states reach. */
  private void add(Collection<State> states, long bytes) {
    storedBytes += bytes;
    unreachedBytes += states.isEmpty() ? bytes : 0;
    for (State state : states) {
      long[] reaches = Objects.requireNonNull(ofStates.get(state));
      reaches[0] += bytes;
      reaches[1] += states.size() == 1 ? bytes : 0;
    }
    if (states.stream().map(State::model).distinct().count() == 1) {
      ofModels.merge(states.iterator().next().model, bytes, Long::sum);
    }
  }

  private Sharing sum() {
    Map<Long, ParameterRecord> left = new HashMap<>(records);
    families.forEach(
        (placed, readers) -> {
          LongStream ids = readers.stream().flatMapToLong(Reader::sources);
          countBlocks(
              ids.mapToObj(left::remove).filter(Objects::nonNull).toList(), placed, readers);
        });
    for (ParameterRecord parameter : left.values()) {
      if (parameter.isTable()) {
        rows.count(parameter, this::add);
      } else {
        countBlocks(List.of(parameter), parameter.id(), List.of());
      }
    }
    Sharing.Builder sharing = Sharing.newBuilder();
    ofStates.forEach(
        (state, bytes) ->
            sharing.addStates(
                Sharing.State.newBuilder()
                    .setModelId(state.model)
                    .setVersion(state.version)
                    .setBytes(bytes[0])
                    .setUniqueBytes(bytes[1])));
    ofModels.forEach(
        (model, bytes) ->
            sharing.addModels(Sharing.Family.newBuilder().setModelId(model).setUniqueBytes(bytes)));
    return sharing.setStoredBytes(storedBytes).setUnreachedBytes(unreachedBytes).build();
  }
}
