package io.tensorhold.http;

import com.fasterxml.jackson.core.JacksonException;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonStreamContext;
import com.fasterxml.jackson.core.JsonToken;
import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.SafetensorsLayout;
import io.tensorhold.http.CommitRequest.Change;
import io.tensorhold.http.CommitRequest.Deleted;
import io.tensorhold.http.CommitRequest.Known;
import io.tensorhold.http.CommitRequest.Sent;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.wire.VisibleText;
import java.io.CharConversionException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.BiPredicate;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The model that a commit leads to, and where the bytes of each parameter are. The files of the
 * weights become tensors, and all others attachments. A file that stays as it is keeps its
 * parameters, with their codecs.
 */
final class CommitPlan {
  /** Of all files of the weights: some 25,000 tensors. */
  private static final int HEAD_BYTES = 3 << 20;

  /** Where the bytes of a parameter are. */
  sealed interface Source {}

  /** In the revision that the commit builds on. */
  record Stored(Parameter parameter) implements Source {}

  /** In a file of the spool. */
  record Spooled(Path file, long begin) implements Source {}

  private final Revision before;
  private final CommitHistory history;
  private final CommitRequest request;
  private final CommitHashes hashes;

  /** Files that stay, and those that come; no path is in both. */
  private final Map<String, ModelFile> kept;

  private final Map<String, Spool.File> sent = new HashMap<>();

  /** The revision's large files that were stored without a hash. */
  private final List<ModelFile> unhashed;

  /** Of files that are named by their hash, however many paths they get. */
  private final Map<ByteString, Spool.File> copiesByHash = new TreeMap<>(Hash.ORDER);

  private final Map<String, AliasSpec> formerAliases = new HashMap<>();
  private final ModelSpec.Builder spec;
  private final Map<String, Source> sources = new HashMap<>();

  /**
   * Applies the changes of a request to a revision.
   *
   * @throws TensorholdException if one can't be made, or the weights are damaged
   * @throws CommitHashes.Missing if stored files have to be read first
   */
  CommitPlan(
      Revision before,
      CommitHistory history,
      CommitRequest request,
      CommitHashes hashes,
      String name)
      throws IOException {
    this.before = before;
    this.history = history;
    this.request = request;
    this.hashes = hashes;
    this.kept = new HashMap<>(before.snapshot().files());
    this.unhashed =
        before.snapshot().files().values().stream()
            .filter(file -> file.bytes() > FileHashes.GIT_BYTES)
            .filter(file -> before.hashes(file).getSha256().isEmpty())
            .toList();
    this.spec = ModelSpec.newBuilder().setName(name);
    for (AliasSpec alias : model().model().getSpec().getAliasesList()) {
      formerAliases.put(alias.getName(), alias);
    }
    hashes.buildOn(before);
    requireHashes();
    hashes.check(before, namedAgain());
    for (Change change : request.changes()) {
      apply(change);
    }
    dropMadeUpWeights();
    HttpLimits.requireFewFiles(before.snapshot().files().size(), kept.size() + sent.size());
    SortedMap<String, Boolean> paths = new TreeMap<>();
    kept.keySet().forEach(path -> paths.put(path, false));
    sent.keySet().forEach(path -> paths.put(path, false));
    requireNoFileAsFolder(paths);
    Set<String> weights = Set.of();
    String called = "";
    for (String candidate : FolderLayout.names()) {
      if (weights.isEmpty()) {
        called = candidate;
        weights = weights(candidate + ".safetensors", paths.keySet());
      }
    }
    weights.forEach(path -> paths.put(path, true));
    long former = before.snapshot().files().values().stream().filter(this::hasTensors).count();
    boolean sameWeights =
        weights.size() == former && weights.stream().allMatch(path -> staysAs(path, true));
    for (Map.Entry<String, Boolean> file : paths.entrySet()) {
      String path = file.getKey();
      // Parts that stay may have aliases of tensors in those that go: these become tensors.
      boolean stays = staysAs(path, file.getValue()) && (sameWeights || !hasAlias(kept.get(path)));
      spec.addFiles(stays ? keep(kept.get(path)) : add(path, file.getValue()));
    }
    if (!weights.isEmpty()) {
      spec.putAllMetadata(
          sameWeights
              ? model().model().getSpec().getMetadataMap()
              : FolderLayout.metadataOf(called));
      requireSmallHeads();
      String whole = called + ".safetensors";
      TiedWeights.addTo(
          spec, whole, weights.contains(whole) ? null : spooled(whole + ".index.json").path());
    }
    HttpLimits.requireFewParameters(model().model().getSpec(), spec.build());
    Lookup.count(spec.build().getSerializedSize());
  }

