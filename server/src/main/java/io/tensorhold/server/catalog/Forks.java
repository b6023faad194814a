package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.proto.v1.TableSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Copy-on-write forks: models that start as a version of another one.
 *
 * <p>A fork's parameter names its parents: the parameter that it was forked from, at that version,
 * and the parents of that one. Its blocks are placed on the same shards as theirs, so that a shard
 * finds there what the fork has not changed. A version with forks can't be deleted, unless the
 * forks are flattened: each copies what it reads there before the space is freed.
 */
final class Forks {
  /** Forks that a message lists. */
  private static final int MAX_LISTED = 10;

  private final ModelSpec fork;
  private final ModelSpec model;
  private final Base base;
  private final boolean files;
  private final boolean edition;
  private final Map<String, ParameterSpec> named = new HashMap<>();
  private boolean found;

  /**
   * The fork of a model at a version.
   *
   * @param files whether an attached file may have another length than in the base
   * @param edition whether it is one of {@link Editions}, which share what they can and need
   *     nothing
   */
  Forks(ModelSpec fork, ModelSpec model, Base base, boolean files, boolean edition) {
    this.fork = fork;
    this.model = model;
    this.base = base;
    this.files = files;
    this.edition = edition;
    model.getParametersList().forEach(parameter -> named.put(parameter.getName(), parameter));
  }

  /** The specification without the fields that the catalog sets in forks. */
  static ModelSpec unforked(ModelSpec spec) {
    ModelSpec.Builder plain = spec.toBuilder();
    for (int i = 0; i < spec.getParametersCount(); i++) {
      ParameterSpec parameter = spec.getParameters(i);
      if (parameter.getParentsCount() > 0 || parameter.getPlacedAs() != 0) {
        plain.setParameters(i, parameter.toBuilder().clearParents().clearPlacedAs());
      }
    }
    return plain.build();
  }

  /** Whether a model is what a request would create. */
  static boolean matches(StoredModel model, ModelSpec spec, Base base) {
    return model.base().equals(base) && withoutIds(model.spec()).equals(withoutIds(spec));
  }

  /** The specification without all fields that the catalog sets. */
  private static ModelSpec withoutIds(ModelSpec spec) {
    ModelSpec.Builder plain = unforked(spec).toBuilder();
    for (int i = 0; i < plain.getParametersCount(); i++) {
      plain.setParameters(i, plain.getParameters(i).toBuilder().clearId());
    }
    return plain.build();
  }

  /**
   * Sets the parents of a parameter, if the base has one of the same name.
   *
   * @throws Refusal if the two are incompatible
   */
  void inherit(ParameterSpec.Builder parameter) {
    ParameterSpec parent = named.get(parameter.getName());
    if (parent == null
        || (edition && !alike(parameter, parent))
        || (files
            && parameter.getAttachment()
            && parent.getAttachment()
            && !parameter.getDimsList().equals(parent.getDimsList()))) {
      return;
    }
    found = true;
    requireSameForm(parameter, parent);
    if (!base.getWeightsOnly()) {
      requireSameOptimizer(parameter, parent);
    }
    if (edition && parent.getParentsCount() >= editionDepth(fork)) {
      // Its loader assigns all of it. What has never changed, as a frozen layer, stays shared.
      parameter.setPlacedAs(parent.getPlacedAs());
      parameter.addParents(parent.getParentsList().getLast().toBuilder().setWeightsOnly(true));
      return;
    }
    if (parent.getParentsCount() >= Limits.FORK_DEPTH) {
      throw Refusal.limit(
          "fork-depth",
          parent.getParentsCount(),
          Limits.FORK_DEPTH,
          "forks of forks: value=%d limit=%d");
    }
    parameter.setPlacedAs(parent.getPlacedAs() == 0 ? parent.getId() : parent.getPlacedAs());
    parameter.addParents(
        Parent.newBuilder()
            .setParameterId(parent.getId())
            .setVersion(base.getVersion())
            .setWeightsOnly(base.getWeightsOnly()));
    for (Parent further : parent.getParentsList()) {
      parameter.addParents(
          further.toBuilder().setWeightsOnly(further.getWeightsOnly() || base.getWeightsOnly()));
    }
  }

  /** Parents of a base's parameter from which on an edition begins with the last of them. */
  static int editionDepth(ModelSpec edition) {
    return Math.clamp(
        Limits.EDITION_PARENTS / Math.max(1, edition.getParametersCount()),
        2,
        Limits.EDITION_DEPTH);
  }

