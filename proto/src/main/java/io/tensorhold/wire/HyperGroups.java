package io.tensorhold.wire;

import io.tensorhold.proto.v1.HyperGroup;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;

/** Groups of a model's parameters that have the same hyper-parameters, as messages have them. */
public final class HyperGroups {
  private HyperGroups() {}

  /**
   * The groups of a model's parameters.
   *
   * @param hyper by the parameter's position in the model; parameters without any are left out
   */
  public static List<HyperGroup> of(List<Map<String, Double>> hyper) {
    SortedMap<Integer, Map<String, Double>> named = new TreeMap<>();
    for (int i = 0; i < hyper.size(); i++) {
      if (!hyper.get(i).isEmpty()) {
        named.put(i, hyper.get(i));
      }
    }
    return of(named);
  }

  /** The groups of some parameters, by position. An empty group has the model's values. */
  public static List<HyperGroup> of(SortedMap<Integer, Map<String, Double>> hyper) {
    Map<Map<String, Double>, List<Integer>> positions = new LinkedHashMap<>();
    hyper.forEach((i, values) -> positions.computeIfAbsent(values, _ -> new ArrayList<>()).add(i));
    List<HyperGroup> groups = new ArrayList<>();
    positions.forEach(
        (values, members) ->
            groups.add(
                HyperGroup.newBuilder()
                    .addAllParameters(runs(members))
                    .putAllHyper(values)
                    .build()));
    return groups;
  }

  /** Rising positions as alternating gaps and lengths. */
  private static List<Integer> runs(List<Integer> positions) {
    List<Integer> runs = new ArrayList<>();
    int end = 0;
    for (int position : positions) {
      if (!runs.isEmpty() && position == end) {
        runs.set(runs.size() - 1, runs.getLast() + 1);
      } else {
        runs.add(position - end);
        runs.add(1);
      }
      end = position + 1;
    }
    return runs;
  }
}
