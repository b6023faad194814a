package io.tensorhold.client.archive;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.InitializerSpec;
import io.tensorhold.proto.v1.ListModelsResponse.Entry;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestPack;
import io.tensorhold.proto.v1.ManifestTensor;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongConsumer;
import java.util.function.Predicate;
import java.util.function.ToIntFunction;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Writes the blocks of models to packs, those that no pack has yet, and says where all of them are.
 *
 * <p>A model is sealed first, so that training goes on meanwhile. Each lane pulls some blocks from
 * all their shards at once and then writes what is new of them: while one waits for the shards,
 * another waits for the store.
 */
final class ArchiveWriter {
  /** Elements whose blocks are pulled at once: 4 MiB of f32, 16 with the state of amsgrad. */
  private static final long BATCH_ELEMENTS = 1 << 20;

  private static final int BATCH_BLOCKS = 1024;
  private static final long BATCH_HEAP_BYTES = 128;

  /** At a model that is replaced, or loses its version, while it is written. */
  private static final int ATTEMPTS = 3;

  private static final Logger logger = LoggerFactory.getLogger(ArchiveWriter.class);

  private final TensorholdClient client;
  private final ObjectStore store;
  private final int lanes;
  private final LongConsumer progress;
  private final Map<Sha256, Pack.Place> known = new ConcurrentHashMap<>();

  /** By id of a model of this cluster: the rows of its tables in an earlier checkpoint. */
  private final Map<Long, List<RowLayer>> knownRows = new HashMap<>();

  private final AtomicLong newBytes = new AtomicLong();
  private final AtomicLong blocks = new AtomicLong();
  private final AtomicLong bytes = new AtomicLong();

  /** Time of the earlier checkpoint, which this one follows whatever the clocks of hosts say. */
  private long earlierUnixMs;

  ArchiveWriter(TensorholdClient client, ObjectStore store, int lanes, LongConsumer progress) {
    this.client = client;
    this.store = store;
    this.lanes = lanes;
    this.progress = progress;
  }

  private record Block(Sha256 sha, Pack.Place place) {}

  /** Where the blocks of a model are, by parameter id and block. */
  private record Written(
      ModelHandle model,
      String name,
      List<Long> steps,
      Map<Long, Map<Integer, Block>> blocks,
      List<RowLayer> rows,
      @Nullable Main main,
      boolean unfinishedLoad) {}

  /** The version that readers of the tag main get, with the tensors that it has otherwise. */
  private record Main(String version, Map<Long, Map<Integer, Block>> blocks) {}

  /**
   * Remembers the blocks of an earlier checkpoint, but those in packs of which it has less than
   * half: they are written again, so that the packs can go with the checkpoints before it. Packs of
   * rows have none of anything else, and are kept or left as a whole. What was in packs that are
   * lost or cut is written again, too.
   */
  void know(Manifest earlier) throws IOException {
    earlierUnixMs = earlier.getUnixMs();
    List<Pack> packs = earlier.getPacksList().stream().map(Pack::new).toList();
    Set<Pack> lost = lost(packs);
    Map<Sha256, Pack.Place> places = new HashMap<>();
    boolean continued =
        earlier.getModelsList().stream().anyMatch(model -> model.getLayersCount() > 0)
            && logsContinue(earlier);
    for (ManifestModel model : earlier.getModelsList()) {
      if (model.getLayersCount() > 0 && continued) {
        List<RowLayer> layers = RowLayer.of(model, packs);
        if (layers.stream()
            .flatMap(layer -> layer.chunks().stream())
            .noneMatch(chunk -> lost.contains(chunk.place().pack()))) {
          knownRows.put(model.getModelId(), layers);
        }
      }
      for (ManifestTensor tensor : MainVersion.tensors(model)) {
        byte[] shas = tensor.getSha256().toByteArray();
        for (int i = 0; i < tensor.getBlocksCount(); i++) {
          places.put(
              Sha256.ofBytes(shas, i * Sha256.BYTES),
              new Pack.Place(
                  packs.get(tensor.getPacks(i)), tensor.getOffsets(i), tensor.getLengths(i)));
        }
      }
    }
    Map<Pack, Long> used = new HashMap<>();
    places.values().forEach(at -> used.merge(at.pack(), (long) at.length(), Long::sum));
    places.values().removeIf(at -> 2 * used.get(at.pack()) < at.pack().bytes());
    places.values().removeIf(at -> lost.contains(at.pack()));
    known.putAll(places);
  }

