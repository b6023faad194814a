package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.log.CatalogModel;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The models, indexed by id, name and parent: a part of the catalog's replicated state.
 *
 * <p>A fork depends on versions of other models, in which its parameters have their parents.
 * Deleted models and versions are freed when no fork depends on them any more.
 *
 * <p>{@link #get} is thread-safe; the rest is guarded by the catalog's lock.
 */
final class ModelTable {
  private static final int PAGE_LIMIT = 1000;

  private final Map<Long, StoredModel> models = new ConcurrentHashMap<>();

  /** Models that are not DELETING; of editions the one that has the name. */
  private final TreeMap<String, StoredModel> names = new TreeMap<>();

  /** Ids of the other editions that are not DELETING, by their first one's. */
  private final Map<Long, TreeSet<Long>> unnamed = new HashMap<>();

  private final TreeSet<Long> deleting = new TreeSet<>();

  /** Ids of forks by the versions that they depend on, */
  private final Map<Long, TreeSet<Long>> byVersion = new HashMap<>();

  /** and by one parent in each of those versions. */
  private final TreeMap<Long, TreeSet<Long>> byParent = new TreeMap<>();

  private final OwnedModels owned = new OwnedModels();
  private long heldBytes;
  private long tables;

  @Nullable StoredModel get(long id) {
    return models.get(id);
  }

  @Nullable StoredModel named(String name) {
    return names.get(name);
  }

  /** The model of a name; one that is being loaded only if that is asked for. */
  StoredModel require(String name, boolean loading) {
    StoredModel model = named(name);
    if (model == null) {
      throw unknown("the name " + quote(name));
    }
    if (model.state() == ModelState.LOADING && !loading) {
      throw new Refusal(
              Reason.MODEL_UNKNOWN, "the model %s is still being loaded".formatted(quote(name)))
          .with("model", name)
          .with("state", "LOADING");
    }
    return model;
  }

  StoredModel requireReady(long id) {
    StoredModel model = get(id);
    if (model == null || model.state() != ModelState.READY) {
      throw unknown("id " + Long.toUnsignedString(RefusedModel.shown(id)));
    }
    return model;
  }

  static Refusal unknown(String name, long id) {
    return unknown("the name %s and the id %s".formatted(quote(name), RefusedModel.shown(id)));
  }

  static Refusal unknown(String what) {
    return new Refusal(Reason.MODEL_UNKNOWN, "no model has " + what).with("model", what);
  }

  static Refusal exists(String name, String how) {
    return new Refusal(
            Reason.MODEL_EXISTS,
            "a model named %s exists%s: choose another name, or delete it first (tensorhold rm)"
                .formatted(quote(name), how))
        .with("model", name);
  }

  /** All editions of a model that has a name, that one first. */
  List<StoredModel> editions(StoredModel named) {
    return Stream.concat(
            Stream.of(named),
            models(unnamed.getOrDefault(named.firstEdition(), new TreeSet<>())).stream())
        .toList();
  }

  /** The model, or the next edition, that is being loaded under a name; null if there is none. */
  @Nullable StoredModel loading(String name) {
    StoredModel model = names.get(name);
    TreeSet<Long> others = model == null ? null : unnamed.get(model.firstEdition());
    StoredModel newest = others == null ? model : models.get(others.last());
    return newest != null && newest.state() == ModelState.LOADING ? newest : null;
  }

  /** Under which id the versions of a model are listed: editions share one once published. */
  long history(long id) {
    StoredModel model = models.get(id);
    return model == null || model.next() ? id : model.firstEdition();
  }

  OwnedModels owned() {
    return owned;
  }

  Collection<StoredModel> sorted() {
    return new TreeMap<>(models).values();
  }

  /** Number of tables in all models. */
  long tables() {
    return tables;
  }

  long heldBytes() {
    return heldBytes;
  }

  /** Adds a model, or replaces a former state of it. */
  void put(StoredModel model) {
    StoredModel former = models.put(model.id(), model);
    if (former != null) {
      unlink(former);
    }
    heldBytes += model.heldBytes();
    tables += model.tableCount();
    owned.add(model);
    if (model.state() == ModelState.DELETING) {
      deleting.add(model.id());
    } else if (model.replaced() || model.next()) {
      unnamed.computeIfAbsent(model.firstEdition(), first -> new TreeSet<>()).add(model.id());
    } else {
      names.put(model.name(), model);
    }
    for (Parent parent : model.parents()) {
      byVersion.computeIfAbsent(parent.getVersion(), v -> new TreeSet<>()).add(model.id());
      byParent.computeIfAbsent(parent.getParameterId(), p -> new TreeSet<>()).add(model.id());
    }
  }

  void remove(long id) {
    StoredModel gone = models.remove(id);
    if (gone != null) {
      unlink(gone);
    }
  }

  private void unlink(StoredModel gone) {
    heldBytes -= gone.heldBytes();
    tables -= gone.tableCount();
    owned.remove(gone);
    deleting.remove(gone.id());
    names.remove(gone.name(), gone);
    unlink(unnamed, gone.firstEdition(), gone.id());
    for (Parent parent : gone.parents()) {
      unlink(byVersion, parent.getVersion(), gone.id());
      unlink(byParent, parent.getParameterId(), gone.id());
    }
  }

  private static void unlink(Map<Long, ? extends Set<Long>> index, long key, long id) {
    Set<Long> forks = index.get(key);
    if (forks != null && forks.remove(id) && forks.isEmpty()) {
      index.remove(key);
    }
  }

  /** Replaces all models; {@link #get} finds each as it was or is meanwhile. */
  void restore(CatalogSnapshot snapshot) {
    Set<Long> gone = new HashSet<>(models.keySet());
    for (CatalogModel model : snapshot.getModelsList()) {
      put(StoredModel.of(model));
      gone.remove(model.getId());
    }
    gone.forEach(this::remove);
  }

  /** A page of the list of those models whose names meet a condition. */
  ListModelsResponse list(ListModelsRequest request, Predicate<String> listed) {
    int limit = request.getLimit() <= 0 ? PAGE_LIMIT : Math.min(PAGE_LIMIT, request.getLimit());
    String prefix = request.getPrefix();
    ListModelsResponse.Builder page = ListModelsResponse.newBuilder();
    SortedMap<String, StoredModel> rest =
        request.getAfter().compareTo(prefix) < 0
            ? names.tailMap(prefix, true)
            : names.tailMap(request.getAfter(), request.getAfter().isEmpty());
    for (StoredModel model : rest.values()) {
      if (!model.name().startsWith(prefix)) {
        break;
      }
      if ((model.state() == ModelState.READY || request.getLoading())
          && listed.test(model.name())) {
        if (page.getModelsCount() == limit) {
          return page.setMore(true).build();
        }
        page.addModels(model.entry());
      }
    }
    return page.build();
  }

  /** Forks that depend on a version. */
  List<StoredModel> forksOf(Version version) {
    return models(byVersion.getOrDefault(version.getId(), new TreeSet<>()));
  }

  /** Forks that depend on versions of a model. */
  List<StoredModel> forksOf(StoredModel model) {
    TreeSet<Long> forks = new TreeSet<>();
    byParent
        .subMap(model.ids().first(), true, model.ids().last(), true)
        .values()
        .forEach(forks::addAll);
    return models(forks);
  }

  /**
   * Whether tombstones of a model's tables hide rows of older models: in the model itself, which is
   * a fork of them, or in a fork of it that depends on them, too.
   */
  boolean hidesRows(StoredModel model) {
    return Stream.concat(Stream.of(model), forksOf(model).stream())
        .flatMap(reader -> reader.parents().stream())
        .anyMatch(parent -> parent.getParameterId() < model.ids().first());
  }

  private List<StoredModel> models(Collection<Long> ids) {
    return ids.stream().map(models::get).map(Objects::requireNonNull).toList();
  }

  /** Deleted models that no fork depends on. */
  List<StoredModel> unread() {
    return models(deleting).stream().filter(model -> forksOf(model).isEmpty()).toList();
  }

  /** By each of the other deleted models, all versions that its forks depend on. */
  Map<StoredModel, Set<Long>> readVersionsOfDeleted() {
    Map<StoredModel, Set<Long>> read = new LinkedHashMap<>();
    for (StoredModel model : models(deleting)) {
      for (StoredModel fork : forksOf(model)) {
        Set<Long> versions = read.computeIfAbsent(model, _ -> new HashSet<>());
        fork.parents().forEach(parent -> versions.add(parent.getVersion()));
      }
    }
    return read;
  }

  /**
   * Forks of deleted models and versions, which are to be flattened: the oldest first, so that
   * forks of it find there what it has copied.
   *
   * @param versions that were deleted
   */
  List<PendingFlatten> pendingFlattens(List<Version> versions) {
    TreeMap<Long, StoredModel> forks = new TreeMap<>();
    Set<Long> gone = new HashSet<>();
    for (Version version : versions) {
      forksOf(version).forEach(fork -> forks.put(fork.id(), fork));
      gone.add(version.getId());
    }
    TreeMap<Long, Long> parameters = new TreeMap<>();
    for (StoredModel model : models(deleting)) {
      forksOf(model).forEach(fork -> forks.put(fork.id(), fork));
      parameters.put(model.ids().first(), model.ids().last());
    }
    List<PendingFlatten> due = new ArrayList<>();
    for (StoredModel fork : forks.values()) {
      for (Parent parent : fork.parents()) {
        Map.Entry<Long, Long> deleted = parameters.floorEntry(parent.getParameterId());
        boolean ofDeleted = deleted != null && parent.getParameterId() <= deleted.getValue();
        if (fork.state() != ModelState.DELETING
            && (ofDeleted || gone.contains(parent.getVersion()))) {
          due.add(new PendingFlatten(fork, parent.getVersion()));
        }
      }
    }
    return due;
  }
}
