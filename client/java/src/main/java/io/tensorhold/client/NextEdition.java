package io.tensorhold.client;

import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PublishModelRequest;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.Version;
import java.util.Set;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * The next version of a model while it is being written, with any tensors and files. Push its
 * values to {@link #model}, then {@link #publish} it. Closing deletes it unless it was published.
 */
public final class NextEdition implements AutoCloseable {
  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final Set<Long> inherited;
  private boolean published;

  NextEdition(ClusterConnection cluster, ModelHandle model, long base) {
    this.cluster = cluster;
    this.model = model;
    this.inherited =
        model.model().getSpec().getParametersList().stream()
            .filter(one -> one.getParentsCount() > 0 && one.getParents(0).getVersion() == base)
            .map(ParameterSpec::getId)
            .collect(Collectors.toSet()); // an unmodifiable one is slow with equal hash codes
  }

  /** What takes the pushes. */
  public ModelHandle model() {
    return model;
  }

  /**
   * Whether a parameter begins with the values that its name has in the base. Assign all others.
   */
  public boolean inherits(Parameter parameter) {
    return inherited.contains(parameter.id());
  }

  /**
   * Seals it as a version. At one moment, that gets the tag main and the edition the model's name.
   *
   * @param main the version that has this tag so far; null: none has
   * @throws TensorholdException VERSION_EXISTS if that is no longer so, or the name is in use;
   *     RANK_TAKEN if the model has workers
   */
  public Version publish(String name, Commit commit, @Nullable Version main) {
    Version sealed =
        new ModelVersions(cluster, model)
            .seal(SealVersionRequest.newBuilder().setName(name).setCommit(commit));
    PublishModelRequest request =
        PublishModelRequest.newBuilder()
            .setModelId(model.id())
            .setMain(main == null ? 0 : main.getId())
            .build();
    cluster.catalog(stub -> stub.publishModel(request));
    published = true;
    return sealed;
  }

  @Override
  public void close() {
    if (!published) {
      ModelHandle.delete(
          cluster,
          DeleteModelRequest.newBuilder()
              .setName(model.name())
              .setModelId(model.id())
              .setNextEdition(true));
    }
  }
}
