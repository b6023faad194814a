package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.server.admin.SharingReport.State;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.RowLayout;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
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

  /**
   * The states of a model that reads a table.
   *
   * @param version of the table that all of them read, as a fork's do; 0: each reads its own
   */
  private record Reader(List<State> states, long version) {}

  /** By table. Not by version too: a model may have thousands of both. */
  private final Map<Long, List<Reader>> readers = new HashMap<>();

  SharedRows(ShardState shard, Collection<ParameterRecord> stored) {
    this.shard = shard;
    stored.stream()
        .filter(ParameterRecord::isTable)
        .forEach(table -> readers.put(table.id(), new ArrayList<>(1)));
  }

  /** Adds a table of a model with these states. */
  void reach(ParameterSpec table, List<State> states) {
    add(table.getId(), new Reader(states, 0));
    for (Parent parent : table.getParentsList()) {
      add(parent.getParameterId(), new Reader(states, parent.getVersion()));
    }
  }

  private void add(long table, Reader reader) {
    List<Reader> known = readers.get(table);
    if (known != null) {
      known.add(reader);
    }
  }

  /** By version of a table, the states that reach it; version 0 is the present state. */
  private Map<Long, Set<State>> reaching(long table) {
    Map<Long, Set<State>> reaching = new HashMap<>();
    for (Reader reader : readers.getOrDefault(table, List.of())) {
      for (State state : reader.states) {
        long version = reader.version == 0 ? state.version() : reader.version;
        reaching.computeIfAbsent(version, _ -> new HashSet<>()).add(state);
      }
    }
    return reaching;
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
    Map<Long, Set<State>> reaching = reaching(table.id());
    runs.forEach(
        (run, bytes) -> {
          Set<State> states = new HashSet<>();
          versions.forEach(
              (version, seal) -> {
                if (run.from <= seal && seal <= run.to) {
                  states.addAll(reaching.getOrDefault(version, Set.of()));
                }
              });
          if (run.to == NOW) {
            states.addAll(reaching.getOrDefault(0L, Set.of()));
          }
          visitor.rows(states, bytes);
        });
  }
}
