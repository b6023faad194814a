package io.tensorhold.client.archive;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestLayer;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestPack;
import io.tensorhold.proto.v1.ManifestTensor;
import java.io.Closeable;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.lang.foreign.MemorySegment;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.ServiceLoader;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongConsumer;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A folder or a bucket that holds checkpoints of models: weights, optimizer state and steps, byte
 * for byte as the cluster stores them.
 *
 * <p>Blocks lie in packs, which are written once and never changed; a checkpoint is a manifest that
 * says which blocks are its own. It is written last, in one step: until then there is no such
 * checkpoint, and what was written for it is in nobody's way. A block that an earlier checkpoint of
 * the archive has is not written again.
 *
 * <pre>{@code
 * try (Archive archive = Archive.open("/backups/models")) {
 *   archive.save(client, "monday", List.of("bert"), 4, bytes -> {});
 *   archive.restore(client, "monday", "bert", "bert-of-monday", 4, bytes -> {});
 * }
 * }</pre>
 */
public final class Archive implements Closeable {
  private static final String FOLDER = "checkpoints/";
  private static final long LONGEST_PAUSE_MILLIS = 120_000;
  private static final Pattern NAME = Pattern.compile("[A-Za-z0-9][A-Za-z0-9._-]{0,127}");
  private static final int LISTING_LANES = 8;
  private static final Logger logger = LoggerFactory.getLogger(Archive.class);

  private final ObjectStore store;

  /** An archive in a store that is closed with it. */
  public Archive(ObjectStore store) {
    this.store = store;
  }

  /**
   * Opens an archive; one that does not exist is made by its first checkpoint.
   *
   * @param where a folder, or an address such as {@code s3://BUCKET/FOLDER}
   */
  public static Archive open(String where) throws IOException {
    return new Archive(store(where));
  }

  /**
   * Opens an archive that is encrypted, or will be with its first checkpoint.
   *
   * @param keyFile has 64 hexadecimal digits. Without it nobody can read the archive
   */
  public static Archive open(String where, Path keyFile) throws IOException {
    byte[] key = EncryptedStore.key(keyFile); // first: a store that is open has to be closed
    return new Archive(new EncryptedStore(store(where), key));
  }

  private static ObjectStore store(String where) throws IOException {
    if (!where.contains("://")) {
      return new FolderStore(Path.of(where));
    }
    URI address;
    try {
      address = new URI(where);
    } catch (URISyntaxException e) { // it repeats the address, which may have a password
      throw new IOException(
          "the archive's address is no URI: %s at index %d".formatted(e.getReason(), e.getIndex()));
    }
    for (ObjectStoreProvider provider : ServiceLoader.load(ObjectStoreProvider.class)) {
      if (provider.scheme().equalsIgnoreCase(address.getScheme())) {
        return provider.open(address);
      }
    }
    throw new IOException(
        "no library for archives at %s:// is on the class path".formatted(address.getScheme()));
  }

  /** What a checkpoint took. */
  public record Saved(String name, long blocks, long bytes, long newBytes) {}

  /** A model of a checkpoint: how much is stored of it, and the steps that its ranks had made. */
  public record Held(String model, long blocks, long bytes, List<Long> madeSteps) {}

  /**
   * The names of its checkpoints, oldest first by the times in their manifests: a copy of an
   * archive may not have those of its files.
   */
  public List<String> checkpoints() throws IOException {
    return ordered(true);
  }

  /**
   * The names, oldest first.
   *
   * @param all whether a manifest that the store does not give is a failure, or left out
   */
  private List<String> ordered(boolean all) throws IOException {
    Map<String, Instant> times = new ConcurrentHashMap<>();
    Lanes.run(
        LISTING_LANES,
        manifests(),
        () ->
            entry -> {
              try {
                times.put(name(entry), time(entry));
              } catch (FileNotFoundException pruned) {
                // since the listing
              } catch (IOException e) {
                if (all) {
                  throw e;
                }
                logger.warn("checkpoint {} is not built on: {}", name(entry), e.getMessage());
              }
            });
    return times.keySet().stream()
        .sorted(Comparator.<String, Instant>comparing(times::get).thenComparing(name -> name))
        .toList();
  }

  private List<ObjectStore.Entry> manifests() throws IOException {
    return store.list(FOLDER).stream().filter(one -> NAME.matcher(name(one)).matches()).toList();
  }

  /** The names of its checkpoints in any order, for which no manifest is read. */
  private List<String> unordered() throws IOException {
    return manifests().stream().map(Archive::name).toList();
  }

  private static String name(ObjectStore.Entry manifest) {
    return manifest.name().substring(FOLDER.length());
  }