  /** Refuses a model that shares no parameter with its base; call it after {@link #inherit}. */
  void requireInherited() {
    if (!found && !edition) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "the model has no parameter in common with its base %s, by name"
                  .formatted(quote(model.getName())))
          .with("base", model.getName());
    }
  }

  private static boolean alike(ParameterSpec.Builder parameter, ParameterSpec parent) {
    return parameter.getDtypeValue() == parent.getDtypeValue()
        && parameter.getDimsList().equals(parent.getDimsList())
        && parameter.getCodecValue() == parent.getCodecValue()
        && parameter.getBlockElements() == parent.getBlockElements()
        && rows(parameter.getTable(), parent).equals(rows(parent.getTable(), parent));
  }

  private void requireSameForm(ParameterSpec.Builder parameter, ParameterSpec parent) {
    if (!alike(parameter, parent)) {
      throw new Refusal(
              Reason.SHAPE_INVALID,
              "%s is %s, and in the base %s it is %s: store it as the base does, or create the model without a base"
                  .formatted(
                      quote(parameter.getName()),
                      form(parameter.build()),
                      quote(model.getName()),
                      form(parent)))
          .with("parameter", parameter.getName())
          .with("base", model.getName());
    }
  }

  /**
   * What a table's rows have in common with those of its base; the rest is for new rows. A file of
   * the base names the seed that the base has by default.
   */
  private static TableSpec rows(TableSpec table, ParameterSpec parent) {
    TableSpec.Builder rows = table.toBuilder().clearAdmission().clearEviction();
    if (parent.hasTable() && table.getInitializer().getSeed() == 0) {
      rows.getInitializerBuilder().setSeed(ModelSizes.placedAs(parent));
    }
    return rows.build();
  }

  private static String form(ParameterSpec spec) {
    if (spec.hasTable()) {
      return "a table of %s%s stored as %s on %s shards, %s with seed %s"
          .formatted(
              spec.getDtype(),
              spec.getDimsList(),
              spec.getCodec(),
              spec.getTable().getShards() == 0 ? "all" : spec.getTable().getShards(),
              spec.getTable().getInitializer().getKind(),
              Long.toUnsignedString(spec.getTable().getInitializer().getSeed()));
    }
    return "%s%s stored as %s in blocks of %d"
        .formatted(spec.getDtype(), spec.getDimsList(), spec.getCodec(), spec.getBlockElements());
  }

  private void requireSameOptimizer(ParameterSpec.Builder parameter, ParameterSpec parent) {
    if (!QuorumCheck.sameRounds(fork, model)) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "the open rounds of a QUORUM model are part of its optimizer state, and the base %s has another consistency or merge: take the weights only, or leave both as they are"
                  .formatted(quote(model.getName())))
          .with("base", model.getName());
    }
    if (!fork.getOptimizer().equals(model.getOptimizer())
        || !parameter.getOptimizer().equals(parent.getOptimizer())) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "the optimizer of %s is another than in the base %s, whose optimizer state it starts with: take the weights only, or leave the optimizer as it is"
                  .formatted(quote(parameter.getName()), quote(model.getName())))
          .with("parameter", parameter.getName());
    }
  }

  /** A fork without its parents in a version, since it has copied what it read there. */
  static StoredModel flattened(StoredModel fork, long version, long index) {
    ModelSpec.Builder changed = fork.spec().toBuilder();
    for (int i = 0; i < changed.getParametersCount(); i++) {
      ParameterSpec parameter = changed.getParameters(i);
      List<Parent> left =
          parameter.getParentsList().stream()
              .filter(parent -> parent.getVersion() != version)
              .toList();
      if (left.size() < parameter.getParentsCount()) {
        changed.setParameters(i, parameter.toBuilder().clearParents().addAllParents(left));
      }
    }
    return fork.with(changed.build(), index);
  }

  /** Refuses to delete what has forks, unless they are being deleted too. */
  static void requireUnused(String what, Collection<StoredModel> forks) {
    List<String> names =
        forks.stream()
            .filter(model -> model.state() != ModelState.DELETING)
            .map(model -> quote(model.name()))
            .distinct() // the editions of an uploaded model share its name
            .limit(MAX_LISTED + 1)
            .toList();
    if (!names.isEmpty()) {
      String named = String.join(", ", names.subList(0, Math.min(MAX_LISTED, names.size())));
      throw new Refusal(
              Reason.VERSION_IN_USE,
              "%s can't be deleted: %s%s %s on it; delete %s first, or flatten (--flatten)"
                  .formatted(
                      what,
                      named,
                      names.size() > MAX_LISTED ? " and others" : "",
                      names.size() == 1 ? "stands" : "stand",
                      names.size() == 1 ? "it" : "them"))
          .with("forks", named);
    }
  }
}
