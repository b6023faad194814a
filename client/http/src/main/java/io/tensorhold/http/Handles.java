package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.ListModelsResponse.Entry;
import io.tensorhold.proto.v1.Model;
import java.lang.ref.SoftReference;
import java.util.LinkedHashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Descriptions of models with many tensors, which all requests share: one of a mixture of experts
 * takes 20 MB of the heap, and a download is many requests at once. Each request still asks the
 * cluster, with its own rights, which model has the name. Parameters and files of a model never
 * change; whether it takes pushes, its hyper-parameters and its base may be out of date.
 * Thread-safe.
 */
final class Handles {
  /** From this many tensors on, a description is not decoded for each request. */
  static final int MANY_TENSORS = 2048;

  private static final int KEPT = 64;

  private static final class Slot {
    /** Whether the model that last had the name had few tensors: then nobody waits. */
    private volatile boolean small;

    private volatile SoftReference<@Nullable ModelHandle> shared = new SoftReference<>(null);

    /** The description of a model; null if it is not here. */
    @Nullable ModelHandle shared(Entry model) {
      ModelHandle known = shared.get();
      return known != null && known.id() == model.getId() ? known : null;
    }
  }

  /** Large descriptions are decoded one at a time, also those of different models. */
  private final Object decoding = new Object();

  /** The same for summaries, which downloads need not wait for. */
  private final Object summarizing = new Object();

  private final Map<String, Slot> slots = new LinkedHashMap<>(16, 0.75f, true);

  /** The model of a name, as {@link TensorholdClient#model} has it. */
  ModelHandle model(TensorholdClient client, String name) {
    Slot slot = slot(name);
    if (slot.small) {
      ModelHandle model = client.model(name);
      slot.small = !isLarge(model);
      return model;
    }
    // Asked outside of the locks: the caller may have to wait for its rate.
    Entry listed =
        client.list(name, false).stream()
            .filter(one -> one.getName().equals(name))
            .findAny()
            .orElse(null);
    if (listed == null) {
      return client.model(name); // says why not
    }
    ModelHandle known = slot.shared(listed);
    if (known != null) {
      return known;
    }
    synchronized (listed.getParameters() >= MANY_TENSORS ? decoding : slot) {
      ModelHandle model = slot.shared(listed);
      if (model == null) {
        model = client.model(name);
        slot.small = !isLarge(model);
        slot.shared = new SoftReference<>(isLarge(model) ? model : null);
      }
      return model;
    }
  }

  /**
   * A model without its parameters, aliases and metadata. Unlike a shared description, it has the
   * present hyper-parameters and base.
   */
  Model summary(TensorholdClient client, ModelHandle model) {
    if (!isLarge(model)) {
      return summary(model);
    }
    synchronized (summarizing) {
      return summary(client.model(model.name()));
    }
  }

  private static Model summary(ModelHandle model) {
    Model.Builder summary = model.model().toBuilder();
    summary.getSpecBuilder().clearParameters().clearAliases().clearMetadata();
    return summary.build();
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