  /**
   * Whether the shards' logs certainly continue those of an earlier checkpoint, whose layers name
   * indexes in them. Data directories that are restored from a copy, or lose entries with the
   * power, use indexes again for other changes. That takes a restart of a majority of a shard's
   * replicas.
   */
  private boolean logsContinue(Manifest earlier) {
    ClusterMap map = client.map();
    if (!earlier.getClusterId().equals(map.getClusterId())) {
      return false;
    }
    Map<String, ServerStatus> servers = client.status(false);
    long ageMillis = System.currentTimeMillis() - earlier.getUnixMs();
    if (ageMillis < 0) { // a clock is or was wrong
      return false;
    }
    Predicate<String> ranSince =
        id -> servers.containsKey(id) && servers.get(id).getUptimeSeconds() >= ageMillis / 1000;
    return map.getShardsList().stream()
        .map(Shard::getReplicasList)
        .allMatch(replicas -> 2 * replicas.stream().filter(ranSince).count() > replicas.size());
  }

  /** The packs that the store does not have in their full length, ready to be read. */
  private Set<Pack> lost(List<Pack> packs) throws IOException {
    Map<String, Long> stored = new HashMap<>();
    Pack.list(store).forEach(pack -> stored.put(pack.name(), pack.cold() ? 0 : pack.bytes()));
    Set<Pack> lost = new HashSet<>(packs);
    lost.removeIf(pack -> stored.getOrDefault(Pack.name(pack.entry().getId()), 0L) >= pack.bytes());
    if (!lost.isEmpty()) {
      logger.warn(
          "{}: {} packs of the latest checkpoint are missing, cut or in cold storage; what is needed of them is written again. Verify the earlier checkpoints",
          store,
          lost.size());
    }
    return lost;
  }

  Archive.Saved saved(String name) {
    return new Archive.Saved(name, blocks.get(), bytes.get(), newBytes.get());
  }

  Manifest write(List<String> models) throws IOException {
    List<Written> written = new ArrayList<>();
    for (SavedState state : SavedState.of(client, models)) {
      try {
        written.add(
            state.version() == null
                ? sealed(state.with(now(state.model())))
                : write(state, state.version(), null, false));
      } catch (TensorholdException e) {
        if (e.reason().equals("MODEL_UNKNOWN") || e.reason().equals("VERSION_UNKNOWN")) {
          throw new TensorholdException(
              e.reason(),
              "what was to be saved of model %s was deleted or renamed meanwhile: take the checkpoint again (%s)"
                  .formatted(quote(state.model().name()), e.getMessage()));
        }
        if (models.size() > 1) {
          logger.warn("no model is saved, since {} can't be", quote(state.model().name()));
        }
        throw e;
      }
    }
    return manifest(written);
  }

  /** The same of listed models, without those that are deleted before they are written. */
  Manifest writeExisting(List<Entry> listed) throws IOException {
    List<Written> written = new ArrayList<>();
    for (Entry entry : listed) {
      try {
        ifExisting(entry)
            .ifPresentOrElse(
                written::add,
                () ->
                    logger.warn(
                        "model {} was deleted meanwhile, and is left out", quote(entry.getName())));
      } catch (TensorholdException e) {
        logger.warn("no model is saved, since {} can't be", quote(entry.getName()));
        throw e;
      }
    }
    writeDisplaced(listed, written);
    if (written.isEmpty() && !listed.isEmpty()) {
      throw new TensorholdException(
          "MODEL_UNKNOWN", "all models were deleted meanwhile: nothing is saved");
    }
    return manifest(written);
  }

  /** Adds the listed models whose names others have taken, under the names that they have now. */
  private void writeDisplaced(List<Entry> listed, List<Written> written) throws IOException {
    Set<Long> missing = new HashSet<>();
    listed.forEach(entry -> missing.add(entry.getId()));
    written.forEach(one -> missing.remove(one.model.id()));
    for (Entry now : missing.isEmpty() ? List.<Entry>of() : client.list("", false)) {
      if (missing.contains(now.getId())) {
        if (written.stream().anyMatch(one -> one.name.equals(now.getName()))) {
          logger.warn(
              "the model that was renamed to {} meanwhile is left out, since another is saved under that name: take the checkpoint again",
              quote(now.getName()));
        } else {
          ifExisting(now).ifPresent(written::add);
        }
      }
    }
  }

