package io.tensorhold.client;

import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.wire.HyperGroups;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;

/** Hyper-parameters by the names of a model's tensors and tables, as messages have them. */
final class NamedHyper {
  private NamedHyper() {}

  /**
   * The groups of a message; the servers check the values.
   *
   * @param hyper by name; "" for all that are not named
   * @throws TensorholdException PARAMETER_UNKNOWN; OPTIMIZER_INVALID if two names of one tensor
   *     have different ones
   */
  static List<HyperGroup> groups(ModelHandle model, Map<String, Map<String, Double>> hyper) {
    SortedMap<Integer, Map<String, Double>> byPosition = new TreeMap<>();
    hyper.forEach(
        (name, values) -> {
          if (!name.isEmpty()) {
            long first = model.model().getSpec().getParameters(0).getId();
            int position = (int) (model.parameter(name).id() - first);
            Map<String, Double> former = byPosition.put(position, values);
            if (former != null && !former.equals(values)) {
              throw new TensorholdException(
                  "OPTIMIZER_INVALID",
                  "two names of one tensor have different hyper-parameters: %s value=%s, and %s"
                      .formatted(name, values, former));
            }
          }
        });
    List<HyperGroup> groups = new ArrayList<>(HyperGroups.of(byPosition));
    Map<String, Double> others = hyper.getOrDefault("", Map.of());
    if (!others.isEmpty()) {
      groups.add(HyperGroup.newBuilder().putAllHyper(others).build());
    }
    return List.copyOf(groups);
  }
}
