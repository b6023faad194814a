package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import java.lang.ref.WeakReference;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Descriptions of models with many tensors, which all requests share: one of a mixture of experts
 * takes 20 MB of the heap, and a download is many requests at once. Each request still asks the
 * cluster, with its own rights, which model has the name. Parameters and files of a model never
 * change; whether it takes pushes, its hyper-parameters and its base may be out of date.
 * Thread-safe.
 */
final class ModelHandleCache {
  /** From this many tensors on, a description is not decoded for each request. */
  static final int MANY_TENSORS = 2048;

  private static final int KEPT = 64;

  /** Heap of a tensor in a description. */
  private static final long TENSOR_BYTES = 400;

  private final Recent recent = new Recent();

  private final Map<String, WeakReference<ModelHandle>> shared =
      new LinkedHashMap<>(16, 0.75f, true);

  /** The model of a name, as {@link TensorholdClient#model} has it. */
  ModelHandle model(TensorholdClient client, String name) {
    ModelHandle known = shared(name);
    if (known != null
        && client.list(name, false).stream()
            .anyMatch(one -> one.getName().equals(name) && one.getId() == known.id())) {
      Lookup.count(known);
      share(name, known);
      return known;
    }
    ModelHandle model = client.model(name);
    share(name, model);
    return model;
  }

  /**
   * A model's base, and how it is trained: small, whatever it was created with. Unlike a shared
   * description, it has the present hyper-parameters and base.
   */
  static Model summary(TensorholdClient client, ModelHandle model) {
    ModelHandle present = isLarge(model) ? client.model(model.name()) : model;
    ModelSpec spec = present.model().getSpec();
    Model.Builder summary = Model.newBuilder().setBase(present.model().getBase());
    ModelSpec.Builder training =
        summary
            .getSpecBuilder()
            .setConsistency(spec.getConsistency())
            .setDurability(spec.getDurability())
            .setWorkers(spec.getWorkers());
    OptimizerSpec optimizer = spec.getOptimizer();
    if (!List.of("", "none").contains(optimizer.getKind())) { // servers check no other's settings
      training
          .getOptimizerBuilder()
          .setKind(optimizer.getKind())
          .putAllHyper(optimizer.getHyperMap());
    }
    return summary.build();
  }

  static boolean isLarge(ModelHandle model) {
    return tensors(model.model().getSpec()) >= MANY_TENSORS;
  }

  /** Parameters and aliases, which take about as much of the heap. */
  static int tensors(ModelSpec spec) {
    return spec.getParametersCount() + spec.getAliasesCount();
  }

  private synchronized @Nullable ModelHandle shared(String name) {
    WeakReference<ModelHandle> known = shared.get(name);
    return known == null ? null : known.get();
  }

  private synchronized void share(String name, ModelHandle model) {
    if (!isLarge(model)) {
      shared.remove(name);
      return;
    }
    WeakReference<ModelHandle> cached = shared.get(name);
    if (cached == null || !cached.refersTo(model)) {
      cached = new WeakReference<>(model);
      shared.put(name, cached);
    }
    ModelSpec spec = model.model().getSpec();
    recent.keep(cached, TENSOR_BYTES * tensors(spec) + spec.getSerializedSize());
    if (shared.size() > KEPT) {
      shared.remove(shared.keySet().iterator().next());
    }
  }
}