  /** Writes a model, or the one that has taken its name; empty if none is left. */
  private Optional<Written> ifExisting(Entry listed) throws IOException {
    for (int attempt = 1; ; attempt++) {
      long blocksBefore = blocks.get();
      long bytesBefore = bytes.get();
      ModelHandle model = find(listed);
      try {
        return model == null
            ? Optional.empty()
            : Optional.of(sealed(new SavedState(model, null, listed.getName())));
      } catch (TensorholdException e) {
        if (!e.reason().equals("MODEL_UNKNOWN") && !e.reason().equals("VERSION_UNKNOWN")) {
          throw e;
        }
        known.values().removeIf(place -> !place.pack().isWritten()); // of lanes that failed
        blocks.set(blocksBefore);
        bytes.set(bytesBefore);
        if (attempt == ATTEMPTS) {
          if (nameOf(Objects.requireNonNull(model).id()).isPresent()) {
            throw e;
          }
          return Optional.empty();
        }
      }
    }
  }

  /** What a listed name stands for now, or else the model under its new name; null: neither. */
  private @Nullable ModelHandle find(Entry listed) {
    return named(listed.getName())
        .or(() -> nameOf(listed.getId()).flatMap(this::named))
        .orElse(null);
  }

  private Optional<ModelHandle> named(String name) {
    try {
      return Optional.of(client.model(name));
    } catch (TensorholdException e) {
      if (e.reason().equals("MODEL_UNKNOWN")) {
        return Optional.empty();
      }
      throw e;
    }
  }

  private Optional<String> nameOf(long id) {
    return client.list("", false).stream()
        .filter(one -> one.getId() == id)
        .map(Entry::getName)
        .findAny();
  }

  /** What the name of a model stands for when its turn comes; the model, if it was renamed. */
  private ModelHandle now(ModelHandle model) {
    return named(model.name()).orElse(model);
  }

  /** Writes a model as it is now, by way of a version that is gone afterwards. */
  private Written sealed(SavedState state) throws IOException {
    ModelHandle model = state.model();
    requireHeap(model);
    ModelVersions versions = client.versions(model);
    String name = BackupVersion.name();
    boolean loading = hasUnfinishedLoad(versions);
    versions.seal(name);
    try {
      loading |= hasUnfinishedLoad(versions); // a load may begin or end during the seal
      while (true) {
        Version tagged = tagged(model);
        if (tagged == null && loading) {
          throw new TensorholdException(
              "REQUEST_INVALID",
              "model %s has a part of a load, and no version to save beside it: load again, or delete the tag %s"
                  .formatted(quote(model.name()), LoadTags.UNFINISHED));
        } else if (tagged == null) {
          return write(state, name, null, false);
        } else if (tagged.getModelId() != model.id()) { // the name now stands for that edition
          return sealed(state.with(versions.model(tagged)));
        }
        try {
          return write(state, name, main(model, versions.reader(name), tagged), loading);
        } catch (TensorholdException e) {
          if (!e.reason().equals("VERSION_UNKNOWN") || tagged.equals(tagged(model))) {
            throw e;
          } // else the tag was moved, and its version deleted
        }
      }
    } finally {
      try {
        versions.delete(name);
      } catch (TensorholdException e) { // what became of the checkpoint is what counts
        logger.warn(
            "version {} of model {} is left behind: {}", name, model.name(), e.getMessage());
      }
    }
  }

  private static boolean hasUnfinishedLoad(ModelVersions versions) {
    return versions.tags().containsKey(LoadTags.UNFINISHED);
  }

  /**
   * What readers of the tag main have, as over HTTP; models with tables have no such readers. The
   * present state can be another one: newer, rolled back, or part of a version that is being
   * loaded.
   */
  private @Nullable Version tagged(ModelHandle model) {
    Map<String, Version> tags = client.versions(model).tags();
    Version beforeLoad = tags.get(LoadTags.UNFINISHED);
    return model.tables().isEmpty() ? tags.getOrDefault(MainVersion.TAG, beforeLoad) : null;
  }

  /** Writes the tensors in which that version differs from the present state. */
  private Main main(ModelHandle model, Reader present, Version tagged) throws IOException {
    Reader reader = client.versions(model).reader(tagged.getName());
    List<ParameterSpec> all = model.model().getSpec().getParametersList();
    Set<Long> changed = ConcurrentHashMap.newKeySet();
    Lanes.run(
        lanes,
        batches(model, all),
        () ->
            batch -> {
              Set<BlockHeader> now = checksums(model, present, batch);
              now.removeAll(checksums(model, reader, batch));
              now.forEach(block -> changed.add(block.getParameterId()));
            });
    List<ParameterSpec> differing =
        all.stream().filter(parameter -> changed.contains(parameter.getId())).toList();
    return new Main(tagged.getName(), write(model, reader, differing));
  }

