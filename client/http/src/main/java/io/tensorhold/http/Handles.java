package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import java.lang.ref.SoftReference;
import java.util.LinkedHashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Descriptions of models with many tensors, which all requests share: one of a mixture of experts
 * takes 20 MB of the heap, and a download is many requests at once. Each request still asks the
 * cluster, with its own rights, which model has the name. Parameters and files of a model never
 * change; whether it takes pushes may be out of date. Thread-safe.
 */
final class Handles {
  /** From this many tensors on, a description is not decoded for each request. */
  static final int MANY_TENSORS = 2048;

  private static final int KEPT = 64;

  private static final class Slot {
    /** Whether the model that last had the name had few tensors: then nobody waits. */
    private volatile boolean small;

    private SoftReference<@Nullable ModelHandle> shared = new SoftReference<>(null);
  }

  private final Map<String, Slot> slots = new LinkedHashMap<>(16, 0.75f, true);

  /** The model of a name, as {@link TensorholdClient#model} has it. */
  ModelHandle model(TensorholdClient client, String name) {
    Slot slot = slot(name);
    if (slot.small) {
      ModelHandle model = client.model(name);
      slot.small = !isLarge(model);
      return model;
    }
    synchronized (slot) {
      ModelHandle known = slot.shared.get();
      if (known != null
          && client.list(name, false).stream()
              .anyMatch(one -> one.getName().equals(name) && one.getId() == known.id())) {
        return known;
      }
      ModelHandle model = client.model(name);
      slot.small = !isLarge(model);
      slot.shared = new SoftReference<>(isLarge(model) ? model : null);
      return model;
    }
  }

  static boolean isLarge(ModelHandle model) {
    return model.model().getSpec().getParametersCount() >= MANY_TENSORS;
  }

  private synchronized Slot slot(String name) {
    Slot slot = slots.computeIfAbsent(name, _ -> new Slot());
    if (slots.size() > KEPT) {
      slots.remove(slots.keySet().iterator().next());
    }
    return slot;
  }
}
