package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.ParameterRecord;

/**
 * The parameters that the log entries since a flush have dropped, and those whose blocks or rows
 * they may read when they are replayed after a kill.
 */
public final class UnflushedEntries {
  private final IdRanges dropped = new IdRanges();
  private final IdRanges used = new IdRanges();

  /** Notes a command before it is applied: a fork may have fewer parents after it. */
  void add(Command command, ParameterTable parameters) {
    switch (command) {
      case Command.PushBlocks push -> {
        for (BlockPush.Part part : push.push().parts()) {
          use(part.parameter(), parameters);
        }
      }
      case Command.PushRows push -> use(push.push().table(), parameters);
      case Command.Put put -> use(put.parameter(), parameters);
      case Command.PutRows put -> use(put.table(), parameters);
      case Command.EvictRows evict -> use(evict.table(), parameters);
      case Command.Take take -> use(take.parameter(), parameters);
      case Command.TakeRows take -> use(take.table(), parameters);
      case Command.VersionChange change -> {
        if (change.seals()) { // a late seal copies blocks
          used.add(change.first(), change.last());
        }
      }
      case Command.Drop(long first, long last) -> dropped.add(first, last);
      case Command.Claim _, Command.Steps _, Command.Pushes _, Command.Forget _ -> {}
      case Command.Compare _, Command.Register _, Command.Time _ -> {}
    }
  }

  private void use(long id, ParameterTable parameters) {
    ParameterRecord parameter = parameters.get(id);
    if (parameter != null) {
      use(id);
      for (ForkParent parent : parameter.parents()) {
        use(parent.parameter());
      }
    }
  }

  private void use(long id) {
    if (!used.contains(id)) {
      used.add(id, id);
    }
  }

  void addAll(UnflushedEntries earlier) {
    dropped.addAll(earlier.dropped);
    used.addAll(earlier.used);
  }

  /** The parameters whose space can be freed once the entries are flushed. */
  public IdRanges dropped() {
    return dropped;
  }

  /** Those of them whose space can be freed before: a replay reads nothing of them. */
  public IdRanges droppedUnused() {
    return dropped.without(used);
  }
}
