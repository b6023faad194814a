package io.tensorhold.server.admin;

import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.util.List;
import java.util.Set;
import java.util.stream.Gatherers;

/**
 * Frees those versions of a deleted model that no fork reads. The model itself stays until its
 * forks are flattened, which may need that very space.
 *
 * <p>The catalog has forgotten these versions, so each shard finds them in its own state. No fork
 * can begin to read one, and so a copy of the catalog that is behind only keeps more.
 *
 * @param read the versions that stay
 */
record UnreadVersions(String model, ParameterIds ids, Set<Long> read) implements ShardWork {
  /** Each entry is fsynced, asks for a flush, and with tables waits for one that is running. */
  private static final int IN_AN_ENTRY = 256;

  /** One for each deleted model that forks still read. */
  static List<UnreadVersions> due(CatalogState catalog) {
    return catalog.readVersionsOfDeleted().entrySet().stream()
        .map(one -> of(one.getKey(), one.getValue()))
        .toList();
  }

  private static UnreadVersions of(StoredModel model, Set<Long> read) {
    return new UnreadVersions(model.name(), model.ids(), read);
  }

  @Override
  public String name() {
    return "free the versions of parameters from " + ids.first();
  }

  @Override
  public String describe() {
    return "free the versions of the deleted model %s that no fork reads".formatted(model);
  }

  @Override
  public boolean done(ShardLog shard) {
    return unread(shard).isEmpty();
  }

  @Override
  public void work(ShardLog shard, Space space) {
    unread(shard).stream()
        .map(version -> EntryFormat.version(VersionChange.delete(version, ids.first(), ids.last())))
        .gather(Gatherers.windowFixed(IN_AN_ENTRY))
        .forEach(commands -> shard.append(LogEntry.of(EntryFormat.of(commands))).join());
  }

  private List<Long> unread(ShardLog shard) {
    Set<Long> sealed = shard.state().seals(ids.first()).keySet();
    return sealed.stream().filter(version -> !read.contains(version)).toList();
  }
}
