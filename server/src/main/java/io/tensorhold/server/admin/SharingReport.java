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
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.wire.ShardHash;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Which models and versions reach the blocks and rows of a shard, counted from what is stored
 * alone: it shares no code with those who read and free them, and so says whether they are right.
 */
public final class SharingReport {
  private static final long MANY = -1;

  /** A model as it is now (version 0) or was. */
  record State(long model, long version) {}

  /** Who reaches a block: the only one, or {@link #MANY}. */
  private static final class Reach {
    @Nullable State state;
    boolean manyStates;
    long model;
  }

  private final int shard;
  private final int shards;
  private final Map<Long, ParameterRecord> records = new HashMap<>();
  private final Map<Long, NavigableMap<BlockKey, Boolean>> stored = new HashMap<>();
  private final Map<Long, int[]> written = new HashMap<>();
  private final Map<BlockKey, Reach> reached = new HashMap<>();
  private final Map<State, long[]> ofStates = new HashMap<>();
  private final SharedRows rows;

  private SharingReport(ShardState replica, int shards) {
    this.rows = new SharedRows(replica);
    this.shard = replica.shard();
    this.shards = shards;
  }

  /** The report of a shard. */
  public static Sharing of(ShardState replica, int shards, CatalogState catalog) {
    SharingReport report = new SharingReport(replica, shards);
    for (ParameterRecord parameter : replica.parameters()) {
      report.records.put(parameter.id(), parameter);
      report.stored.put(parameter.id(), replica.stored(parameter));
    }
    for (StoredModel stored : catalog.all()) {
      if (stored.state() != ModelState.DELETING) {
        Model model = stored.decode();
        report.reach(model, 0);
        for (Version version : catalog.versions(all -> all.of(model.getId()))) {
          if (version.getModelId() == model.getId()) { // and not of another edition
            report.reach(model, version.getId());
          }
        }
      }
    }
    return report.sum();
  }

  private void reach(Model model, long version) {
    rows.reach(model, version);
    State state = new State(model.getId(), version);
    long[] bytes = ofStates.computeIfAbsent(state, s -> new long[2]);
    for (ParameterSpec parameter : model.getSpec().getParametersList()) {
      for (int block : written.computeIfAbsent(parameter.getId(), id -> written(parameter))) {
        BlockKey key = find(parameter, block, version);
        if (key != null) {
          bytes[0] += bytes(key);
          note(key, state);
        }
      }
    }
  }

  /** Blocks that the parameter or one of its parents has here: a tensor can have 2³¹ others. */
  private int[] written(ParameterSpec parameter) {
    long placed = parameter.getPlacedAs() == 0 ? parameter.getId() : parameter.getPlacedAs();
    int blocks = ModelSizes.blocks(parameter);
    LongStream parents = parameter.getParentsList().stream().mapToLong(Parent::getParameterId);
    return LongStream.concat(LongStream.of(parameter.getId()), parents)
        .mapToObj(stored::get)
        .filter(Objects::nonNull)
        .flatMapToInt(keys -> keys.keySet().stream().mapToInt(BlockKey::block))
        .distinct()
        .filter(block -> block < blocks && ShardHash.shard(placed, block, shards) == shard)
        .toArray();
  }

  private void note(BlockKey key, State state) {
    Reach reach = reached.computeIfAbsent(key, k -> new Reach());
    if (reach.state == null) {
      reach.state = state;
      reach.model = state.model;
    } else {
      reach.manyStates = true;
      reach.model = reach.model == state.model ? state.model : MANY;
    }
  }

  /** The stored block that is a parameter's in a version; null: it is zeros. */
  private @Nullable BlockKey find(ParameterSpec parameter, int block, long version) {
    BlockKey own = find(parameter.getId(), block, version);
    for (Parent parent : parameter.getParentsList()) {
      if (own != null) {
        return own;
      }
      own = find(parent.getParameterId(), block, parent.getVersion());
    }
    return own;
  }

  private @Nullable BlockKey find(long parameter, int block, long version) {
    NavigableMap<BlockKey, Boolean> all = stored.getOrDefault(parameter, new TreeMap<>());
    BlockKey live = new BlockKey(parameter, block);
    // On disk the live block stands first, then the newest version.
    BlockKey found = version == 0 ? live : all.floorKey(live.at(version));
    return found != null && found.sameBlock(live) && all.getOrDefault(found, false) ? found : null;
  }

  private long bytes(BlockKey key) {
    return records.get(key.parameter()).blockBytes(key.block());
  }

  private void addRows(
      Set<State> states, long bytes, Map<Long, long[]> ofModels, long[] storedAndUnreached) {
    storedAndUnreached[0] += bytes;
    storedAndUnreached[1] += states.isEmpty() ? bytes : 0;
    for (State state : states) {
      long[] reaches = ofStates.get(state);
      reaches[0] += bytes;
      reaches[1] += states.size() == 1 ? bytes : 0;
    }
    Set<Long> models = states.stream().map(State::model).collect(Collectors.toSet());
    if (models.size() == 1) {
      ofModels.computeIfAbsent(models.iterator().next(), m -> new long[1])[0] += bytes;
    }
  }

  private Sharing sum() {
    Sharing.Builder sharing = Sharing.newBuilder();
    Map<Long, long[]> ofModels = new TreeMap<>();
    long[] ofRows = new long[2];
    for (ParameterRecord parameter : records.values()) {
      if (parameter.isTable()) {
        rows.count(parameter, (states, bytes) -> addRows(states, bytes, ofModels, ofRows));
      }
    }
    reached.forEach(
        (key, reach) -> {
          long bytes = bytes(key);
          if (!reach.manyStates && reach.state != null) {
            ofStates.get(reach.state)[1] += bytes;
          }
          if (reach.model != MANY) {
            ofModels.computeIfAbsent(reach.model, m -> new long[1])[0] += bytes;
          }
        });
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
            sharing.addModels(
                Sharing.Family.newBuilder().setModelId(model).setUniqueBytes(bytes[0])));
    long all = ofRows[0];
    long unreached = ofRows[1];
    for (NavigableMap<BlockKey, Boolean> blocks : stored.values()) {
      List<BlockKey> written = blocks.keySet().stream().filter(blocks::get).toList();
      all += written.stream().mapToLong(this::bytes).sum();
      unreached +=
          written.stream().filter(key -> !reached.containsKey(key)).mapToLong(this::bytes).sum();
    }
    return sharing.setStoredBytes(all).setUnreachedBytes(unreached).build();
  }
}
