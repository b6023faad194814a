package io.tensorhold.client;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.internal.engine.ChangedUnits;
import io.tensorhold.client.internal.engine.EngineFiles;
import io.tensorhold.client.internal.engine.EngineLedger;
import io.tensorhold.client.internal.engine.EngineWeights;
import io.tensorhold.client.internal.engine.SparseDiskFiles;
import io.tensorhold.client.internal.engine.WeightVersionFiles;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A folder through which an inference engine follows a model: numbered updates, each with what has
 * changed since the one before, as files that the engine reads. {@link ModelVersions#engineFolder}
 * opens it.
 *
 * <pre>{@code
 * try (EngineFolder folder = versions.engineFolder(patches, checkpoint, Engine.VLLM)) {
 *   EngineFolder.Update update = folder.update(versions.get("step-10"));
 *   // now tell the engine to go to update.number()
 * }
 * }</pre>
 *
 * <p>The folder also has a copy of the weights as the last update leaves them. An engine that was
 * away, or starts again with its checkpoint, finds all that it has missed. Not thread-safe.
 */
public final class EngineFolder implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(EngineFolder.class);
  private static final long COPIED_BYTES = 64 << 20;

  /** A thread of its own: tasks of the program may hold the common pool for as long as it runs. */
  private static final Executor TIDYING =
      task -> Thread.ofPlatform().daemon().name("tensorhold-engine-folder").start(task);

  /** The engines whose files are known. */
  public enum Engine {
    /** Its weight transfer backend {@code sparse_disk}. */
    VLLM,
    /** Its endpoint {@code /pull_weights}. */
    SGLANG
  }

  /**
   * An update that was written.
   *
   * @param number that the engine knows it by: 1, 2 and so on. Tell engines the latest: with an
   *     older one, they may have the weights of another version
   * @param received bytes that were received for it
   * @param whole why it has the whole model; "" if it has the changes alone
   */
  public record Update(int number, Version version, long received, String whole) {}

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final ModelVersions versions;
  private final Path folder;
  private final Path checkpoint;
  private final EngineFiles files;
  private EngineWeights weights;

  /** The tensors of the checkpoint that a parameter is: more than one if the model ties them. */
  private Map<Long, List<String>> names;

  private EngineLedger ledger;
  private EngineLedger.@Nullable Entry last;

  /** Whether the weights are as the last update leaves them. */
  private boolean exact;

  private CompletableFuture<Void> tidied = CompletableFuture.completedFuture(null);

  private EngineFolder(
      ClusterConnection cluster,
      ModelHandle model,
      ModelVersions versions,
      Path folder,
      Path checkpoint,
      Engine engine,
      EngineWeights weights)
      throws IOException {
    this.cluster = cluster;
    this.model = model;
    this.versions = versions;
    this.folder = folder;
    this.checkpoint = checkpoint;
    this.weights = weights;
    this.names = names(model, checkpoint, weights.tensors());
    this.files =
        switch (engine) {
          case VLLM -> new SparseDiskFiles(folder, checkpoint, weights);
          case SGLANG -> new WeightVersionFiles(folder, checkpoint);
        };
    this.ledger = ledger(model, folder, checkpoint, engine);
    for (EngineLedger.Entry update : ledger.updates()) {
      last = files.exists(update.number()) ? update : last;
    }
    long highest = files.highest();
    if (highest > number()) {
      throw new CheckpointException(
          folder,
          ("has an update %d that versions.json does not list, and engines would take new ones for"
                  + " old ones: name another folder, and start the engine again")
              .formatted(highest));
    }
    if (last == null && ledger.updates().size() > 1) { // a first one may have been cut short
      throw new CheckpointException(
          folder,
          "its updates were deleted, and engines would take new ones for old ones: name another"
              + " folder, and start the engine again");
    }
    if (last == null) { // engines may run with the first checkpoint that the folder was opened with
      ledger =
          new EngineLedger(
              engine.name(), model.id(), model.name(), ledger.checkpoint(), List.of(), "");
      ledger.write(folder);
    }
    exact =
        weights.found()
            && ledger.describesWeights()
            && (last == null || last.equals(ledger.updates().getLast()))
            && untied().isEmpty(); // the last update may be of a model that did not tie them
  }

  static EngineFolder open(
      ClusterConnection cluster,
      ModelHandle model,
      ModelVersions versions,
      Path folder,
      Path checkpoint,
      Engine engine)
      throws IOException {
    if (Files.exists(folder) && !Files.isDirectory(folder)) {
      throw new CheckpointException(folder, "is a file: name a folder for the updates");
    }
    if (engine == Engine.VLLM
        && Files.exists(folder)
        && Files.exists(checkpoint)
        && Files.isSameFile(folder, EngineFiles.folderOf(checkpoint))) {
      throw new CheckpointException(
          folder,
          "is the checkpoint's folder, of which updates would seem a part: name another folder");
    }
    EngineWeights weights;
    try (Checkpoint source = Checkpoint.open(checkpoint)) {
      // Refused before the weights are opened, which discards those of other tensors.
      var _ = names(model, checkpoint, EngineWeights.tensorsOf(source));
      var _ = ledger(model, folder, checkpoint, engine);
      Files.createDirectories(folder);
      weights = EngineWeights.open(folder.resolve(".weights.safetensors"), source);
    }
    try {
      return new EngineFolder(cluster, model, versions, folder, checkpoint, engine, weights);
    } catch (Throwable e) {
      weights.close();
      throw e;
    }
  }

  /** The ledger that a model goes on with; refuses a folder of another model or engine. */
  private static EngineLedger ledger(ModelHandle model, Path folder, Path checkpoint, Engine engine)
      throws IOException {
    String start = EngineWeights.state(checkpoint);
    EngineLedger initial =
        new EngineLedger(engine.name(), model.id(), model.name(), start, List.of(), "");
    EngineLedger ledger = EngineLedger.read(folder, initial);
    if (!ledger.updates().isEmpty() && !ledger.continuedBy(initial)) {
      throw new CheckpointException(
          folder,
          "has updates for %s of the model %s; value=%s, %s: name another folder"
              .formatted(ledger.engine(), ledger.name(), engine, model.name()));
    }
    return ledger.of(model.id(), model.name());
  }

  private static Map<Long, List<String>> names(
      ModelHandle model, Path checkpoint, List<TensorSpec> tensors) throws CheckpointException {
    Map<String, Parameter> known = new HashMap<>(model.aliases());
    model.tensors().forEach(parameter -> known.put(parameter.name(), parameter));
    Map<Long, List<String>> names = new HashMap<>();
    for (TensorSpec tensor : tensors) {
      Parameter parameter = known.get(tensor.name());
      if (parameter == null
          || parameter.isView()
          || parameter.dtype() != tensor.dtype()
          || !parameter.shape().equals(tensor.shape())) {
        throw new CheckpointException(
            checkpoint,
            "tensor %s is %s%s there, and %s in %s: the engine must start with its checkpoint"
                .formatted(
                    quote(tensor.name()),
                    tensor.dtype(),
                    tensor.shape(),
                    parameter == null ? "missing" : parameter.dtype() + "" + parameter.shape(),
                    model.name()));
      }
      names.computeIfAbsent(parameter.id(), id -> new ArrayList<>()).add(tensor.name());
    }
    for (Parameter parameter : model.tensors()) {
      if (!names.containsKey(parameter.id())) {
        throw new CheckpointException(
            checkpoint,
            "has no tensor %s, as %s has: the engine must start with its checkpoint"
                .formatted(quote(parameter.name()), model.name()));
      }
    }
    return names;
  }

  /** The number of the last update; 0 if there is none, so that the checkpoint is what holds. */
  public int number() {
    return last == null ? 0 : last.number();
  }

  /**
   * The version that the last update leads to; null if there is none, it was deleted, or the
   * checkpoint or the folder was replaced since: then an engine needs another update.
   */
  public @Nullable Version version() {
    return last == null || outdated() ? null : leadsTo(last);
  }

  /** The name of that version, also if it was deleted: the update still leads to its weights. */
  public @Nullable String versionName() {
    return last == null || outdated() ? null : last.version();
  }

  /**
   * Whether the checkpoint or the folder was replaced since the last update, or before the first
   * one since the folder was made: then an engine needs another update.
   */
  public boolean outdated() {
    try {
      return !weights.inPlace() || !EngineWeights.state(checkpoint).equals(ledger.checkpoint());
    } catch (IOException gone) { // as it is for a moment while another one takes its place
      return true;
    }
  }

  /**
   * Writes an update that leads from the last one to a version, later or earlier. When the call
   * ends it is there whole; after a failure there is none, and the next call makes up for it. It
   * has the whole model if nobody knows any more what the engine has.
   *
   * @throws CheckpointException if the checkpoint was replaced by one that is not whole yet, or
   *     whose tensors are not the model's
   */
  public Update update(Version to) throws IOException {
    model.requireEditionOf(to);
    tidied.join();
    weights.requireLocked();
    if (!exact
        && ledger.describesWeights()) { // or the next process would rely on what is begun here
      ledger.withoutWeights().write(folder);
      ledger = ledger.withoutWeights();
    }
    String start = EngineWeights.state(checkpoint);
    boolean replaced = !start.equals(ledger.checkpoint());
    if (replaced || !exact) {
      takeTensorsOfCheckpoint();
    }
    String unknown = replaced ? "the checkpoint was replaced" : exact ? "" : restore();
    boolean known = unknown.isEmpty();
    if (!known) {
      alikeAgain(names);
    }
    exact = false;
    ledger =
        ledger.with(
            new EngineLedger.Entry(number() + 1, to.getName(), to.getId(), to.getSealedUnixMs()));
    ledger.write(folder);
    weights.keep();
    try (ChangedUnits changes = ChangedUnits.create(folder.resolve(".changes"), files.byBytes())) {
      Version then = last == null ? null : leadsTo(last);
      // Servers know no changes since another upload, and would send every block.
      long since = then != null && then.getModelId() == model.id() ? then.getId() : 0;
      CopyUpdater update =
          new CopyUpdater(cluster, model, new Copy(names, changes), since, to.getId(), bytes -> {});
      final UpdatedFile cost = (known ? update.ofExactCopy() : update).run();
      if (!known) {
        for (TensorSpec tensor : weights.tensors()) {
          changes.addAll(
              tensor.name(),
              weights.bytes(tensor.name()).byteSize()
                  / (files.byBytes() ? 1 : weights.width(tensor.name())));
        }
      }
      String longer = files.write(number() + 1, changes, weights, !known);
      last = ledger.updates().getLast();
      exact = true;
      if (known) {
        tidied = CompletableFuture.runAsync(() -> tidy(false), TIDYING);
      } else { // before the ledger names a new checkpoint, so that a killed process repeats it
        tidy(true);
      }
      ledger = ledger.written(start);
      try {
        ledger.write(folder);
      } catch (IOException e) { // the update is there, and listed: failing would hide its version
        log.warn("{}: the next process checks all weights, since {}", folder, e.toString());
      }
      return new Update(last.number(), to, cost.received(), known ? longer : unknown);
    }
  }

  /** Another checkpoint may have more or fewer names of a tied tensor, or be of another model. */
  private void takeTensorsOfCheckpoint() throws IOException {
    try (Checkpoint source = Checkpoint.open(checkpoint)) {
      List<TensorSpec> tensors = EngineWeights.tensorsOf(source);
      Map<Long, List<String>> found = names(model, checkpoint, tensors);
      if (!Set.copyOf(tensors).equals(Set.copyOf(weights.tensors()))) {
        exact = false;
        weights = weights.replacedFor(source);
        names = found;
      }
    }
  }

  /**
   * Gives all names of a tied tensor the same values, of which an update that was cut short may
   * have written some: changes are looked for under the first one.
   *
   * @param namesById of the upload that the weights are compared with next: another may tie others
   */
  private void alikeAgain(Map<Long, List<String>> namesById) throws IOException {
    for (List<String> tied : namesById.values()) {
      MemorySegment values = weights.bytes(tied.getFirst());
      for (String name : tied.subList(1, tied.size())) {
        long differs = values.mismatch(weights.bytes(name));
        for (long at = differs < 0 ? values.byteSize() : differs; at < values.byteSize(); ) {
          long size = Math.min(COPIED_BYTES, values.byteSize() - at);
          weights.write(name, at, values.asSlice(at, size));
          at += size;
        }
      }
    }
  }

  /**
   * Gives the weights the values that the last update leads to.
   *
   * @return why changes against those won't do; "" if they will
   */
  private String restore() throws IOException {
    if (last == null) {
      try (Checkpoint source = Checkpoint.open(checkpoint)) {
        weights.reset(source);
        return untied().orElse(files.unchangeable(source));
      }
    }
    Version then = leadsTo(last);
    if (then == null) {
      return "what engines have is unknown: %s is gone".formatted(last.version());
    }
    ModelHandle edition = versions.model(then); // each upload has parameters of its own
    Map<Long, List<String>> former = names(edition, checkpoint, weights.tensors());
    alikeAgain(former);
    new CopyUpdater(cluster, edition, new Copy(former, null), 0, then.getId(), bytes -> {}).run();
    return untied().orElse("");
  }

  /** Names a tensor that the model ties to another, whose values it does not have here. */
  private Optional<String> untied() {
    for (List<String> tied : names.values()) {
      for (String name : tied.subList(1, tied.size())) {
        if (weights.bytes(tied.getFirst()).mismatch(weights.bytes(name)) >= 0) {
          return Optional.of(
              "the model ties %s and %s, which engines have apart"
                  .formatted(quote(tied.getFirst()), quote(name)));
        }
      }
    }
    return Optional.empty();
  }

  private @Nullable Version leadsTo(EngineLedger.Entry update) {
    return versions.list().stream().filter(update::leadsTo).findFirst().orElse(null);
  }

  /** Beside the engine's work: it may read any of the files meanwhile. */
  private void tidy(boolean whole) {
    try {
      files.tidy(number(), weights, whole);
    } catch (IOException | RuntimeException | OutOfMemoryError e) {
      log.warn("{}: updates that nobody needs take space, since {}", folder, e.toString());
    }
  }

  /** The weights, and where changes to them are noted. */
  private final class Copy implements CopyUpdater.Copy {
    private final Map<Long, List<String>> namesById;
    private final @Nullable ChangedUnits changes;

    Copy(Map<Long, List<String>> namesById, @Nullable ChangedUnits changes) {
      this.namesById = namesById;
      this.changes = changes;
    }

    @Override
    public void read(Parameter tensor, long offset, ByteBuffer target) {
      String name = namesById.get(tensor.id()).getFirst();
      target.put(weights.bytes(name).asSlice(offset, target.remaining()).asByteBuffer());
    }

    @Override
    public void write(Parameter tensor, long offset, ByteBuffer data, int[] runs)
        throws IOException {
      MemorySegment now = MemorySegment.ofBuffer(data);
      for (String name : namesById.get(tensor.id())) {
        if (changes != null) {
          MemorySegment before = weights.bytes(name).asSlice(offset, now.byteSize());
          changes.add(name, weights.width(name), offset, before, now, runs);
        }
        weights.write(name, offset, now);
      }
    }
  }

  @Override
  public void close() throws IOException {
    tidied.join();
    weights.close();
  }
}