  /**
   * Refuses those of some {@link #checkpoints} that do not begin as a checkpoint does: they are
   * damaged, or files of somebody else.
   */
  public void requireCheckpoints(List<String> names) throws IOException {
    for (ObjectStore.Entry entry : manifests()) {
      if (names.contains(name(entry)) && recordedTime(entry).isEmpty()) {
        var _ = latestReadable(); // if none is, it says why, such as a wrong key
        throw new ArchiveException(
            store + "/" + entry.name(),
            "is damaged, or no checkpoint: move it away, or prune it by its name");
      }
    }
  }

  /** When a checkpoint was taken; the time of its file if its manifest does not say. */
  private Instant time(ObjectStore.Entry manifest) throws IOException {
    return recordedTime(manifest).orElse(manifest.written());
  }

  private Optional<Instant> recordedTime(ObjectStore.Entry manifest) throws IOException {
    ByteBuffer start =
        ByteBuffer.allocate((int) Math.min(manifest.bytes(), ManifestFile.START_BYTES));
    try {
      store.read(manifest.name(), 0, start);
    } catch (ArchiveException | EOFException unreadable) { // reported when the manifest is needed
      return Optional.empty();
    }
    return ManifestFile.time(start.flip());
  }

  /**
   * The latest manifest that can be read; empty if there are none.
   *
   * @throws ArchiveException if none can, as with a wrong key
   */
  private Optional<Manifest> latestReadable() throws IOException {
    List<ArchiveException> refused = new ArrayList<>();
    for (String name : ordered(false).reversed()) {
      try {
        Manifest manifest = manifest(name);
        refused.forEach(e -> logger.warn("{}; building on checkpoint {}", e.getMessage(), name));
        return Optional.of(manifest);
      } catch (ArchiveException e) {
        refused.add(e);
      }
    }
    if (!refused.isEmpty()) {
      throw refused.getFirst();
    }
    return Optional.empty();
  }

  /**
   * Takes a checkpoint of models, each as it was at one moment: at a version of it if one is named,
   * else now.
   *
   * @param name of the checkpoint: letters, digits, {@code . _ -}
   * @param models names, or MODEL@VERSION
   * @param lanes blocks are read and written side by side in so many, of up to 64 MiB each
   * @param progress takes bytes of weights
   */
  public Saved save(
      TensorholdClient client, String name, List<String> models, int lanes, LongConsumer progress)
      throws IOException {
    ArchiveWriter writer = new ArchiveWriter(client, store, lanes, progress);
    return save(name, writer, () -> writer.write(models));
  }

  /**
   * The same of models as {@link TensorholdClient#list} has returned them. Those that are deleted
   * meanwhile are left out, with a warning. One whose name another has taken is saved under its new
   * one. {@link #contents} tells which it has.
   */
  public Saved saveListed(
      TensorholdClient client,
      String name,
      List<ListModelsResponse.Entry> models,
      int lanes,
      LongConsumer progress)
      throws IOException {
    ArchiveWriter writer = new ArchiveWriter(client, store, lanes, progress);
    return save(
        name,
        writer,
        () -> ManifestFile.requireReadable(store.toString(), writer.writeExisting(models)));
  }

  private interface Writing {
    Manifest run() throws IOException;
  }

  private Saved save(String name, ArchiveWriter writer, Writing writing) throws IOException {
    checkName(name);
    if (unordered().contains(name)) {
      throw taken(name);
    }
    try (ArchiveLock lock = ArchiveLock.write(store)) {
      Optional<Manifest> latest = latestReadable();
      if (latest.isPresent()) {
        writer.know(latest.get());
      }
      Manifest manifest = writing.run();
      ByteBuffer encoded = ManifestFile.write(store + "/" + FOLDER + name, manifest);
      // Some stores ignore the condition of a write, and another job may have ended meanwhile.
      if (unordered().contains(name) || !store.create(FOLDER + name, encoded)) {
        throw taken(name);
      }
      try {
        awaitListed(name);
        lock.requireHeld();
      } catch (IOException e) {
        store.delete(FOLDER + name);
        throw e;
      }
      return writer.saved(name);
    }
  }

  /** Some stores list an object late. To a prune, its packs would be nobody's until then. */
  private void awaitListed(String name) throws IOException {
    for (long pause = 50; !unordered().contains(name); pause *= 2) {
      if (pause > LONGEST_PAUSE_MILLIS) {
        throw new IOException(
            "%s does not list the checkpoint %s minutes after it was written: an archive needs consistent listings"
                .formatted(store, name));
      }
      try {
        Thread.sleep(pause);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new InterruptedIOException("interrupted");
      }
    }
  }

  /**
   * What was deleted, or would be.
   *
   * @param freedBytes of packs of which no other checkpoint has a block
   * @param keptBytes of the other packs
   */
  public record Pruned(List<String> checkpoints, long freedBytes, long keptBytes) {}

