package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.server.admin.SharingReport.State;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.RowLayout;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;

/**
 * Which models and versions reach the rows of a shard's tables.
 *
 * <p>Every stored row belongs to a run of its table's seals, and perhaps to the present state. So
 * the bytes are added up by run, whatever the number of rows. A fork reaches all rows of its
 * parents' versions: as long as it exists, they stay.
 */
final class SharedRows {
  /** Log indexes between which a state must have been sealed to have a row. */
  private record Run(long from, long to) {}

  private static final long NOW = Long.MAX_VALUE;

  private final ShardState shard;

  /** By table and version, the states that reach it; version 0 is the present state. */
  private final Map<State, Set<State>> reaching = new HashMap<>();

  SharedRows(ShardState shard) {
    this.shard = shard;
  }

  /** Adds a model as it is now, or as it was in one of its versions. */
  void reach(Model model, long version) {
    State state = new State(model.getId(), version);
    for (ParameterSpec parameter : model.getSpec().getParametersList()) {
      if (parameter.hasTable()) {
        reaching
            .computeIfAbsent(new State(parameter.getId(), version), s -> new HashSet<>())
            .add(state);
        for (Parent parent : parameter.getParentsList()) {
          State read = new State(parent.getParameterId(), parent.getVersion());
          reaching.computeIfAbsent(read, s -> new HashSet<>()).add(state);
        }
      }
    }
  }

  /** Receives the size of some rows, and the states that reach them. */
  interface Visitor {
    void rows(Set<State> states, long bytes);
  }

  /** Counts the rows of a table. */
  void count(ParameterRecord table, Visitor visitor) {
    TreeMap<Long, Long> versions = new TreeMap<>(shard.seals(table.id()));
    TreeSet<Long> seals = new TreeSet<>(versions.values());
    Map<Run, Long> runs = new HashMap<>();
    shard
        .rows()
        .forEachOwn(
            table,
            (key, keptFor, row) -> {
              Long first = seals.ceiling(RowLayout.logIndex(row, 0));
              runs.merge(new Run(first == null ? NOW : first, keptFor), row.byteSize(), Long::sum);
              return true;
            });
    runs.forEach(
        (run, bytes) -> {
          Set<State> states = new HashSet<>();
          versions.forEach(
              (version, seal) -> {
                if (run.from <= seal && seal <= run.to) {
                  states.addAll(reaching.getOrDefault(new State(table.id(), version), Set.of()));
                }
              });
          if (run.to == NOW) {
            states.addAll(reaching.getOrDefault(new State(table.id(), 0), Set.of()));
          }
          visitor.rows(states, bytes);
        });
  }
}