  /**
   * The specification. Files that were uploaded to a model, and stay in a fork or a restored copy
   * of it, are hashed again: they may have been trained, and weights without a hash count as made
   * up.
   *
   * @throws CommitHashes.Missing if that is still to be done
   */
  ModelSpec spec() {
    List<ModelFile> missing = new ArrayList<>();
    for (UploadedFile.Builder listed : spec.getFilesBuilderList()) {
      String path = listed.getName();
      if (FileHashes.oid(listed.build()).isEmpty()
          && !FileHashes.oid(before.snapshot().uploaded(path)).isEmpty()) {
        ModelFile file = kept.get(path);
        UploadedFile hash = hashes.of(before, file);
        listed.mergeFrom(hash);
        if (FileHashes.oid(hash).isEmpty()) {
          missing.add(file);
        }
      }
    }
    if (!missing.isEmpty()) {
      throw hashes.missing(before, missing, Set.of());
    }
    return spec.build();
  }

  /** Whether the request has files, and the revision has them all already. */
  boolean repeatsRevision() {
    return !request.changes().isEmpty()
        && sent.isEmpty()
        && kept.size() == before.snapshot().files().size();
  }

  Source source(Parameter parameter) {
    return sources.get(parameter.name());
  }

  /** The card that the repository has after the commit. */
  ModelCard card() throws IOException {
    Spool.File file = sent.get(ModelCard.FILE);
    if (file == null) {
      return kept.containsKey(ModelCard.FILE) ? ModelCard.of(before) : ModelCard.NONE;
    }
    try (InputStream in = Files.newInputStream(file.path())) {
      return ModelCard.parse(in.readNBytes(ModelCard.HEAD_BYTES));
    }
  }

  private ModelHandle model() {
    return before.snapshot().model();
  }

  private void apply(Change change) throws IOException {
    String path = change.path();
    switch (change) {
      case Sent file -> {
        ModelFile former = before.snapshot().files().get(path);
        if (former != null && isSame(former, file.file())) {
          sent.remove(path);
          kept.put(path, former);
        } else {
          kept.remove(path);
          sent.put(path, file.file());
        }
      }
      case Known known
          when copiesByHash.containsKey(known.sha256())
              && before.withSha256(known.sha256(), path) == null -> {
        kept.remove(path);
        sent.put(path, copiesByHash.get(known.sha256()));
      }
      case Known known -> {
        ByteString sha256 = known.sha256();
        Revision from = before.withSha256(sha256, path) == null ? history.with(sha256) : before;
        ModelFile same = from == null ? null : from.withSha256(sha256, path);
        if (from == null) {
          from = before;
          same = unhashedWith(known);
        }
        if (same == null) {
          throw new TensorholdException(
              "REQUEST_INVALID",
              ("%s is in no commit, and was not sent to this server since its start and within the last hour: upload it"
                      + " again; for upload_large_folder, first delete .cache/huggingface/upload in the folder."
                      + " Behind a load balancer, all requests must reach one server")
                  .formatted(VisibleText.quote(path)));
        }
        if (from.equals(before) && same.name().equals(path)) {
          if (!unhashed.contains(same) && !hashes.isTrue(before, same)) {
            throw new TensorholdException(
                "CHECKSUM",
                "the stored %s has other bytes than its listed hash, by which it was not sent: upload it once more"
                    .formatted(VisibleText.quote(path)));
          }
          sent.remove(path);
          kept.put(path, same);
        } else {
          kept.remove(path);
          if (!copiesByHash.containsKey(sha256)) {
            copiesByHash.put(sha256, checked(hashes.copy(from, same), known, same));
          }
          sent.put(path, copiesByHash.get(sha256));
        }
      }
      case Deleted gone -> {
        boolean any = false;
        for (Map<String, ?> files : List.of(kept, sent)) {
          any |=
              files
                  .keySet()
                  .removeIf(one -> gone.folder() ? one.startsWith(path + "/") : one.equals(path));
        }
        if (!any) {
          throw new TensorholdException(
              "FILE_UNKNOWN",
              "model \"%s\" has no %s %s to delete"
                  .formatted(
                      spec.getName(), gone.folder() ? "folder" : "file", VisibleText.quote(path)));
        }
      }
    }
  }