  /**
   * Deletes checkpoints, and the packs that no remaining one has a block in; so also those that
   * interrupted checkpoints left behind. One that is interrupted itself is completed by the next.
   *
   * @param names of checkpoints; none: only packs are deleted
   * @param dryRun deletes nothing
   * @param lanes packs are deleted side by side in so many
   * @throws ArchiveException if a checkpoint is unknown, or is being written now, or there is
   *     nothing of any; or if one is to be deleted, and another that stays has lost a pack
   */
  public Pruned prune(List<String> names, boolean dryRun, int lanes) throws IOException {
    if (store.list(FOLDER).isEmpty() && Pack.list(store).isEmpty()) {
      throw new ArchiveException(
          store.toString(), "has nothing of a checkpoint: is this the archive?");
    }
    try (ArchiveLock lock = ArchiveLock.delete(store)) {
      requireOnlyCheckpoints();
      List<String> kept = new ArrayList<>(unordered());
      if (!Set.copyOf(kept).equals(Set.copyOf(unordered()))) { // nobody writes meanwhile
        throw new ArchiveException(
            store.toString(),
            "lists other checkpoints each time, so nothing is deleted: try again");
      }
      for (String name : names) {
        checkName(name);
        if (!kept.remove(name)) {
          throw new ArchiveException(store.toString(), "has no checkpoint " + name);
        }
      }
      Set<String> reached = new HashSet<>();
      Map<String, Long> sizes = new LinkedHashMap<>();
      Pack.list(store).forEach(pack -> sizes.put(pack.name(), pack.bytes()));
      List<String> damaged = new ArrayList<>();
      for (String name : kept) { // one that can't be read ends this before anything is deleted
        List<ManifestPack> packs = manifest(name).getPacksList();
        packs.forEach(pack -> reached.add(Pack.name(pack.getId())));
        if (packs.stream()
            .anyMatch(pack -> sizes.getOrDefault(Pack.name(pack.getId()), 0L) < pack.getBytes())) {
          damaged.add(name);
        }
      }
      if (!names.isEmpty() && !damaged.isEmpty()) {
        throw new ArchiveException(
            store.toString(),
            "lacks packs of checkpoints that would stay, so nothing is deleted: %s; verify them, and prune them by name first"
                .formatted(String.join(" ", damaged)));
      }
      List<String> unreached = new ArrayList<>();
      long freedBytes = 0;
      long keptBytes = 0;
      for (Map.Entry<String, Long> pack : sizes.entrySet()) {
        if (reached.contains(pack.getKey())) {
          keptBytes += pack.getValue();
        } else {
          freedBytes += pack.getValue();
          unreached.add(pack.getKey());
        }
      }
      if (!dryRun) {
        for (String name : names) {
          lock.deleteWhileHeld(FOLDER + name);
        }
        Lanes.run(lanes, unreached, () -> lock::deleteWhileHeld);
      }
      return new Pruned(List.copyOf(names), freedBytes, keptBytes);
    }
  }

  /** A manifest that was renamed is not listed as a checkpoint, but still needs its packs. */
  private void requireOnlyCheckpoints() throws IOException {
    for (ObjectStore.Entry entry : store.list(FOLDER)) {
      String name = name(entry);
      if (!NAME.matcher(name).matches() && !name.startsWith(".")) {
        throw new ArchiveException(
            store.toString(),
            "has %s, which may be a checkpoint: name it with letters, digits, '.', '_' and '-', or delete it"
                .formatted(CheckpointException.quote(entry.name())));
      }
    }
  }

  private IOException taken(String name) {
    return new ArchiveException(
        store.toString(), "has a checkpoint %s: name another".formatted(name));
  }

  private static void checkName(String name) {
    if (!NAME.matcher(name).matches()) {
      throw new IllegalArgumentException(
          "the name of a checkpoint is 1 to 128 letters, digits, '.', '_' and '-', a letter or"
              + " digit first: value="
              + CheckpointException.quote(name));
    }
  }

  /**
   * Makes a model of a checkpoint's, on any number of shards and servers. It is seen when all of it
   * is there.
   *
   * @param as its name; there must be no model of it
   * @param progress takes bytes of stored blocks
   */
  public ModelHandle restore(
      TensorholdClient client,
      String checkpoint,
      String model,
      String as,
      int lanes,
      LongConsumer progress)
      throws IOException {
    Manifest manifest = manifest(checkpoint);
    ManifestModel found = find(manifest, checkpoint, model);
    return new ArchiveRestore(client, store, lanes, progress).run(manifest, found, as);
  }

