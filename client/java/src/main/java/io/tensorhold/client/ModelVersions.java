package io.tensorhold.client;

import io.tensorhold.client.checkpoint.SafetensorsEdit;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.ListVersionsRequest;
import io.tensorhold.proto.v1.ListVersionsResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.function.LongConsumer;
import java.util.function.LongFunction;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The versions of a model: immutable, named states of it. Sealing a version copies nothing: later
 * changes are stored copy-on-write.
 *
 * <pre>{@code
 * ModelVersions versions = client.versions(client.model("bert"));
 * versions.seal("epoch-1");
 * float[] then = versions.reader("epoch-1").pullFloats(model.parameter("pooler.dense.weight"));
 * }</pre>
 *
 * <p>Each upload over HTTP is an edition of the model, with parameters of its own. Versions and
 * tags are those of all editions, and {@link #model} gives the edition of a version.
 *
 * <p>Thread-safe; it lives as long as its client.
 */
public final class ModelVersions {
  private static final Logger logger = LoggerFactory.getLogger(ModelVersions.class);

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private volatile long anyEdition;

  ModelVersions(ClusterConnection cluster, ModelHandle model) {
    this.cluster = cluster;
    this.model = model;
    this.anyEdition = model.id();
  }

  /**
   * Seals the model's present state as a version: that of one moment on all shards, and of a
   * finished step if the model is BSP. Pushes to the model wait for some milliseconds meanwhile.
   *
   * @throws TensorholdException VERSION_EXISTS if the name is in use
   */
  public Version seal(String name) {
    return seal(SealVersionRequest.newBuilder().setName(name));
  }

  Version seal(SealVersionRequest.Builder asked) {
    SealVersionRequest request = asked.setModelId(model.id()).setNonce(Nonces.next()).build();
    Version sealed = cluster.versions(stub -> stub.sealVersion(request));
    if (cluster.unsaved().any(model.id())) {
      warnOfLostPushes(sealed);
    }
    return sealed;
  }

  /** Logs a warning if a leader that held this client's unsaved pushes has a successor. */
  private void warnOfLostPushes(Version sealed) {
    List<Integer> lost;
    try {
      lost =
          cluster.unsaved().withLaterLeader(model.id(), cluster.refresh(cluster.deadlineNanos()));
    } catch (TensorholdException noAnswer) {
      return; // the version is sealed
    }
    if (!lost.isEmpty()) {
      logger.warn(
          "version \"{}\" of model \"{}\" may lack pushes since the last checkpoint: the leaders of shards {} have changed. Join again, repeat the steps after lastStep, and seal another version",
          sealed.getName(),
          model.name(),
          lost);
    }
  }

  /** The versions, oldest first. */
  public List<Version> list() {
    return listed().getVersionsList();
  }

  private ListVersionsResponse listed() {
    return ofAnyEdition(
        id ->
            cluster.versions(
                stub ->
                    stub.listVersions(ListVersionsRequest.newBuilder().setModelId(id).build())));
  }

  /** Asks with the id of an edition that is still there: each goes with its last version. */
  private <T> T ofAnyEdition(LongFunction<T> call) {
    try {
      return call.apply(anyEdition);
    } catch (TensorholdException gone) {
      if (!gone.is(Reason.MODEL_UNKNOWN) || model.loading()) {
        throw gone;
      }
      Model named;
      try {
        named = ModelHandle.describe(cluster, model.name(), false).model();
      } catch (TensorholdException unknown) {
        throw gone;
      }
      long first = model.model().getFirstEdition();
      if (named.getFirstEdition() != (first == 0 ? model.id() : first)) {
        throw gone;
      }
      anyEdition = named.getId();
      return call.apply(named.getId());
    }
  }

  /**
   * Points a tag to a version. A tag is a name that can be moved, such as "production": whoever
   * reads by it gets the one version or the other, and a version with a tag can't be deleted.
   *
   * @param version its name, or another tag that points to it
   * @throws TensorholdException VERSION_EXISTS if a version has the tag's name
   */
  public Version tag(String version, String tag) {
    if (version.isEmpty()) {
      throw new TensorholdException("NAME_INVALID", "the version's name is empty");
    }
    return changeTag(version, tag);
  }

  /**
   * Deletes a tag; its version stays.
   *
   * @throws TensorholdException VERSION_UNKNOWN if there is none
   */
  public void deleteTag(String tag) {
    changeTag("", tag);
  }

  private Version changeTag(String version, String tag) {
    TagVersionRequest.Builder request =
        TagVersionRequest.newBuilder().setTag(tag).setVersion(version);
    return ofAnyEdition(
        id -> cluster.versions(stub -> stub.tagVersion(request.setModelId(id).build())));
  }

  /** The tags, by name, and the versions that they point to. */
  public SortedMap<String, Version> tags() {
    ListVersionsResponse listed = listed();
    Map<Long, Version> byId = new HashMap<>();
    listed.getVersionsList().forEach(version -> byId.put(version.getId(), version));
    SortedMap<String, Version> tags = new TreeMap<>();
    listed.getTagsMap().forEach((tag, id) -> tags.put(tag, byId.get(id)));
    return tags;
  }

  /**
   * Waits for versions that are newer than a given one.
   *
   * @param after null: from the first on
   * @param patience how long to wait, at most
   * @return the new versions, oldest first; none if the time ran out
   */
  public List<Version> await(@Nullable Version after, Duration patience) {
    return await("", after, patience);
  }

  /**
   * Waits until a tag points to another version than a given one.
   *
   * @param present null: until there is the tag
   * @param patience how long to wait, at most
   * @return the version; null if the time ran out
   */
  public @Nullable Version awaitTag(String tag, @Nullable Version present, Duration patience) {
    List<Version> moved = await(tag, present, patience);
    return moved.isEmpty() ? null : moved.getFirst();
  }

  /** Waits for versions after a given one, or for another one that has a tag if that is not "". */
  List<Version> await(String tag, @Nullable Version after, Duration patience) {
    ListVersionsRequest.Builder request =
        ListVersionsRequest.newBuilder()
            .setAfter(after == null ? 0 : after.getId())
            .setTag(tag)
            .setWait(true);
    long end = System.nanoTime() + patience.toNanos();
    List<Version> sealed;
    do {
      sealed =
          ofAnyEdition(
                  id ->
                      cluster.awaitVersions(
                          stub -> stub.listVersions(request.setModelId(id).build())))
              .getVersionsList();
    } while (sealed.isEmpty() && System.nanoTime() < end);
    return sealed;
  }

  /** The blocks of tensors that differ between two named versions. */
  public List<BlockChange> diff(String from, String to) {
    Version last = get(to);
    return BlockChange.between(cluster, model(last), get(from), last);
  }

  /**
   * A tensor or attached file that differs between two named versions; empty if none does. Tables
   * are not compared. Its memory does not grow with the number of blocks.
   */
  public Optional<Parameter> firstChange(String from, String to) {
    Version last = get(to);
    return BlockChange.first(cluster, model(last), get(from), last);
  }

  /**
   * A scan of the rows of a table that were updated between two named versions, as they are in the
   * second, and of the keys that were evicted. It fails with CHANGES_GONE if the table no longer
   * has all evictions since the first.
   */
  public TableScan changes(Table table, String from, String to) {
    ScanRowsRequest form =
        ScanRowsRequest.newBuilder()
            .setSinceVersion(get(from).getId())
            .setVersion(get(to).getId())
            .build();
    return new TableScan(cluster, table, null, form);
  }

  /**
   * A copy of a version's tensors in this process's memory, which can be updated to later versions.
   */
  public ModelCopy copy(String name) {
    Version version = get(name);
    return new ModelCopy(cluster, model(version), version);
  }

  /** A version's tensors and tables in this process's memory, for serving. */
  public ModelSnapshot snapshot(String name) {
    Version version = get(name);
    return new ModelSnapshot(cluster, model(version), version, null);
  }

  /**
   * A copy of a table in this process's memory, for serving: of the latest version, and of each
   * that is sealed from then on. Waits for the first version if there is none.
   */
  public TableCopy follow(Table table) {
    return follow(table, "");
  }

  /**
   * The same, of the version that a tag points to, and of each that it is moved to. Waits until
   * there is the tag.
   */
  public TableCopy follow(Table table, String tag) {
    TableFollowers followers =
        cluster
            .followers()
            .computeIfAbsent(
                new TableFollowers.Key(model.id(), tag),
                key -> new TableFollowers(cluster, model, tag));
    return new TableCopy(followers, table);
  }

  /**
   * Updates an exported .safetensors file of the model to another version: only changes are
   * transferred, and every block is checked against its checksum. The file is replaced at the end;
   * an update that was interrupted continues where it was.
   *
   * @param since the file's version; if that is wrong or null, more has to be transferred
   * @param to null: the model as it is now
   * @param progress takes numbers of bytes of the file that are up to date
   */
  public UpdatedFile update(
      Path file, @Nullable String since, @Nullable String to, LongConsumer progress)
      throws IOException {
    return update(file, since, to, progress, () -> {});
  }

  /** An action between the last transfer of an update and the replacement of its file. */
  public interface WhenFetched {
    /** May delete the file. If it throws, the file is not replaced. */
    void run() throws IOException;
  }

  /** The same for a file that has to change together with others, such as its configuration. */
  public UpdatedFile update(
      Path file,
      @Nullable String since,
      @Nullable String to,
      LongConsumer progress,
      WhenFetched whenFetched)
      throws IOException {
    Version target = to == null ? null : get(to);
    ModelHandle edition = target == null ? model : model(target);
    Version had = since == null ? null : get(since);
    long from = had == null || had.getModelId() != edition.id() ? 0 : had.getId();
    long state = target == null ? 0 : target.getId();
    List<TensorSpec> tensors =
        edition.tensors().stream()
            .map(p -> new TensorSpec(p.name(), p.dtype(), p.shape()))
            .toList();
    try (SafetensorsEdit edit = SafetensorsEdit.open(file, tensors)) {
      CopyUpdater.Copy copy =
          new CopyUpdater.Copy() {
            @Override
            public void read(Parameter tensor, long offset, ByteBuffer target) throws IOException {
              edit.read(tensor.name(), offset, target);
            }

            @Override
            public void write(Parameter tensor, long offset, ByteBuffer data, int[] runs)
                throws IOException {
              edit.write(tensor.name(), offset, data);
            }
          };
      UpdatedFile updated = new CopyUpdater(cluster, edition, copy, from, state, progress).run();
      edit.prepare();
      whenFetched.run();
      edit.commit();
      return updated;
    }
  }

  /**
   * A folder through which an inference engine follows the model: each update of it has what has
   * changed, as files that the engine reads.
   *
   * @param folder is made if it is not there; goes on from where it was if it is
   * @param checkpoint that the engine starts with: the folder that the model was loaded from, or an
   *     export of any version. If it is replaced, the next update has the whole model.
   * @throws io.tensorhold.client.checkpoint.CheckpointException if the checkpoint's tensors are not
   *     the model's, or the folder is for another engine or model
   */
  public EngineFolder engineFolder(Path folder, Path checkpoint, EngineFolder.Engine engine)
      throws IOException {
    return EngineFolder.open(cluster, model, this, folder, checkpoint, engine);
  }

  /**
   * The version of a name, or the one that a tag of this name points to.
   *
   * @throws TensorholdException VERSION_UNKNOWN, which names the latest versions
   */
  public Version get(String name) {
    ListVersionsResponse listed = listed();
    List<Version> all = listed.getVersionsList();
    long tagged = listed.getTagsOrDefault(name, 0);
    return all.stream()
        .filter(version -> version.getId() == tagged || version.getName().equals(name))
        .findFirst()
        .orElseThrow(
            () ->
                new TensorholdException(
                    "VERSION_UNKNOWN",
                    "model \"%s\" has no version \"%s\"; its latest: %s"
                        .formatted(
                            model.name(),
                            name,
                            all.subList(Math.max(0, all.size() - 5), all.size()).stream()
                                .map(Version::getName)
                                .toList())));
  }

  /**
   * The model with the parameters that it has in a version. It is the one that these versions were
   * opened with, unless the model was uploaded to.
   *
   * @throws TensorholdException VERSION_UNKNOWN if that edition is gone, or has another name now
   */
  public ModelHandle model(Version version) {
    if (version.getModelId() == model.id()) {
      return model;
    }
    ModelHandle edition = model.edition(cluster, version.getModelId());
    if (edition.id() != version.getModelId()) {
      throw new TensorholdException(
          "VERSION_UNKNOWN",
          "model \"%s\" no longer has the version \"%s\""
              .formatted(model.name(), version.getName()));
    }
    return edition;
  }

  /** A reader of the model as it was in a version, which never changes. */
  public Reader reader(String name) {
    Version version = get(name);
    return new Reader(cluster, Duration.ZERO, version.getId(), model(version));
  }

  /**
   * Begins the next edition of the model, which nobody sees until it is published.
   *
   * @param spec with the model's name, and any tensors and files. Hashes of files are left out:
   *     they may be those of an earlier edition, and clients of HTTP cache files by them
   * @param base a version, of this model or another, with which it shares the blocks that are
   *     equal; null: none
   * @throws TensorholdException MODEL_EXISTS while another client is loading one
   */
  public NextEdition nextEdition(ModelSpec spec, @Nullable Version base) {
    ModelSpec.Builder unhashed = spec.toBuilder();
    unhashed.getFilesBuilderList().forEach(file -> file.clearSha256().clearGitSha1());
    return nextHashedEdition(unhashed.build(), base);
  }

  /**
   * As {@link #nextEdition}, with the hashes that the specification has of its files. They must be
   * those of the bytes that the edition is published with, or downloads over HTTP fail.
   */
  public NextEdition nextHashedEdition(ModelSpec spec, @Nullable Version base) {
    CreateModelRequest.Builder request =
        base == null
            ? CreateModelRequest.newBuilder().setSpec(spec)
            : fork(base, spec.toBuilder(), true);
    ModelHandle loading = ModelHandle.recreate(cluster, request.setEditionOf(model.id()));
    return new NextEdition(cluster, loading, base == null ? 0 : base.getId());
  }

  /**
   * Forks a version: creates a model that starts with its weights, optimizer state and steps, and
   * stores only what it changes. Its hyper-parameters are those that this model has now. The
   * version can't be deleted as long as the fork reads it.
   */
  public ModelHandle fork(String version, String name) {
    return fork(version, name, null);
  }

  /** The same for another number of workers; a larger quorum is lowered to it. */
  public ModelHandle fork(String version, String name, int workers) {
    return fork(version, name, (Integer) workers);
  }

  private ModelHandle fork(String version, String name, @Nullable Integer workers) {
    Version base = get(version);
    ModelHandle present = model.edition(cluster, base.getModelId());
    if (present.id() != base.getModelId()) {
      throw new TensorholdException(
          "MODEL_UNKNOWN",
          "the model \"%s\" was renamed, and another one has its name: open it again"
              .formatted(model.name()));
    }
    ModelSpec.Builder spec = present.model().getSpec().toBuilder().setName(name).clearMadeSteps();
    List<Long> steps = SealedRanks.ask(cluster, model(base), base, true);
    if (workers != null) {
      spec.setWorkers(workers);
      if (0 < workers && workers < spec.getQuorum().getSize()) {
        spec.getQuorumBuilder().setSize(workers);
      }
      steps = spec.getConsistency() == Consistency.BSP ? steps : stepsOf(workers, steps);
    }
    return ModelHandle.create(cluster, fork(base, spec.addAllMadeSteps(steps), false));
  }

  /** The steps of another number of ranks, of which new ones begin beside the slowest. */
  private static List<Long> stepsOf(int workers, List<Long> steps) {
    if (workers == 0 || steps.isEmpty()) {
      return steps;
    }
    List<Long> next = new ArrayList<>(steps.subList(0, Math.min(workers, steps.size())));
    next.addAll(Collections.nCopies(workers - next.size(), Collections.min(steps)));
    return next;
  }

  /**
   * Creates a model that others do not see until {@link TensorholdClient#publish}, and that starts
   * with a version's weights of the same names; optimizer state and steps begin anew. Blocks that
   * are assigned the values they have take no space.
   *
   * @param resume as in {@link TensorholdClient#createLoading}
   */
  public ModelHandle forkLoading(String version, ModelSpec spec, boolean resume) {
    return ModelHandle.create(cluster, reloaded(version, spec).setLoading(true).setResume(resume));
  }

  /** The same, in place of any model of that name whose loading was interrupted. */
  public ModelHandle reforkLoading(String version, ModelSpec spec) {
    return ModelHandle.recreate(cluster, reloaded(version, spec));
  }

  private CreateModelRequest.Builder reloaded(String version, ModelSpec spec) {
    return fork(get(version), spec.toBuilder().clearMadeSteps(), true);
  }

  private CreateModelRequest.Builder fork(
      Version version, ModelSpec.Builder spec, boolean weightsOnly) {
    Base.Builder base =
        Base.newBuilder()
            .setModelId(version.getModelId())
            .setVersion(version.getId())
            .setWeightsOnly(weightsOnly);
    return CreateModelRequest.newBuilder().setSpec(spec).setBase(base);
  }

  /**
   * Deletes all versions but the last {@code keepLast}, every {@code keepEvery}-th from the first
   * on (see Version.number), and those that forks read.
   *
   * @param keepEvery 0: none of the older ones is kept
   * @return the names of those deleted
   */
  public List<String> prune(int keepLast, int keepEvery) {
    if (keepLast < 1 || keepEvery < 0) {
      throw new IllegalArgumentException(
          "keepLast=%d allowed=1 or more, keepEvery=%d allowed=0 or more"
              .formatted(keepLast, keepEvery));
    }
    List<Version> all =
        list().stream().filter(version -> !BackupVersion.is(version.getName())).toList();
    List<String> deleted = new ArrayList<>();
    for (Version old : all.subList(0, Math.max(0, all.size() - keepLast))) {
      if (keepEvery > 0 && (old.getNumber() - 1) % keepEvery == 0) {
        continue;
      }
      try {
        delete(old.getName());
        deleted.add(old.getName());
      } catch (TensorholdException e) {
        if (!e.reason().equals("VERSION_IN_USE") && !e.reason().equals("VERSION_UNKNOWN")) {
          throw e;
        }
      }
    }
    return deleted;
  }

  /**
   * Deletes a version; storage that only it refers to is freed in the background.
   *
   * @throws TensorholdException VERSION_IN_USE if a fork reads it
   */
  public void delete(String name) {
    delete(name, false);
  }

  /**
   * The same.
   *
   * @param flatten also if forks read it: they take over its blocks in the background
   */
  public void delete(String name, boolean flatten) {
    DeleteVersionRequest.Builder request =
        DeleteVersionRequest.newBuilder().setName(name).setFlatten(flatten);
    ofAnyEdition(
        id -> {
          var _ = cluster.versions(stub -> stub.deleteVersion(request.setModelId(id).build()));
          return id;
        });
  }

  /**
   * The last complete step of each rank in a version, from rank 0 on; one number for all ranks if
   * the model is BSP. Empty if there was no step.
   */
  public List<Long> madeSteps(Version version) {
    return SealedRanks.ask(cluster, model(version), version, false);
  }
}
