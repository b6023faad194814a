package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** A worker's residual as a model of f32 tensors, {@code NAME.residual.rankN}. */
final class Residual {
  /** Metadata key of the trained model's id. Its name may pass to another, as in a rollback. */
  private static final String OWNER = "tensorhold.residual_of";

  private Residual() {}

  static String name(Worker worker) {
    return "%s.residual.rank%d".formatted(worker.model().name(), worker.rank());
  }

  /** Saves it, and creates its model if there is none or that of a former model. */
  static void save(TensorholdClient client, Worker worker) {
    ModelHandle saved = find(client, worker);
    if (saved != null && !belongsTo(saved, worker.model())) {
      client.delete(saved.name(), false);
      saved = null;
    }
    if (saved == null) {
      saved = client.create(spec(worker));
    }
    List<CompletableFuture<PushResult>> pushes = new ArrayList<>();
    for (Parameter parameter : trained(worker)) {
      pushes.add(
          worker
              .session()
              .push(
                  saved.parameter(parameter.name()),
                  Operation.ASSIGN,
                  Codec.F32,
                  worker.session().gradients().copyOfResidual(parameter)));
    }
    pushes.forEach(CompletableFuture::join);
  }

  /** Restores it; false if none was saved for this model. */
  static boolean restore(TensorholdClient client, Worker worker) {
    ModelHandle saved = find(client, worker);
    if (saved == null || !belongsTo(saved, worker.model())) {
      return false;
    }
    for (Parameter parameter : trained(worker)) {
      client.pull(
          saved.parameter(parameter.name()),
          Codec.F32,
          worker.session().gradients().residual(parameter));
    }
    return true;
  }

  private static @Nullable ModelHandle find(TensorholdClient client, Worker worker) {
    try {
      return client.model(name(worker));
    } catch (TensorholdException e) {
      if (e.reason().equals("MODEL_UNKNOWN")) {
        return null;
      }
      throw e;
    }
  }

  private static boolean belongsTo(ModelHandle saved, ModelHandle model) {
    String owner = saved.model().getSpec().getMetadataMap().get(OWNER);
    // Earlier releases name no owner, and a restored model has a new id. Ids ascend.
    boolean mayBeOwner = owner == null || !model.model().hasBase();
    return Long.toUnsignedString(model.id()).equals(owner)
        || (mayBeOwner && Long.compareUnsigned(saved.id(), model.id()) > 0);
  }

  private static List<Parameter> trained(Worker worker) {
    return worker.model().parameters().stream().filter(p -> p.codec().computable()).toList();
  }

  private static ModelSpec spec(Worker worker) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name(worker));
    spec.putMetadata(OWNER, Long.toUnsignedString(worker.model().id()));
    for (Parameter parameter : trained(worker)) {
      ParameterSpec.Builder tensor =
          ParameterSpec.newBuilder()
              .setName(parameter.name())
              .setDtypeValue(DType.F32.id())
              .setBlockElements(parameter.blockElements());
      for (int i = 0; i < parameter.shape().rank(); i++) {
        tensor.addDims(parameter.shape().dim(i));
      }
      spec.addParameters(tensor);
    }
    return spec.build();
  }
}