  /**
   * A model of a checkpoint, to be read without a cluster while this archive is open. Blocks and
   * rows are compared with their SHA-256 as they are read.
   *
   * @param version null for the state that was saved; or the version that was saved with it, by its
   *     name or as {@code main}
   * @param lanes blocks are read side by side in so many, of 8 MiB each
   * @throws ArchiveException if there is no such model or version, or the state has a part of a
   *     load
   */
  public ModelSource source(String checkpoint, String model, @Nullable String version, int lanes)
      throws IOException {
    if (lanes < 1) {
      throw new IllegalArgumentException("lanes: value=%d allowed=1 or more".formatted(lanes));
    }
    Manifest manifest = manifest(checkpoint);
    String where = store + "/" + FOLDER + checkpoint;
    ManifestModel found = find(manifest, checkpoint, model);
    return new ArchivedModel(store, where, manifest, MainVersion.at(where, found, version), lanes);
  }

  /** The name of a model's version main, if that differs from the state that was saved. */
  public Optional<String> differingMain(String checkpoint, String model) throws IOException {
    ManifestModel found = find(manifest(checkpoint), checkpoint, model);
    return found.getMain().getTensorsCount() == 0
        ? Optional.empty()
        : Optional.of(found.getMain().getVersion());
  }

  private ManifestModel find(Manifest manifest, String checkpoint, String model)
      throws ArchiveException {
    return manifest.getModelsList().stream()
        .filter(one -> one.getSpec().getName().equals(model))
        .findFirst()
        .orElseThrow(
            () ->
                new ArchiveException(
                    store + "/" + FOLDER + checkpoint,
                    "has no model %s; it has %s"
                        .formatted(CheckpointException.quote(model), names(manifest))));
  }

  /**
   * Reads every block of a checkpoint, and compares its SHA-256.
   *
   * @param progress takes bytes of stored blocks
   * @throws ArchiveException naming the first block that is lost or damaged
   */
  public void verify(String checkpoint, int lanes, LongConsumer progress) throws IOException {
    Manifest manifest = manifest(checkpoint);
    List<ManifestModel> both =
        manifest.getModelsList().stream().map(MainVersion::withBoth).toList();
    Lanes.run(
        lanes,
        PackReader.runs(manifest, PackReader.blocks(both)),
        () ->
            new PackReader.Lane(store) {
              @Override
              void accept(PackReader.Wanted block, MemorySegment bytes) {
                progress.accept(bytes.byteSize());
              }
            });
    List<Pack> packs = manifest.getPacksList().stream().map(Pack::new).toList();
    for (ManifestModel model : manifest.getModelsList()) {
      for (RowLayer layer : RowLayer.of(model, packs)) {
        Lanes.run(
            lanes,
            layer.chunks(),
            () -> chunk -> progress.accept(chunk.read(store, model.getSpec()).remaining()));
      }
    }
  }

  /** The models of a checkpoint, in the order in which they were named. */
  public List<Held> contents(String checkpoint) throws IOException {
    return manifest(checkpoint).getModelsList().stream().map(Archive::held).toList();
  }

  private static Held held(ManifestModel model) {
    long blocks = 0;
    long bytes = 0;
    for (ManifestTensor tensor : MainVersion.tensors(model)) {
      blocks += tensor.getBlocksCount();
      bytes += tensor.getLengthsList().stream().mapToLong(Integer::longValue).sum();
    }
    for (ManifestLayer layer : model.getLayersList()) {
      blocks += layer.getLengthsCount();
      bytes += layer.getLengthsList().stream().mapToLong(Integer::longValue).sum();
    }
    return new Held(model.getSpec().getName(), blocks, bytes, model.getSpec().getMadeStepsList());
  }

  private static List<String> names(Manifest manifest) {
    return manifest.getModelsList().stream().map(model -> model.getSpec().getName()).toList();
  }

  private Manifest manifest(String checkpoint) throws IOException {
    checkName(checkpoint);
    String name = FOLDER + checkpoint;
    ObjectStore.Entry entry =
        store.list(name).stream()
            .filter(one -> one.name().equals(name))
            .findFirst()
            .orElseThrow(
                () -> new ArchiveException(store.toString(), "has no checkpoint " + checkpoint));
    if (entry.bytes() > ManifestFile.MOST_BYTES) {
      throw new ArchiveException(
          store + "/" + name,
          "has %d bytes, limit=%d".formatted(entry.bytes(), ManifestFile.MOST_BYTES));
    }
    ByteBuffer bytes = ByteBuffer.allocate((int) entry.bytes());
    store.read(name, 0, bytes);
    return ManifestFile.read(store + "/" + name, bytes.flip());
  }

  @Override
  public void close() throws IOException {
    store.close();
  }

  @Override
  public String toString() {
    return store.toString();
  }
}