  /** A commit that came over gRPC can list any hash for the file that was copied. */
  private static Spool.File checked(Spool.File copy, Known known, ModelFile source) {
    if (!copy.sha256().equals(known.sha256())) {
      throw new TensorholdException(
          "CHECKSUM",
          "a commit lists the hash of %s for %s, which has other bytes: delete that file, and upload again"
              .formatted(VisibleText.quote(known.path()), VisibleText.quote(source.name())));
    }
    return copy;
  }

  private boolean isSame(ModelFile former, Spool.File file) throws IOException {
    return former.bytes() == file.bytes()
        && FileHashes.oid(before.hashes(former)).equals(FileHashes.oid(FileHashes.of(file)))
        && hashes.isTrue(before, former);
  }

  /** Finds a large file that was loaded or forked: listings have its hash, the catalog has not. */
  private @Nullable ModelFile unhashedWith(Known known) {
    return candidates(known)
        .filter(file -> hashes.of(before, file).getSha256().equals(known.sha256()))
        .findFirst()
        .orElse(null);
  }

  private Stream<ModelFile> candidates(Known known) {
    return unhashed.stream().filter(file -> known.mayHave(file.bytes()));
  }

  /** The files that the request names by the hashes that they have already. */
  private List<ModelFile> namedAgain() {
    List<ModelFile> files = new ArrayList<>();
    for (Change change : request.changes()) {
      ModelFile file = kept.get(change.path());
      if (file != null
          && change instanceof Known known
          && before.hashes(file).getSha256().equals(known.sha256())) {
        files.add(file);
      }
    }
    return files;
  }

  /** Asks for the hashes of all changes at once, before any file is copied in vain. */
  private void requireHashes() throws IOException {
    SortedMap<String, ModelFile> missing = new TreeMap<>();
    Set<ByteString> sought = new TreeSet<>(Hash.ORDER);
    for (Change change : request.changes()) {
      if (change instanceof Known known && unhashedWith(known) == null) {
        List<ModelFile> files =
            candidates(known)
                .filter(file -> hashes.of(before, file).getSha256().isEmpty())
                .toList();
        if (!files.isEmpty()
            && before.withSha256(known.sha256(), known.path()) == null
            && !history.has(known.sha256())) {
          files.forEach(file -> missing.put(file.name(), file));
          sought.add(known.sha256());
        }
      }
    }
    if (!missing.isEmpty()) {
      throw hashes.missing(before, List.copyOf(missing.values()), sought);
    }
  }

  /**
   * The weights of a model that was loaded are given out in files that the store has made up. If
   * all of the model comes again in other files, readers would go on taking those.
   */
  private void dropMadeUpWeights() throws IOException {
    String name =
        FolderLayout.of(model().model().getSpec().getMetadataMap(), model().attachments().keySet())
            .weights();
    String whole = name + ".safetensors";
    String pickled = FolderLayout.pickled(name) + ".bin";
    Predicate<ModelFile> madeUp =
        file ->
            hasTensors(file) && FileHashes.oid(before.snapshot().uploaded(file.name())).isEmpty();
    if (before.snapshot().files().values().stream().noneMatch(madeUp)) {
      return;
    }
    Set<String> others = replacement(whole);
    Set<String> replacement = others.isEmpty() ? replacement(pickled) : others;
    if (!replacement.isEmpty()) {
      Predicate<ModelFile> former = madeUp.or(file -> file.name().equals(whole + ".index.json"));
      kept.values().removeIf(former.and(file -> !replacement.contains(file.name())));
    }
  }