  /** Blocks with the checksums of their weights, by which two states are told apart. */
  private static Set<BlockHeader> checksums(
      ModelHandle model, Reader reader, List<BlockRange> blocks) {
    Set<BlockHeader> checksums = ConcurrentHashMap.newKeySet();
    reader.pullChecksums(model, blocks, null, (header, _) -> checksums.add(header));
    return checksums;
  }

  private Written write(
      SavedState state, String version, @Nullable Main main, boolean unfinishedLoad)
      throws IOException {
    ModelHandle model = state.model();
    requireHeap(model);
    ModelVersions versions = client.versions(model);
    Version sealed = versions.get(version);
    Reader reader = versions.reader(version);
    Map<Long, Map<Integer, Block>> placed =
        write(model, reader, model.model().getSpec().getParametersList());
    return new Written(
        model,
        state.name(),
        versions.madeSteps(sealed),
        placed,
        rows(model, reader),
        main,
        unfinishedLoad);
  }

  private Map<Long, Map<Integer, Block>> write(
      ModelHandle model, Reader reader, List<ParameterSpec> parameters) throws IOException {
    Map<Long, Map<Integer, Block>> placed = new TreeMap<>(Long::compareUnsigned);
    parameters.forEach(parameter -> placed.put(parameter.getId(), new ConcurrentHashMap<>()));
    Lanes.run(lanes, batches(model, parameters), () -> new WriteLane(model, reader, placed));
    return placed;
  }

  private List<RowLayer> rows(ModelHandle model, Reader reader) throws IOException {
    if (model.tables().isEmpty()) {
      return List.of();
    }
    RowsWriter rows = new RowsWriter(client.map(), store, lanes, newBytes);
    List<RowLayer> earlier = knownRows.getOrDefault(model.id(), List.of());
    List<RowLayer> layers = rows.write(model, reader, earlier);
    for (RowLayer layer : layers) {
      blocks.addAndGet(layer.chunks().size());
      bytes.addAndGet(layer.bytes());
    }
    return layers;
  }

  /** Refuses a model whose list of batches alone would end this process, written or not. */
  private static void requireHeap(ModelHandle model) {
    long batches = 0;
    for (Parameter parameter : model.parameters()) {
      if (parameter.blocks() > 0) {
        long each = Math.ceilDiv(BATCH_ELEMENTS, Math.max(1, parameter.elementsIn(0)));
        batches += parameter.blocks() / Math.min(each, BATCH_BLOCKS);
      }
    }
    long heap = Runtime.getRuntime().maxMemory();
    if (batches * BATCH_HEAP_BYTES > heap) {
      throw new TensorholdException(
          "LIMIT",
          "the tensors of model %s are too large to be listed in this heap: needed=%d MiB heap=%d MiB; raise TENSORHOLD_HEAP, or leave the model out with --except"
              .formatted(quote(model.name()), (batches * BATCH_HEAP_BYTES) >> 20, heap >> 20));
    }
  }

  private static List<List<BlockRange>> batches(ModelHandle model, List<ParameterSpec> parameters) {
    List<List<BlockRange>> batches = new ArrayList<>();
    List<BlockRange> batch = new ArrayList<>();
    long elements = 0;
    int count = 0;
    for (ParameterSpec spec : parameters) {
      Parameter parameter = model.parameter(spec.getId());
      int first = 0;
      for (int block = 0; block < parameter.blocks(); block++) {
        elements += parameter.elementsIn(block);
        if (elements >= BATCH_ELEMENTS || ++count == BATCH_BLOCKS) {
          batch.add(TensorholdClient.range(parameter, first, block + 1 - first));
          first = block + 1;
          batches.add(batch);
          batch = new ArrayList<>();
          elements = 0;
          count = 0;
        }
      }
      if (first < parameter.blocks()) {
        batch.add(TensorholdClient.range(parameter, first, parameter.blocks() - first));
      }
    }
    batches.add(batch);
    return batches;
  }

  /** Pulls blocks and writes those that are new. */
  private final class WriteLane implements Lanes.Lane<List<BlockRange>> {
    private final ModelHandle model;
    private final Reader reader;
    private final Map<Long, Map<Integer, Block>> placed;
    private final PackWriter packs = new PackWriter(store, newBytes);

    WriteLane(ModelHandle model, Reader reader, Map<Long, Map<Integer, Block>> placed) {
      this.model = model;
      this.reader = reader;
      this.placed = placed;
    }

