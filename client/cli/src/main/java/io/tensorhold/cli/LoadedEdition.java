package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What a checkpoint becomes as the next edition of a model, whose parameters can't take it. */
final class LoadedEdition {
  private LoadedEdition() {}

  /**
   * Whether a model can have one. An edition takes no pushes, and so would end the training of a
   * model. Uploaded files are known by their hashes, which a checkpoint lacks.
   */
  static boolean isPossible(ModelHandle model) {
    ModelSpec spec = model.model().getSpec();
    return spec.getFilesCount() == 0
        && spec.getWorkers() == 0
        && spec.getDurability() != Durability.CHECKPOINTED
        && spec.getOptimizer().getKind().isEmpty()
        && spec.getParametersList().stream().allMatch(p -> p.getOptimizer().getKind().isEmpty());
  }

  /**
   * The edition's specification: the model's settings, and the tensors and files of the checkpoint.
   * Tensors that the model has keep their dtypes and codecs.
   *
   * @param asNew the checkpoint's specification as a new model
   * @param kept files of the model that it has besides
   */
  static ModelSpec spec(
      ModelHandle model, Checkpoint checkpoint, ModelSpec asNew, List<Parameter> kept) {
    ModelSpec.Builder spec = model.model().getSpec().toBuilder().clearParameters().clearAliases();
    if (!checkpoint.attachments().isEmpty() || kept.isEmpty()) { // it names the folder's layout
      spec.clearMetadata();
    }
    spec.putAllMetadata(asNew.getMetadataMap()).addAllAliases(asNew.getAliasesList());
    Map<String, TensorEntry> read = new HashMap<>();
    checkpoint.tensors().forEach(tensor -> read.put(tensor.name(), tensor));
    Map<String, Parameter> had = new HashMap<>();
    model.parameters().forEach(tensor -> had.put(tensor.name(), tensor));
    for (ParameterSpec one : asNew.getParametersList()) {
      ParameterSpec.Builder parameter = one.toBuilder();
      Parameter former = one.getAttachment() ? null : had.get(one.getName());
      if (former != null && CheckpointFit.takes(former, read.get(one.getName()))) {
        parameter.setDtypeValue(former.dtype().id()).setCodecValue(former.codec().id());
      }
      spec.addParameters(parameter);
    }
    for (Parameter file : kept) {
      spec.addParametersBuilder()
          .setName(file.name())
          .setDtypeValue(file.dtype().id())
          .addDims(file.bytes())
          .setAttachment(true);
    }
    return spec.build();
  }
}