  /** A file of weights, or its index and parts, if all are there and some are new; else none. */
  private Set<String> replacement(String whole) throws IOException {
    if (sent.containsKey(whole)) {
      return Set.of(whole);
    }
    String index = whole + ".index.json";
    Predicate<String> isThere = path -> sent.containsKey(path) || kept.containsKey(path);
    Set<String> files = new HashSet<>(Set.of(index));
    boolean complete =
        isThere.test(index)
            && allEntries(
                index,
                (_, part) -> {
                  files.add(part);
                  return isThere.test(part);
                });
    boolean isNew = files.stream().anyMatch(sent::containsKey);
    return complete && files.size() > 1 && isNew ? files : Set.of();
  }

  /**
   * The files that transformers would load: one of this name, or else those that its index names.
   * None if one of them or a tensor is missing, or two have the same tensor, as while parts that
   * were divided anew come one by one. Parts of earlier uploads may lie beside them.
   */
  private Set<String> weights(String whole, Set<String> paths) throws IOException {
    String index = whole + ".index.json";
    if (paths.contains(whole) || !paths.contains(index)) {
      return paths.contains(whole) ? Set.of(whole) : Set.of();
    }
    Set<String> parts = new HashSet<>();
    BiPredicate<String, String> isThere =
        (_, part) -> {
          parts.add(part);
          return paths.contains(part) && part.matches("[^./][^/]*\\.safetensors");
        };
    if (!allEntries(index, isThere)) {
      return Set.of();
    }
    Set<String> tensors = new HashSet<>();
    long heads = 0;
    for (String part : parts) {
      if (!staysAs(part, true)) {
        // Twice the limit: they may be parts of two uploads, which become attachments.
        heads += requireSmallHead(part, heads, 2 * HEAD_BYTES);
      }
      if (!tensorsOf(part).stream().allMatch(tensors::add)) {
        return Set.of();
      }
    }
    return allEntries(index, (tensor, _) -> tensors.contains(tensor)) ? parts : Set.of();
  }

  /**
   * Whether each tensor of an index passes a test, with its part. Stops at the first that fails.
   */
  private boolean allEntries(String index, BiPredicate<String, String> test) throws IOException {
    try (JsonParser json = CommitRequest.JSON.createParser(spooled(index).path().toFile())) {
      while (json.nextToken() != null) {
        JsonStreamContext map = json.getParsingContext().getParent();
        if (json.currentToken() == JsonToken.VALUE_STRING
            && map != null
            && "weight_map".equals(map.getCurrentName())
            && !test.test(json.currentName(), json.getText())) {
          return false;
        }
      }
      return true;
    } catch (JacksonException e) {
      throw new TensorholdException("REQUEST_INVALID", index + ": " + e.getOriginalMessage());
    } catch (CharConversionException e) {
      throw new TensorholdException("REQUEST_INVALID", index + ": " + e.getMessage());
    }
  }

  private List<String> tensorsOf(String path) throws IOException {
    return staysAs(path, true)
        ? kept.get(path).parts().stream().map(ModelFile.Part::name).toList()
        : layout(path, new HashMap<>()).extents().stream().map(one -> one.spec().name()).toList();
  }

  /** Nobody could download both. */
  private static void requireNoFileAsFolder(SortedMap<String, ?> paths) {
    for (String path : paths.keySet()) {
      SortedMap<String, ?> inside = paths.subMap(path + "/", path + (char) ('/' + 1));
      if (!inside.isEmpty()) {
        throw new TensorholdException(
            "NAME_INVALID",
            "%s would be a file, and the folder of %s: delete one of them"
                .formatted(VisibleText.quote(path), VisibleText.quote(inside.firstKey())));
      }
    }
  }

  /** Whether a file stays, and is stored in the form that it is to have. */
  private boolean staysAs(String path, boolean weights) {
    return kept.containsKey(path)
        && (weights ? hasTensors(kept.get(path)) : model().attachments().containsKey(path));
  }

  private boolean hasTensors(ModelFile file) {
    return file.name().endsWith(".safetensors") && !model().attachments().containsKey(file.name());
  }

  private boolean hasAlias(ModelFile file) {
    return file.parts().stream().anyMatch(part -> model().aliases().containsKey(part.name()));
  }

