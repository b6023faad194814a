package io.tensorhold.server.catalog;

import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogCommands.Plan;
import io.tensorhold.server.catalog.log.CatalogModel;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import org.jspecify.annotations.Nullable;

/**
 * The command that creates a model, a fork or a model's next edition, and the ids given so far.
 * Work that grows with the model is done outside the catalog's lock.
 */
final class ModelCreation {
  private final Object lock;
  private final ClusterMembers members;
  private final ModelTable models;
  private final ModelVersions versions;
  private final Editions editions;
  private final ShardRecords records;
  private long lastModel;
  private long lastParameter;

  ModelCreation(
      Object lock,
      ClusterMembers members,
      ModelTable models,
      ModelVersions versions,
      Editions editions,
      ShardRecords records) {
    this.lock = lock;
    this.members = members;
    this.models = models;
    this.versions = versions;
    this.editions = editions;
    this.records = records;
  }

  /** Validates a request, as {@link CatalogCommands#plan} does. */
  Plan plan(
      CreateModelRequest request, String owner, AccessTable access, long atIndex, boolean logged) {
    long maxBytes = logged ? Long.MAX_VALUE : Limits.MODEL_BYTES;
    ModelSpec spec = ModelCheck.complete(Forks.unforked(request.getSpec()), maxBytes);
    if (!logged) {
      ModelCheck.checkFileNames(spec);
      ModelSizes.requireStorable(spec);
    }
    StoredModel named;
    StoredModel existing;
    synchronized (lock) {
      named = request.getEditionOf() == 0 ? null : requireEdited(request, spec, logged);
      existing = named == null ? models.named(spec.getName()) : models.loading(spec.getName());
    }
    if (existing != null) {
      boolean retry = request.getNonce() != 0 && existing.nonce() == request.getNonce();
      if (!retry) {
        requireReplaceable(existing, request, spec);
      }
      boolean resumable = request.getLoading() && named == null;
      if (retry || (resumable && Forks.matches(existing, spec, request.getBase()))) {
        return Plan.of(reply -> reply.setModel(existing.stored()));
      }
    }
    Forks forks =
        request.hasBase()
            ? new Forks(
                spec,
                base(request.getBase()),
                request.getBase(),
                members.formatLevel() >= FormatLevel.RELEASE_0_3,
                named != null)
            : null;
    long id;
    long firstParameter;
    synchronized (lock) {
      id = lastModel + 1;
      firstParameter = lastParameter + 1;
    }
    CatalogModel.Builder made =
        CatalogModel.newBuilder()
            .setId(id)
            .setState(request.getLoading() ? ModelState.LOADING : ModelState.READY)
            .setCatalogIndex(atIndex)
            .setNonce(request.getNonce())
            .setOwner(owner);
    if (named != null) {
      made.setFirstEdition(named.firstEdition())
          .setEditions(named.stored().getEditions() + 1)
          .setOwner(named.owner());
    }
    if (named != null && models.history(request.getBase().getModelId()) == named.firstEdition()) {
      if (named.stored().hasBase()) { // to users it is the same model
        made.setBase(named.base());
      }
    } else if (request.hasBase()) {
      made.setBase(request.getBase());
    }
    ModelSpec numbered = numbered(spec, firstParameter, forks, maxBytes);
    if (forks != null) {
      forks.requireInherited();
    }
    if (!logged && members.formatLevel() < FormatLevel.RELEASE_0_2) {
      FirstRelease.unknown(numbered)
          .ifPresent(what -> members.requireLevel(FormatLevel.RELEASE_0_2, what));
    }
    FormatLevel.newInLevel4(numbered)
        .ifPresent(what -> members.requireLevel(FormatLevel.ROUNDS, what));
    StoredModel model = StoredModel.of(made, numbered);
    long heldBytes;
    synchronized (lock) {
      heldBytes = model.heldBytes() + records.addedByModel(model);
      models.owned().require(access.limits(model.owner()), model, named == null ? existing : named);
    }
    return new Plan(
        heldBytes,
        reply -> {
          if (existing != null) {
            editions.delete(existing);
          }
          if (named != null) {
            models.put(named.frozen(true, atIndex));
          }
          lastModel = id;
          lastParameter = firstParameter + spec.getParametersCount() - 1;
          models.put(model);
          reply.setModel(model.stored());
        });
  }

  /** The model that a request wants to create the next edition of. */
  private StoredModel requireEdited(CreateModelRequest request, ModelSpec spec, boolean logged) {
    if (!logged) {
      members.requireLevel(FormatLevel.EDITIONS, "uploads");
    }
    StoredModel named = models.require(spec.getName(), false);
    if (editions.find(named, request.getEditionOf()).id() != request.getEditionOf()) {
      throw ModelTable.unknown(spec.getName(), request.getEditionOf());
    }
    if (!request.getLoading()
        || named.tables()
        || spec.getParametersList().stream().anyMatch(ParameterSpec::hasTable)) {
      throw new Refusal(
          Reason.REQUEST_INVALID, "edition_of needs loading, and models without tables");
    }
    editions.requireNoWorkers(named);
    return named;
  }

  /** A model can be replaced only while it is being loaded, by a request that may resume it. */
  private void requireReplaceable(
      StoredModel existing, CreateModelRequest request, ModelSpec spec) {
    boolean loaded = existing.state() != ModelState.LOADING;
    boolean known = request.getLoading() || members.formatLevel() >= FormatLevel.RELEASE_0_3;
    if (loaded || !request.getResume() || !known) {
      throw ModelTable.exists(
          spec.getName(),
          (loaded ? "" : " and is being loaded") + TableCheck.difference(existing, spec));
    }
  }

  /**
   * Sets the ids and parents of a model's parameters.
   *
   * @param maxBytes limit of the resulting specification
   */
  private static ModelSpec numbered(
      ModelSpec spec, long first, @Nullable Forks forks, long maxBytes) {
    ModelSpec.Builder numbered = spec.toBuilder().clearParameters();
    long bytes = spec.getSerializedSize();
    for (ParameterSpec plain : spec.getParametersList()) {
      ParameterSpec.Builder parameter = plain.toBuilder();
      if (forks != null) {
        forks.inherit(parameter);
      }
      ParameterSpec complete = parameter.setId(first + numbered.getParametersCount()).build();
      numbered.addParameters(complete);
      bytes += complete.getSerializedSize() - plain.getSerializedSize();
      ModelCheck.checkBytes(bytes, maxBytes);
    }
    return numbered.build();
  }

  /** The specification of the version that a fork starts as. */
  private ModelSpec base(Base base) {
    StoredModel model;
    synchronized (lock) {
      model = models.requireReady(base.getModelId());
      versions.require(base.getModelId(), base.getVersion());
    }
    return model.decode().getSpec();
  }

  /** Gives later models ids above this one. */
  void countFrom(long model) {
    lastModel = Math.max(lastModel, model);
  }

  void write(CatalogSnapshot.Builder snapshot) {
    snapshot.setLastModel(lastModel).setLastParameter(lastParameter);
  }

  void restore(CatalogSnapshot snapshot) {
    lastModel = snapshot.getLastModel();
    lastParameter = snapshot.getLastParameter();
  }
}
