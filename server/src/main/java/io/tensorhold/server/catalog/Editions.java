package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogCommands.Plan;
import java.util.Collection;
import java.util.List;
import java.util.Objects;

/**
 * Models that share a name, and with it versions, tags and grants.
 *
 * <p>The parameters of a model never change, but each commit of a repository has files of its own.
 * So a commit is a new edition: a fork that is loaded and sealed while nobody sees it, and then
 * takes the name in one command. Shards know nothing of editions.
 *
 * <p>Invariants: all editions have the same name in their specifications, and exactly one is listed
 * under it. If there is a tag main, that is the edition of its version. The others are read through
 * their versions, and go with their last version. Only the first edition, and only while it has the
 * name, takes pushes: all others are as their version is. At most one is being loaded, the newest.
 * A model that was never uploaded to is its only edition. Guarded by the catalog's lock.
 */
final class Editions {
  private static final String MAIN = "main";

  private final ModelTable models;
  private final ModelVersions versions;
  private final WorkerSessions workers;

  Editions(ModelTable models, ModelVersions versions, WorkerSessions workers) {
    this.models = models;
    this.versions = versions;
    this.workers = workers;
  }

  /** The edition that has the name of one that is not deleted. */
  StoredModel named(StoredModel edition) {
    return Objects.requireNonNull(models.named(edition.name()));
  }

  /** An edition of a model by its id; the model itself if it has no such. */
  StoredModel find(StoredModel named, long id) {
    StoredModel asked = models.get(id);
    boolean its =
        asked != null
            && asked.state() == ModelState.READY
            && asked.firstEdition() == named.firstEdition();
    return its ? asked : named;
  }

  /**
   * Gives the name to the next edition, and the tag main to its version.
   *
   * @param main id of the version that has the tag so far, as the caller believes; 0: none
   */
  Plan publish(StoredModel next, long main, long atIndex) {
    StoredModel present = named(next);
    List<Version> sealed = versions.of(next.id());
    if (sealed.size() != 1 || sealed.getFirst().getName().equals(MAIN)) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "an edition is published with one version, which is not called main: value=%d"
              .formatted(sealed.size()));
    }
    if (versions.tags(present.id()).getOrDefault(MAIN, 0L) != main) {
      throw new Refusal(
          Reason.VERSION_EXISTS,
          "the tag main of %s was moved meanwhile: begin again".formatted(quote(next.name())));
    }
    if (versions.of(present.id()).stream().anyMatch(one -> one.getName().equals(MAIN))) {
      throw new Refusal(
          Reason.NAME_INVALID,
          "%s has a version named main, which uploads need as a tag: delete that version"
              .formatted(quote(next.name())));
    }
    versions.requireNext(present.id(), sealed.getFirst());
    requireNoWorkers(present);
    return Plan.of(
        reply -> {
          versions.dropAllOf(next.id());
          reply.setModel(replace(present, next, atIndex).stored());
          versions.add(sealed.getFirst(), MAIN);
        });
  }

  /** Moves a tag. With main, the name goes to the edition of the version. */
  Plan tag(TagVersionRequest request, long atIndex) {
    Plan tagging = versions.tag(request);
    if (!request.getTag().equals(MAIN) || request.getVersion().isEmpty()) {
      return tagging;
    }
    StoredModel edition = of(versions.require(request.getModelId(), request.getVersion()));
    if (!edition.replaced()) {
      return tagging;
    }
    StoredModel present = named(edition);
    requireNoWorkers(present);
    return new Plan(
        tagging.heldBytes(),
        reply -> {
          var _ = replace(present, edition, atIndex);
          tagging.change().apply(reply);
        });
  }

  private StoredModel of(Version version) {
    return Objects.requireNonNull(models.get(version.getModelId()));
  }

  private StoredModel replace(StoredModel present, StoredModel by, long atIndex) {
    long editions = Math.max(present.stored().getEditions(), by.stored().getEditions());
    StoredModel named = by.replaced(false, editions, atIndex);
    models.put(present.replaced(true, editions, atIndex));
    models.put(named);
    return named;
  }

  /** Refuses to take the name from a model that is being trained. */
  void requireNoWorkers(StoredModel model) {
    if (!workers.ranks(model.id()).isEmpty()) {
      throw new Refusal(
              Reason.RANK_TAKEN,
              "%s has workers, whose steps would be lost: wait until they have left"
                  .formatted(quote(model.name())))
          .with("model", model.name());
    }
  }

  /** Forks that stand on any edition of a model, but for its editions themselves. */
  List<StoredModel> forksOf(StoredModel named) {
    return others(
        named,
        models.editions(named).stream()
            .flatMap(edition -> models.forksOf(edition).stream())
            .distinct()
            .toList());
  }

  /**
   * The same of a version. Later editions, and forks of those, take over what they read there when
   * it is deleted.
   */
  List<StoredModel> forksOf(Version version) {
    StoredModel edition = of(version);
    boolean uploaded = edition.stored().getEditions() > 0;
    return others(edition, models.forksOf(version)).stream()
        .filter(fork -> !uploaded || fork.base().getVersion() == version.getId())
        .toList();
  }

  private static List<StoredModel> others(StoredModel model, Collection<StoredModel> forks) {
    return forks.stream().filter(fork -> fork.firstEdition() != model.firstEdition()).toList();
  }

  /** Deletes the edition of a version that was just deleted, if nothing else leads to it. */
  void dropped(Version version) {
    StoredModel edition = of(version);
    if (edition.replaced() && !versions.anyOther(version)) {
      delete(edition);
    }
  }

  /** Deletes one edition, with its versions and workers. */
  void delete(StoredModel edition) {
    versions.dropAllOf(edition.id());
    workers.endAllOf(edition.id());
    models.put(edition.with(ModelState.DELETING));
  }

  /** All editions of a model under another name, the one that has it first. */
  List<StoredModel> renamed(StoredModel named, String name, long atIndex) {
    return models.editions(named).stream().map(edition -> edition.named(name, atIndex)).toList();
  }
}