  private UploadedFile keep(ModelFile file) {
    UploadedFile.Builder listed = before.hashes(file).toBuilder().setName(file.name());
    if (!model().attachments().containsKey(file.name())) {
      listed.setHead(ByteString.copyFrom(file.own().getFirst().bytes().duplicate().rewind()));
      file.parts().forEach(part -> listed.addTensors(part.name()));
    }
    ModelSpec had = model().model().getSpec();
    if (hasTensors(file) && had.getAllowNonfinite()) {
      spec.setAllowNonfinite(true); // its values are not pushed again, and so not checked
    }
    for (ModelFile.Part part : file.parts()) {
      if (model().aliases().containsKey(part.name())) {
        spec.addAliases(formerAliases.get(part.name()));
      } else {
        long index = part.tensor().id() - had.getParameters(0).getId();
        spec.addParameters(had.getParameters((int) index));
        sources.put(part.name(), new Stored(part.tensor()));
      }
    }
    return listed.build();
  }

  private UploadedFile add(String path, boolean weights) throws IOException {
    Spool.File file = spooled(path);
    UploadedFile.Builder listed = FileHashes.of(file).toBuilder().setName(path);
    if (!weights) {
      spec.addParameters(
          ParameterSpec.newBuilder()
              .setName(path)
              .setDtypeValue(DType.U8.id())
              .addDims(file.bytes())
              .setAttachment(true));
      sources.put(path, new Spooled(file.path(), 0));
      return listed.build();
    }
    Map<String, String> metadata = new HashMap<>(spec.getMetadataMap());
    SafetensorsLayout layout = layout(path, metadata);
    TiedWeights.requireFew(metadata.size());
    spec.putAllMetadata(metadata);
    for (SafetensorsLayout.Extent tensor : layout.extents()) {
      spec.addParameters(
          ParameterSpec.newBuilder()
              .setName(tensor.spec().name())
              .setDtypeValue(tensor.spec().dtype().id())
              .addAllDims(Arrays.stream(tensor.spec().shape().dims()).boxed().toList()));
      sources.put(tensor.spec().name(), new Spooled(file.path(), tensor.begin()));
      listed.addTensors(tensor.spec().name());
    }
    return listed.setHead(ByteString.copyFrom(layout.header())).build();
  }

  private SafetensorsLayout layout(String path, Map<String, String> metadata) throws IOException {
    Spool.File file = spooled(path);
    long others = spec.getFilesList().stream().mapToLong(one -> one.getHead().size()).sum();
    Lookup.count(requireSmallHead(path, others, HEAD_BYTES));
    try {
      return SafetensorsLayout.read(file.path(), metadata);
    } catch (CheckpointException e) {
      throw new TensorholdException(
          "REQUEST_INVALID", String.valueOf(e.getMessage()).replace(file.path().toString(), path));
    }
  }

  private Spool.File spooled(String path) throws IOException {
    return sent.containsKey(path) ? sent.get(path) : hashes.copy(before, kept.get(path));
  }

  /**
   * The bytes of a file's head, if it fits a limit together with others: heads are parsed on the
   * heap, and kept in the catalog.
   */
  private int requireSmallHead(String path, long others, int limit) throws IOException {
    Spool.File file = spooled(path);
    long bytes = file.headBytes();
    if (bytes < 0 || bytes >= file.bytes()) {
      return 0; // it is damaged, and refused when it is parsed
    }
    if (bytes > limit - others) {
      throw new TensorholdException(
          "LIMIT",
          "bytes of the headers of safetensors files, up to %s: value=%d limit=%d; tensorhold load takes more"
              .formatted(path, others + bytes, HEAD_BYTES));
    }
    return (int) bytes;
  }

  /** The same limit with the files that stay: a model that was loaded may have far more. */
  private void requireSmallHeads() {
    long bytes =
        spec.getFilesList().stream()
            .filter(file -> file.getTensorsCount() > 0)
            .mapToLong(file -> file.getHead().size() - Long.BYTES)
            .sum();
    if (bytes > HEAD_BYTES) {
      throw new TensorholdException(
          "LIMIT",
          "bytes of the headers of all weights: value=%d limit=%d; tensorhold load takes more"
              .formatted(bytes, HEAD_BYTES));
    }
  }
}
