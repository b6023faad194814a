package io.tensorhold.client.archive;

import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestTensor;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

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

  /** The model in a version, by its name or the tag; null: in its present state. */
  static ManifestModel at(String where, ManifestModel model, @Nullable String version)
      throws ArchiveException {
    String name = CheckpointException.quote(model.getSpec().getName());
    if (version == null) {
      if (model.getMain().getUnfinishedLoad()) {
        throw new ArchiveException(
            where, "model %s has a part of a load: name its version %s".formatted(name, TAG));
      }
      return model;
    }
    String saved = model.getMain().getVersion();
    if (!model.hasMain() || !(version.equals(TAG) || version.equals(saved))) {
      throw new ArchiveException(
          where,
          "has no version %s of model %s; it has %s"
              .formatted(
                  CheckpointException.quote(version),
                  name,
                  model.hasMain()
                      ? CheckpointException.quote(saved) + ", which is " + TAG
                      : "one state, without the name of the version that it may have been: leave the @ out"));
    }
    return of(model);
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
