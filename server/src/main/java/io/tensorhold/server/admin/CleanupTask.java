package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.catalog.PendingFlatten;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Work that the catalog wants done on every shard; its leader removes the entry once all shards
 * have done it.
 */
interface CleanupTask extends ShardWork {
  /** Deleted models, and versions, that are worked on at once. */
  int AT_ONCE = 256;

  /** What several tasks of its kind do, for people; of which there may be hundreds. */
  default String describeAll(int count) {
    return "%d tasks such as: %s".formatted(count, describe());
  }

  /** The command that tells the catalog that all shards have done it. */
  CatalogCommand over();

  /**
   * The next tasks, the same on all servers; of many, the first part. A task to flatten a fork
   * holds records of all of its parameters, and of their parents.
   *
   * @param known tasks that are used again if they are still due: a large fork takes long to decode
   */
  static List<CleanupTask> due(CatalogState catalog, List<CleanupTask> known) {
    Map<PendingFlatten, FlattenTask> flattens = new HashMap<>();
    for (CleanupTask task : known) {
      if (task instanceof FlattenTask flatten) {
        flattens.put(flatten.due(), flatten);
      }
    }
    List<CleanupTask> due = new ArrayList<>();
    long parameters = 0;
    for (PendingFlatten takeOver : catalog.pendingFlattens()) {
      if (parameters < Limits.PARAMETERS) {
        due.add(flattens.computeIfAbsent(takeOver, _ -> new FlattenTask(takeOver, catalog)));
      }
      parameters += takeOver.fork().parameters() * (1L + takeOver.fork().parents().size());
    }
    catalog.deleting().stream()
        .limit(AT_ONCE)
        .forEach(model -> due.add(new FreeingModel(model.id(), model.name(), model.ids())));
    int most = due.size() + AT_ONCE;
    for (Version version : catalog.deletingVersions()) {
      StoredModel model = catalog.byId(version.getModelId());
      if (model != null && due.size() < most) {
        String title = "%s of model %s".formatted(version.getName(), model.name());
        due.add(new FreeingVersion(version.getId(), title, model.ids()));
      }
    }
    return due;
  }

  /** Frees the blocks of a deleted model. */
  record FreeingModel(long model, String title, ParameterIds ids) implements CleanupTask {
    @Override
    public String name() {
      return "free model " + model;
    }

    @Override
    public String describe() {
      return "free the blocks of the deleted model %s (id %d)".formatted(title, model);
    }

    @Override
    public String describeAll(int count) {
      return "free the blocks of %d deleted models, such as %s".formatted(count, title);
    }

    @Override
    public boolean done(ShardLog shard) {
      return ids.first() == 0 || shard.state().dropped(ids.first(), ids.last());
    }

    @Override
    public void work(ShardLog shard, Space space) {
      shard.append(LogEntry.of(EntryFormat.drop(ids.first(), ids.last()))).join();
    }

    @Override
    public CatalogCommand over() {
      CatalogCommand.Builder command = CatalogCommand.newBuilder();
      command.getFreedBuilder().setModelId(model);
      return command.build();
    }
  }

  /** Frees the blocks that only a deleted version reached. */
  record FreeingVersion(long version, String title, ParameterIds ids) implements CleanupTask {
    @Override
    public String name() {
      return "free version " + version;
    }

    @Override
    public String describe() {
      return "free the blocks of the deleted version %s (version id %d)".formatted(title, version);
    }

    @Override
    public String describeAll(int count) {
      return "free the blocks of %d deleted versions, such as %s".formatted(count, title);
    }

    @Override
    public boolean done(ShardLog shard) {
      return shard.state().versionGone(version);
    }

    @Override
    public void work(ShardLog shard, Space space) {
      VersionChange command = VersionChange.delete(version, ids.first(), ids.last());
      shard.append(LogEntry.of(EntryFormat.version(command))).join();
    }

    @Override
    public CatalogCommand over() {
      CatalogCommand.Builder command = CatalogCommand.newBuilder();
      command.getVersionFreedBuilder().setVersion(version);
      return command.build();
    }
  }
}
