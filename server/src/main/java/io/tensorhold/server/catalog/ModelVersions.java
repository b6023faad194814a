package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionState;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogCommands.Plan;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.CatalogTag;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongUnaryOperator;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The versions of all models: a part of the catalog's replicated state. Guarded by its lock.
 *
 * <p>A version is SEALING while the shards seal it, one by one, and SEALED when all have. It is
 * visible only then; one that is never sealed is deleted like any other.
 *
 * <p>{@link Editions} of a model have their versions and tags in common: the id of any stands for
 * all of them, but in {@link #dropAllOf} and {@link #anyOther}.
 */
public final class ModelVersions {
  /** Heap of a version's objects, with its entries in maps. */
  private static final int OBJECT_BYTES = 400;

  private final TreeMap<Long, Version> versions = new TreeMap<>();
  private final Map<Long, ModelEntry> models = new HashMap<>();

  /** Versions that are not SEALED. */
  private final TreeMap<Long, Version> unsettled = new TreeMap<>();

  /**
   * Models with the tag {@link LoadTags#UNFINISHED}, by their first editions: no other takes
   * pushes.
   */
  private final Set<Long> unfinished = ConcurrentHashMap.newKeySet();

  private final LongUnaryOperator history;
  private long last;
  private long heldBytes;

  /**
   * No versions yet.
   *
   * @param history see {@link ModelTable#history}
   */
  ModelVersions(LongUnaryOperator history) {
    this.history = history;
  }

  private @Nullable ModelEntry entry(long modelId) {
    return models.get(history.applyAsLong(modelId));
  }

  /**
   * The versions of one model by number, and those that are not deleted by name. Tags point to
   * sealed versions, which can't be deleted before.
   */
  private static final class ModelEntry {
    final TreeMap<Long, Version> all = new TreeMap<>();
    final TreeMap<Long, Version> followed = new TreeMap<>();
    final Map<String, Version> names = new HashMap<>();
    final TreeMap<String, Long> tags = new TreeMap<>();
  }

  /**
   * The version that an earlier attempt of a request sealed; null if there is none.
   *
   * @throws Refusal if another request sealed one of that name, or the model has too many
   */
  @Nullable Version repeated(CatalogCommand.Seal seal) {
    Version former = find(seal.getModelId(), seal.getName());
    if (former != null && former.getState() == VersionState.SEALED) {
      if (seal.getNonce() != 0 && former.getNonce() == seal.getNonce()) {
        return former;
      }
      throw new Refusal(
              Reason.VERSION_EXISTS,
              "the model has a version named %s already: choose another name, or delete it first"
                  .formatted(quote(seal.getName())))
          .with("version", seal.getName());
    }
    if (tags(seal.getModelId()).containsKey(seal.getName())) {
      throw new Refusal(
              Reason.VERSION_EXISTS,
              "%s is a tag of the model, which points to a version: choose another name"
                  .formatted(quote(seal.getName())))
          .with("version", seal.getName());
    }
    long count = of(seal.getModelId()).size();
    if (count >= Limits.VERSIONS) {
      throw Refusal.limit(
          "versions", count, Limits.VERSIONS, "the model has %d versions, limit=%d: delete some");
    }
    return null;
  }

  /** Begins a version, and abandons one of the same name that was never sealed. */
  Version begin(CatalogCommand.Seal seal, int formatLevel) {
    boolean counts = formatLevel < FormatLevel.BACKUP_NUMBERS || !BackupVersion.is(seal.getName());
    Version former = find(seal.getModelId(), seal.getName());
    if (former != null) {
      put(former, VersionState.VERSION_DELETING);
    }
    Version.Builder version =
        Version.newBuilder()
            .setId(++last)
            .setModelId(seal.getModelId())
            .setName(seal.getName())
            .setSealedUnixMs(seal.getUnixMs())
            .setNonce(seal.getNonce())
            .setNumber(nextNumber(seal.getModelId()) - (counts ? 0 : 1));
    if (seal.hasCommit()) {
      version.setCommit(seal.getCommit());
    }
    return put(version.build(), VersionState.SEALING);
  }

  private long nextNumber(long modelId) {
    ModelEntry others = entry(modelId);
    return 1 + (others == null ? 0 : others.all.lastEntry().getValue().getNumber());
  }

  /**
   * Refuses a version of another edition that the model can't have as its latest.
   *
   * @throws Refusal VERSION_EXISTS, LIMIT
   */
  void requireNext(long modelId, Version version) {
    var _ =
        repeated(
            CatalogCommand.Seal.newBuilder()
                .setModelId(modelId)
                .setName(version.getName())
                .build());
    ModelEntry model = entry(modelId);
    if (model != null
        && (model.all.lastKey() > version.getId() || model.names.containsKey(version.getName()))) {
      throw new Refusal(
          Reason.VERSION_EXISTS, "another version of the model was sealed meanwhile: begin again");
    }
  }

  /** Lists the version of an edition that was just published, as the latest and with a tag. */
  void add(Version version, String tag) {
    link(version.toBuilder().setNumber(nextNumber(version.getModelId())).build());
    tag(version.getModelId(), tag, version.getId());
  }

  /** Whether the edition of a version has another one that is not deleted. */
  boolean anyOther(Version version) {
    return Objects.requireNonNull(entry(version.getModelId())).names.values().stream()
        .anyMatch(
            one -> one.getModelId() == version.getModelId() && one.getId() != version.getId());
  }

  /** Estimated bytes of the heap for a version of this name. */
  static long bytesOf(String name) {
    return OBJECT_BYTES + 2L * name.length();
  }

  private static long bytesOf(Version version) {
    return bytesOf(version.getName()) + 2L * version.getCommit().getSerializedSize();
  }

  /** Number of all versions, in any state. */
  int count() {
    return versions.size();
  }

  /** The same of a model. */
  int count(long modelId) {
    ModelEntry entry = entry(modelId);
    return entry == null ? 0 : entry.all.size();
  }

  long heldBytes() {
    return heldBytes;
  }

  /** Completes a version that all shards have sealed, unless it was abandoned meanwhile. */
  Plan sealed(CatalogCommand.Sealed sealed) {
    Version version = versions.get(sealed.getVersion());
    if (version == null || version.getState() == VersionState.VERSION_DELETING) {
      throw new Refusal(
          Reason.UNAVAILABLE, "the version was abandoned while it was being sealed: try again");
    }
    Version complete = version.toBuilder().setStep(sealed.getStep()).build();
    return Plan.of(reply -> reply.setVersion(put(complete, VersionState.SEALED)));
  }

  /** Marks a version as deleted: one of a name, or one that was never sealed. */
  Version drop(CatalogCommand.DropVersion drop) {
    if (drop.getUnsealed() != 0) {
      Version version = versions.get(drop.getUnsealed());
      return version == null || version.getState() != VersionState.SEALING
          ? Version.getDefaultInstance()
          : put(version, VersionState.VERSION_DELETING);
    }
    return put(require(drop.getModelId(), drop.getName()), VersionState.VERSION_DELETING);
  }

  /**
   * Points a tag to a version, or takes it away.
   *
   * @throws Refusal if there is no such version or tag, or a version has the tag's name
   */
  Plan tag(TagVersionRequest request) {
    String tag = request.getTag();
    long model = request.getModelId();
    if (find(model, tag) != null) {
      throw new Refusal(
              Reason.VERSION_EXISTS,
              "the model has a version named %s, and a tag needs a name of its own"
                  .formatted(quote(tag)))
          .with("version", tag);
    }
    boolean removes = request.getVersion().isEmpty();
    Map<String, Long> tags = tags(model);
    if (removes && !tags.containsKey(tag)) {
      throw unknown("tag", tag, tags.keySet().stream().sorted().toList());
    }
    Version version = require(model, removes ? tag : request.getVersion());
    if (!removes && !tags.containsKey(tag) && tags.size() >= Limits.VERSIONS) {
      throw Refusal.limit(
          "tags", tags.size(), Limits.VERSIONS, "the model has %d tags, limit=%d: delete some");
    }
    return new Plan(
        removes ? 0 : bytesOf(tag),
        reply -> {
          if (removes) {
            untag(model, tag);
          } else {
            tag(model, tag, version.getId());
          }
          reply.setVersion(version);
        });
  }

  private void tag(long model, String tag, long version) {
    if (tag.equals(LoadTags.UNFINISHED)) {
      unfinished.add(history.applyAsLong(model));
    }
    if (Objects.requireNonNull(entry(model)).tags.put(tag, version) == null) {
      heldBytes += bytesOf(tag);
    }
  }

  private void untag(long model, String tag) {
    if (tag.equals(LoadTags.UNFINISHED)) {
      unfinished.remove(history.applyAsLong(model));
    }
    if (Objects.requireNonNull(entry(model)).tags.remove(tag) != null) {
      heldBytes -= bytesOf(tag);
    }
  }

  /** Refuses to delete a version that tags point to. */
  void requireUntagged(Version version) {
    List<String> tags =
        tags(version.getModelId()).entrySet().stream()
            .filter(tag -> tag.getValue() == version.getId())
            .map(tag -> quote(tag.getKey()))
            .toList();
    if (!tags.isEmpty()) {
      throw new Refusal(
              Reason.VERSION_IN_USE,
              "the version %s can't be deleted: it is tagged %s; move the tag to another version, or delete it"
                  .formatted(quote(version.getName()), String.join(", ", tags)))
          .with("tags", String.join(", ", tags));
    }
  }

  /** Refuses a backup's version if earlier backups have left too many. */
  void requireFewBackups(StoredModel model) {
    long count = after(model.id(), 0).filter(one -> BackupVersion.is(one.getName())).count();
    if (count >= Limits.BACKUP_VERSIONS) {
      throw Refusal.limit(
          "versions",
          count,
          Limits.BACKUP_VERSIONS,
          "backups have left %d versions checkpoint-… of the model, limit=%d: delete them");
    }
  }

  /** Any thread may call it. */
  boolean isUnfinished(long modelId) {
    return !unfinished.isEmpty() && unfinished.contains(modelId);
  }

  /** Refuses to build on a present state that a load has written a part of. */
  void requireWhole(StoredModel model) {
    if (tags(model.id()).containsKey(LoadTags.UNFINISHED)) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              ("model %s has a part of a load that has not finished: wait for it, or load again. To"
                      + " go on with the mixture, delete the tag %s")
                  .formatted(quote(model.name()), LoadTags.UNFINISHED))
          .with("model", model.name());
    }
  }

  /** The version that a tag points to. */
  public Optional<Version> tagged(long modelId, String tag) {
    return Optional.ofNullable(tags(modelId).get(tag)).map(versions::get);
  }

  /** The tags of a model, and the numbers of the versions that they point to. */
  public Map<String, Long> tags(long modelId) {
    ModelEntry model = entry(modelId);
    return model == null ? Map.of() : Collections.unmodifiableMap(model.tags);
  }

  private Version put(Version version, VersionState state) {
    Version changed = version.toBuilder().setState(state).build();
    link(changed);
    return changed;
  }

  private void link(Version version) {
    unlink(version.getId());
    versions.put(version.getId(), version);
    heldBytes += bytesOf(version);
    ModelEntry model =
        models.computeIfAbsent(history.applyAsLong(version.getModelId()), id -> new ModelEntry());
    model.all.put(version.getId(), version);
    if (version.getState() != VersionState.SEALED) {
      unsettled.put(version.getId(), version);
    } else if (!BackupVersion.is(version.getName())) {
      model.followed.put(version.getId(), version);
    }
    if (version.getState() != VersionState.VERSION_DELETING) {
      model.names.put(version.getName(), version);
    }
  }

  private void unlink(long id) {
    Version gone = versions.remove(id);
    if (gone == null) {
      return;
    }
    heldBytes -= bytesOf(gone);
    unsettled.remove(id);
    ModelEntry model = Objects.requireNonNull(entry(gone.getModelId()));
    model.all.remove(id);
    model.followed.remove(id);
    model.names.remove(gone.getName(), gone);
    if (model.all.isEmpty() && model.tags.isEmpty()) {
      models.remove(history.applyAsLong(gone.getModelId()));
    }
  }

  void freed(long version) {
    unlink(version);
  }

  /** Removes the versions of a model that is about to be deleted: its shards delete them too. */
  void dropAllOf(long modelId) {
    ModelEntry model = entry(modelId);
    if (model != null) {
      Predicate<Long> own = id -> model.all.get(id).getModelId() == modelId;
      List.copyOf(model.tags.keySet()).stream()
          .filter(tag -> own.test(model.tags.get(tag)))
          .forEach(tag -> untag(modelId, tag));
      model.all.keySet().stream().filter(own).toList().forEach(this::unlink);
    }
  }

  /** The version of a name, SEALED or SEALING, and not of a tag; null if there is none. */
  private @Nullable Version find(long modelId, String name) {
    ModelEntry model = entry(modelId);
    return model == null ? null : model.names.get(name);
  }

  /**
   * The sealed version that a name or a tag stands for.
   *
   * @throws Refusal VERSION_UNKNOWN
   */
  public Version require(long modelId, String name) {
    Long tagged = tags(modelId).get(name);
    Version version = tagged == null ? find(modelId, name) : versions.get(tagged);
    if (version == null || version.getState() != VersionState.SEALED) {
      throw unknown("version", name, of(modelId).stream().map(Version::getName).toList());
    }
    return version;
  }

  /** Refuses the name of a version or tag, and lists the last ten of those that exist. */
  private static Refusal unknown(String kind, String name, List<String> names) {
    List<String> last = names.subList(Math.max(0, names.size() - 10), names.size());
    return new Refusal(
            Reason.VERSION_UNKNOWN,
            "the model has no %s named %s; it has %s"
                .formatted(kind, quote(name), last.isEmpty() ? "none" : String.join(", ", last)))
        .with("version", name);
  }

  /** Refuses a number that is not a sealed version's of the model. */
  void require(long modelId, long id) {
    Version version = versions.get(id);
    if (version == null
        || version.getModelId() != modelId
        || version.getState() != VersionState.SEALED) {
      throw new Refusal(
              Reason.VERSION_UNKNOWN,
              "the model has no version with the number %s".formatted(Long.toUnsignedString(id)))
          .with("value", Long.toUnsignedString(id));
    }
  }

  /** The sealed versions of a model, oldest first. */
  public List<Version> of(long modelId) {
    return after(modelId, 0).toList();
  }

  /** The id of a version's model; 0 if there is no such version. */
  public long modelOf(long version) {
    return versions.getOrDefault(version, Version.getDefaultInstance()).getModelId();
  }

  /** Sealed versions with larger numbers; consume it before the lock is released. */
  public Stream<Version> after(long modelId, long number) {
    ModelEntry model = entry(modelId);
    return model == null
        ? Stream.empty()
        : model.all.tailMap(number, false).values().stream()
            .filter(version -> version.getState() == VersionState.SEALED);
  }

  /**
   * The same without those of backups, in a time that does not grow with their number: each change
   * of the catalog asks for each client that waits.
   */
  public Stream<Version> followedAfter(long modelId, long number) {
    ModelEntry model = entry(modelId);
    return model == null ? Stream.empty() : model.followed.tailMap(number, false).values().stream();
  }

  /** All versions in a state, SEALING or VERSION_DELETING. */
  public List<Version> in(VersionState state) {
    return unsettled.values().stream().filter(version -> version.getState() == state).toList();
  }

  void write(CatalogSnapshot.Builder snapshot) {
    snapshot.addAllVersions(versions.values()).setLastVersion(last);
    new TreeMap<>(models)
        .values()
        .forEach(
            model ->
                model.tags.forEach(
                    (tag, version) ->
                        snapshot.addTags(
                            CatalogTag.newBuilder()
                                .setModelId(model.all.get(version).getModelId())
                                .setName(tag)
                                .setVersion(version))));
  }

  void restore(CatalogSnapshot snapshot) {
    versions.clear();
    models.clear();
    unsettled.clear();
    heldBytes = 0;
    snapshot.getVersionsList().forEach(this::link);
    snapshot.getTagsList().forEach(tag -> tag(tag.getModelId(), tag.getName(), tag.getVersion()));
    unfinished.removeIf(model -> !tags(model).containsKey(LoadTags.UNFINISHED));
    last = snapshot.getLastVersion();
  }
}
