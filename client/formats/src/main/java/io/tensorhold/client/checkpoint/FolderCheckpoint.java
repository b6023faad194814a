package io.tensorhold.client.checkpoint;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import io.tensorhold.client.internal.file.FileStamp;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/**
 * A folder as Hugging Face's tools write it: a checkpoint, and beside it {@link FolderFiles}, which
 * travel along as attachments.
 *
 * <p>An adapter has a few tensors that change another model: its metadata {@link
 * FolderLayout#ADAPTER_OF} says which.
 */
final class FolderCheckpoint implements Checkpoint {
  /** With one of these, a folder is a model that people publish, and not somebody's project. */
  private static final List<String> PUBLISHED =
      List.of("config.json", "modules.json", FolderLayout.ADAPTER_CONFIG);

  private static final int MOST_NAMED = 20;

  /** As of the name of any parameter. */
  private static final int MAX_PATH_BYTES = 512;

  private final Checkpoint weights;
  private final ReferencedFiles files;
  private final TensorTable attachments;
  private final Map<String, String> metadata = new HashMap<>();
  private final List<String> leftOut = new ArrayList<>();

  private FolderCheckpoint(Checkpoint weights, ReferencedFiles files, Path folder) {
    this.weights = weights;
    this.files = files;
    this.metadata.putAll(weights.metadata());
    this.attachments = new TensorTable(folder);
  }

  static FolderCheckpoint open(Path folder) throws IOException {
    String name = ModelFolder.find(folder);
    ReferencedFiles files = new ReferencedFiles(folder.resolve("."));
    FileStamp before = FileStamp.of(folder.resolve(name));
    Checkpoint weights =
        name.equals(DistributedCheckpoint.METADATA)
            ? DistributedCheckpoint.open(folder)
            : Checkpoint.open(files.resolve(name));
    FolderCheckpoint whole = new FolderCheckpoint(weights, files, folder);
    try {
      FolderFiles found = FolderFiles.of(folder, name);
      for (String file : found.names()) {
        whole.attach(file);
      }
      whole.leftOut.addAll(weights.leftOut());
      whole.leftOut.addAll(found.leftOut());
      whole.attachOthers(folder, name, found.names().stream().anyMatch(PUBLISHED::contains));
      if (name.startsWith(FolderLayout.ADAPTER + ".")) {
        whole.metadata.put(FolderLayout.WEIGHTS, FolderLayout.ADAPTER);
        whole.readAdapterConfig();
      } else if (name.startsWith(FolderLayout.DIFFUSION + ".")) {
        whole.metadata.put(FolderLayout.WEIGHTS, FolderLayout.DIFFUSION);
      } else if (isUsual(name, FolderLayout.OPEN_CLIP)) {
        whole.metadata.put(FolderLayout.WEIGHTS, FolderLayout.OPEN_CLIP);
      } else if (name.startsWith(FolderLayout.MODEL + ".")) {
        whole.metadata.remove(FolderLayout.WEIGHTS); // of a file that was renamed
      }
      whole.nameIfReplaced(name);
      if (!FileStamp.of(folder.resolve(name)).equals(before)) { // its files may be the next ones'
        throw UnchangedChannel.changed(folder.resolve(name));
      }
      return whole;
    } catch (Throwable e) {
      whole.close();
      throw e;
    }
  }

  /** Whether a file has weights of a name, or a part or the index of them. */
  private static boolean isUsual(String file, String weights) {
    return file.matches(
        "(%s(-\\d+-of-\\d+)?\\.safetensors|%s(-\\d+-of-\\d+)?\\.bin)(\\.index\\.json)?"
            .formatted(weights, FolderLayout.pickled(weights)));
  }

  /** Names the checkpoint's file if its readers would not find the weights of an export. */
  private void nameIfReplaced(String file) {
    Set<String> names =
        attachments.entries().stream().map(TensorEntry::name).collect(Collectors.toSet());
    String exported = FolderLayout.of(metadata, names).weights();
    if (!isUsual(file, exported)) {
      leftOut.add(
          "%s as such: an export to a folder has its tensors in %s.safetensors"
              .formatted(
                  file.equals(DistributedCheckpoint.METADATA) || RankSlices.isNamed(file)
                      ? "the files of torch.distributed.checkpoint"
                      : "the file " + file,
                  exported));
    }
  }

