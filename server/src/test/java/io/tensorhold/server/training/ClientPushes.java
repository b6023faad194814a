package io.tensorhold.server.training;

import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.StepNeeds;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** Pushes to a model of one parameter, as a server makes them of requests. */
public final class ClientPushes {
  private final CachedModel model;
  private final Set<ParameterRecord> parameters;

  public ClientPushes(ModelSpec spec, ParameterRecord parameter, StepNeeds needs) {
    this(spec, parameter, needs, ModelHyper.NONE);
  }

  /** The same pushes with a learning rate of their own. */
  public ClientPushes withRate(double rate) {
    ModelSpec.Builder spec = model.model().getSpec().toBuilder();
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    spec.getParametersBuilder(0).setCodecValue(parameters.iterator().next().codec().id());
    HyperGroup group = HyperGroup.newBuilder().putHyper("lr", rate).build();
    ModelHyper hyper = ModelHyper.of(spec.build(), List.of()).with(List.of(group));
    return new ClientPushes(
        spec.clearParameters().build(), parameters.iterator().next(), model.needs(), hyper);
  }

  private ClientPushes(
      ModelSpec spec, ParameterRecord parameter, StepNeeds needs, ModelHyper hyper) {
    ModelSpec.Builder named =
        spec.toBuilder().addParameters(ParameterSpec.newBuilder().setId(parameter.id()));
    Model of = Model.newBuilder().setId(parameter.id()).setSpec(named).build();
    this.model = new CachedModel(of, Map.of(parameter.id(), parameter), needs, hyper);
    this.parameters = Set.of(parameter);
  }

  public ClientPush of(Push push, long step, Message message) {
    return of(push, step, message, null, false);
  }

  public ClientPush of(
      Push push,
      long step,
      Message message,
      @Nullable ScaleFactors factors,
      boolean withoutPayload) {
    return of(push, step, 0, 0, message, factors, withoutPayload);
  }

  /** A push that names the lowest step that its worker takes part in. */
  public ClientPush of(Push push, long step, long open, Message message) {
    return of(push, step, open, 0, message, null, false);
  }

  /** A push of a rank that has given its last attempt up for some norms. */
  public ClientPush afterOverflow(Push push, long step, long overflown, Message message) {
    return of(push, step, 0, overflown, message, null, false);
  }

  private ClientPush of(
      Push push,
      long step,
      long open,
      long overflown,
      Message message,
      @Nullable ScaleFactors factors,
      boolean withoutPayload) {
    RowShards places = RowShards.of(1, 0, 1);
    ClientPush.RowPieces all = new ClientPush.RowPieces(0, List.of(places.range(0, 0, 1, 1)));
    return new ClientPush(
        model,
        0,
        push,
        parameters,
        new ClientPush.Step(
            step,
            0,
            false,
            overflown,
            open,
            0,
            message,
            ~message.crc(),
            all,
            factors,
            0,
            withoutPayload,
            false,
            model.hyper()),
        0,
        0,
        new CompletableFuture<>());
  }
}
