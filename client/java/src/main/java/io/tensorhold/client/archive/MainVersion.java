package io.tensorhold.client.archive;

import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestTensor;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;

/** The state that readers of a model's tag main have, beside its present one in a manifest. */
final class MainVersion {
  /** What readers get over HTTP who name no revision. */
  static final String TAG = "main";

  private MainVersion() {}

  /** The tensors of both states. */
  static List<ManifestTensor> tensors(ManifestModel model) {
    return Stream.of(model.getTensorsList(), model.getMain().getTensorsList())
        .flatMap(List::stream)
        .toList();
  }

  /** The model with both states' tensors, to read all of its blocks. */
  static ManifestModel withBoth(ManifestModel model) {
    return with(model, tensors(model));
  }

  /** The model as it was in the version. */
  static ManifestModel of(ManifestModel model) {
    Map<Integer, ManifestTensor> tensors = new TreeMap<>();
    tensors(model).forEach(tensor -> tensors.put(tensor.getParameter(), tensor));
    return with(model, tensors.values());
  }

  /** What leads from the version to the present state. */
  static ManifestModel since(ManifestModel model) {
    List<Integer> changed =
        model.getMain().getTensorsList().stream().map(ManifestTensor::getParameter).toList();
    return with(
        model,
        model.getTensorsList().stream()
            .filter(tensor -> changed.contains(tensor.getParameter()))
            .toList());
  }

  private static ManifestModel with(ManifestModel model, Iterable<ManifestTensor> tensors) {
    return model.toBuilder().clearTensors().addAllTensors(tensors).build();
  }
}