  /** Takes the small files of a published folder while there is room, and names all others. */
  private void attachOthers(Path folder, String checkpoint, boolean published) {
    // The checkpoint's own: its parts and index, external data of ONNX, and files of its tables.
    Pattern own =
        Pattern.compile(
            Pattern.quote(checkpoint.replaceFirst("(-\\d+-of-\\d+)?\\..*", ""))
                + "(-\\d+-of-\\d+)?"
                + Pattern.quote(checkpoint.replaceFirst("^[^.]*", "").replace(".index.json", ""))
                + "(\\.index\\.json|[._]data.*)?|.*\\.distcp");
    OtherFiles others =
        OtherFiles.of(
            folder,
            path ->
                attachments.contains(path)
                    || own.matcher(path).matches()
                    || RankSlices.set(path).equals(RankSlices.set(checkpoint))
                    || metadata.containsValue(path));
    List<String> rest = new ArrayList<>(others.leftOut());
    for (String path : others.small()) {
      if (!published || !tryToAttach(path)) {
        rest.add(path);
      }
    }
    if (!rest.isEmpty()) {
      leftOut.add(
          String.join(", ", rest.subList(0, Math.min(MOST_NAMED, rest.size())))
              + (rest.size() > MOST_NAMED
                  ? " and %d more".formatted(rest.size() - MOST_NAMED)
                  : ""));
    }
  }

  /** No load fails for a file that the model does not need. */
  private boolean tryToAttach(String path) {
    if (attachments.entries().size() >= FolderFiles.MOST
        || path.getBytes(StandardCharsets.UTF_8).length > MAX_PATH_BYTES
        || weights.tensors().stream().anyMatch(tensor -> tensor.name().equals(path))) {
      return false;
    }
    try {
      attach(path);
      return true;
    } catch (IOException unreadableOrElsewhere) {
      return false;
    }
  }

  private void readAdapterConfig() throws IOException {
    if (!attachments.contains(FolderLayout.ADAPTER_CONFIG)) {
      return;
    }
    OpenFile config = files.open(FolderLayout.ADAPTER_CONFIG);
    HeapBudget heap = new HeapBudget(config.path());
    try {
      StrictJson.readObject(config, 0, config.size(), "it", heap, this::readAdapterOf);
    } catch (CheckpointException e) {
      metadata.remove(FolderLayout.ADAPTER_OF); // the tensors are good all the same
    }
  }

  private void readAdapterOf(String name, JsonParser value) throws IOException {
    if (name.equals("base_model_name_or_path") && value.currentToken() == JsonToken.VALUE_STRING) {
      metadata.put(FolderLayout.ADAPTER_OF, value.getText());
    }
    value.skipChildren();
  }

  private void attach(String name) throws IOException {
    OpenFile file = files.open(name);
    TensorEntry entry = new TensorEntry(name, DType.U8, Shape.of(file.size()), file.size());
    attachments.add(entry, new TensorData.Plain(file, 0));
  }

  @Override
  public String format() {
    return weights.format();
  }

  @Override
  public List<TensorEntry> tensors() {
    return weights.tensors();
  }

  @Override
  public List<TensorAlias> aliases() {
    return weights.aliases();
  }

  @Override
  public List<TensorEntry> attachments() {
    List<TensorEntry> all = new ArrayList<>(weights.attachments());
    all.addAll(attachments.entries());
    return all;
  }

  @Override
  public List<String> leftOut() {
    return leftOut;
  }

  @Override
  public Map<String, String> metadata() {
    return metadata;
  }

  @Override
  public void read(TensorEntry tensor, long byteOffset, ByteBuffer dst) throws IOException {
    if (attachments.entries().contains(tensor)) {
      attachments.read(tensor, byteOffset, dst);
    } else {
      weights.read(tensor, byteOffset, dst);
    }
  }

  @Override
  public void close() throws IOException {
    OpenFiles.closeAll(List.<Closeable>of(weights::close, files));
  }
}