    @Override
    public void take(List<BlockRange> ranges) throws IOException {
      try (Arena arena = Arena.ofShared()) {
        Map<BlockHeader, MemorySegment> pulled = new HashMap<>();
        reader.pullStored(
            model,
            ranges,
            (header, payload) -> {
              if (header.getLogIndex() != 0 || StoredBlock.hasWeights(payload)) {
                MemorySegment copy = arena.allocate(payload.byteSize());
                pulled.put(header, copy.copyFrom(payload));
              }
            });
        for (Map.Entry<BlockHeader, MemorySegment> block : pulled.entrySet()) {
          place(block.getKey(), block.getValue());
        }
      }
    }

    private void place(BlockHeader header, MemorySegment block) throws IOException {
      if (!StoredBlock.isIntact(block)) {
        throw new TensorholdException(
            "CHECKSUM",
            "block %d of %s arrived damaged"
                .formatted(header.getBlock(), model.parameter(header.getParameterId()).name()));
      }
      StoredBlock.clearLogIndex(block);
      Sha256 sha = Sha256.of(block.asByteBuffer());
      Pack.Place place = known.get(sha);
      if (place == null) {
        place = packs.add(sha, block);
        known.put(sha, place);
      }
      placed.get(header.getParameterId()).put(header.getBlock(), new Block(sha, place));
      blocks.incrementAndGet();
      bytes.addAndGet(block.byteSize());
      Parameter parameter = model.parameter(header.getParameterId());
      int elements = parameter.elementsIn(header.getBlock());
      progress.accept(parameter.codec().bytes(parameter.dtype(), elements));
    }

    @Override
    public void end() throws IOException {
      packs.flush();
    }

    @Override
    public void close() {
      packs.close();
    }
  }

  /** Removes what a parameter has of this cluster; rows that were never written stay the same. */
  private static void detach(ParameterSpec.Builder parameter) {
    if (parameter.hasTable()) {
      parameter.clearDims();
      InitializerSpec.Builder initializer = parameter.getTableBuilder().getInitializerBuilder();
      if (initializer.getSeed() == 0) {
        long base = parameter.getPlacedAs(); // a fork's rows begin as those of its base
        initializer.setSeed(base == 0 ? parameter.getId() : base);
      }
    }
    parameter.clearId();
  }

  private Manifest manifest(List<Written> models) {
    Manifest.Builder manifest =
        Manifest.newBuilder()
            .setClusterId(client.map().getClusterId())
            .setUnixMs(Math.max(System.currentTimeMillis(), earlierUnixMs + 1));
    Map<Pack, Integer> packs = new HashMap<>();
    ToIntFunction<Pack> positions = pack -> packs.computeIfAbsent(pack, p -> packs.size());
    for (Written written : models) {
      ModelSpec.Builder spec = written.model.model().getSpec().toBuilder().setName(written.name);
      spec.getParametersBuilderList().forEach(ArchiveWriter::detach);
      spec.clearMadeSteps().addAllMadeSteps(written.steps);
      ManifestModel.Builder model = manifest.addModelsBuilder().setSpec(spec);
      if (!written.rows.isEmpty()) {
        model.setModelId(written.model.id());
        written.rows.forEach(layer -> model.addLayers(layer.toManifest(positions)));
      }
      model.addAllTensors(tensors(written.model, written.blocks, positions));
      if (written.main != null) {
        model
            .getMainBuilder()
            .setVersion(written.main.version)
            .setUnfinishedLoad(written.unfinishedLoad)
            .addAllTensors(tensors(written.model, written.main.blocks, positions));
      }
    }
    ManifestPack[] entries = new ManifestPack[packs.size()];
    packs.forEach((pack, at) -> entries[at] = pack.entry());
    return manifest.addAllPacks(List.of(entries)).build();
  }

  private static List<ManifestTensor> tensors(
      ModelHandle model, Map<Long, Map<Integer, Block>> placed, ToIntFunction<Pack> positions) {
    List<ManifestTensor> tensors = new ArrayList<>();
    int parameter = -1;
    for (ParameterSpec of : model.model().getSpec().getParametersList()) {
      parameter++;
      Map<Integer, Block> written = placed.get(of.getId());
      if (written == null) {
        continue;
      }
      ManifestTensor.Builder tensor = ManifestTensor.newBuilder().setParameter(parameter);
      ByteArrayOutputStream shas = new ByteArrayOutputStream();
      new TreeMap<>(written)
          .forEach(
              (number, block) -> {
                shas.writeBytes(block.sha.toBytes());
                tensor
                    .addBlocks(number)
                    .addPacks(positions.applyAsInt(block.place.pack()))
                    .addOffsets(block.place.offset())
                    .addLengths(block.place.length());
              });
      tensors.add(tensor.setSha256(ByteString.copyFrom(shas.toByteArray())).build());
    }
    return tensors;
  }
}
