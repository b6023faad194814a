package io.tensorhold.cli;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.SafetensorsFiles;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.wire.FileNames;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.function.LongConsumer;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Writes files of a model into a folder as they came, each under its name once it is whole. */
final class FolderExport {
  private static final int PIECE_BYTES = 8 << 20;

  /** The only hidden files that are written: others, such as .bashrc, could be run. */
  private static final Set<String> HARMLESS = Set.of(".gitattributes", ".gitignore");

  private final StoredTensors stored;
  private final ModelHandle model;
  private final Path folder;
  private final LongConsumer progress;

  /** What the names of the weights' files begin with. */
  private final String weights;

  FolderExport(Reader reader, ModelHandle model, Path folder, LongConsumer progress) {
    this.stored = new StoredTensors(reader, model);
    this.model = model;
    this.folder = folder;
    this.progress = progress;
    this.weights = weights(model);
  }

  /** Writes all attachments, but those that readers would take for a part of the weights. */
  void writeAttachments() throws IOException {
    boolean uploaded = model.model().getSpec().getFilesCount() > 0;
    List<String> hidden = new ArrayList<>();
    for (Map.Entry<String, Parameter> attachment : model.attachments().entrySet()) {
      String name = attachment.getKey();
      if (name.equals(GgufExport.ENTRIES) || (uploaded && isAsWeights(name))) {
        continue;
      }
      if (uploaded && isHidden(name)) {
        hidden.add(quote(name));
        continue;
      }
      if (!uploaded
          && (name.startsWith(".") || (!name.contains("/") && name.contains("safetensors")))) {
        throw notBeside(name);
      }
      write(name, ByteString.EMPTY, List.of(attachment.getValue()), _ -> {});
    }
    if (!hidden.isEmpty()) {
      Output.error("left out: hidden files: " + String.join(", ", hidden));
    }
  }

  private static boolean isHidden(String path) {
    return Stream.of(path.split("/"))
        .anyMatch(part -> part.startsWith(".") && !HARMLESS.contains(part));
  }

  /** Paths of the files that an export of a model to a folder has, but for its tables. */
  static Set<String> files(ModelHandle model) {
    Set<String> files = new TreeSet<>(model.attachments().keySet());
    model.uploadedWeights().forEach(file -> files.add(file.getName()));
    if (model.uploadedWeights().isEmpty() && !model.tensors().isEmpty()) {
      files.add(weights(model) + ".safetensors");
    }
    files.removeIf(path -> !FileNames.isInside(path) || isHidden(path));
    return files;
  }

  private static String weights(ModelHandle model) {
    return FolderLayout.of(model.model().getSpec().getMetadataMap(), model.attachments().keySet())
        .weights();
  }

  private boolean isAsWeights(String name) {
    return name.matches(
        Pattern.quote(weights) + "(-\\d+-of-\\d+)?\\.safetensors(\\.index\\.json)?");
  }

  private CliFailure notBeside(String name) {
    return new CliFailure(
        "%s has an attachment %s, which is no name of a file beside weights"
            .formatted(model.name(), quote(name)));
  }

  /**
   * Writes the weights in the files that they were uploaded in. As with other exports, nobody reads
   * files of this and of an earlier one: the index goes first and comes last.
   */
  void writeUploadedWeights() throws IOException {
    String whole = weights + ".safetensors";
    String index = whole + ".index.json";
    boolean replaces = !model.uploadedWeights().isEmpty();
    if (replaces) {
      Files.deleteIfExists(folder.resolve(index));
    }
    List<String> written = new ArrayList<>();
    for (UploadedFile file : model.uploadedWeights()) {
      List<Parameter> tensors = file.getTensorsList().stream().map(model::parameter).toList();
      write(file.getName(), file.getHead(), tensors, progress);
      written.add(file.getName());
    }
    for (String name : model.attachments().keySet().stream().sorted().toList()) {
      if (isAsWeights(name)) { // the index is the last of them
        write(name, ByteString.EMPTY, List.of(model.attachments().get(name)), _ -> {});
      }
    }
    if (replaces && !written.contains(whole)) {
      Files.deleteIfExists(folder.resolve(whole));
    }
  }

  /**
   * Points an index to the one file of all tensors, if the folder has an index or parts besides it.
   * vLLM and SGLang read the files that an index names, and without one all that there are.
   */
  void redirectIndex() throws IOException {
    String whole = weights + ".safetensors";
    String index = whole + ".index.json";
    boolean parts;
    try (Stream<Path> files = Files.list(folder)) {
      parts =
          files
              .map(file -> file.getFileName().toString())
              .anyMatch(name -> isAsWeights(name) && !name.equals(whole));
    }
    if (parts && files(model).contains(whole)) {
      List<TensorSpec> tensors =
          model.tensors().stream()
              .map(p -> new TensorSpec(p.name(), p.dtype(), p.shape()))
              .toList();
      byte[] content = new SafetensorsFiles(Map.of(whole, tensors)).index(Map.of());
      write(index, ByteString.copyFrom(content), List.of(), _ -> {});
    }
  }

  private void write(String name, ByteString head, List<Parameter> parts, LongConsumer told)
      throws IOException {
    if (!FileNames.isInside(name)
        || (!head.isEmpty() && !isAsWeights(name) && !name.matches("[^./][^/]*\\.safetensors"))) {
      throw notBeside(name);
    }
    Path file = folder.resolve(name);
    Files.createDirectories(file.resolveSibling("."));
    // Not createTempFile, whose files only their owner can read, whatever the umask says.
    Path temporary = file.resolveSibling(".%s.tmp".formatted(UUID.randomUUID()));
    try {
      try (FileChannel out =
          FileChannel.open(temporary, StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE)) {
        writeAll(out, head.asReadOnlyByteBuffer());
        long largest = parts.stream().mapToLong(FolderExport::bytes).max().orElse(0);
        ByteBuffer piece = ByteBuffer.allocate((int) Math.min(PIECE_BYTES, largest));
        for (Parameter part : parts) {
          for (long at = 0; at < bytes(part); at += piece.limit()) {
            stored.read(
                part, at, piece.clear().limit((int) Math.min(piece.capacity(), bytes(part) - at)));
            writeAll(out, piece.flip());
            told.accept(piece.limit());
          }
        }
        out.force(false);
      }
      Files.move(temporary, file, StandardCopyOption.REPLACE_EXISTING);
    } finally {
      Files.deleteIfExists(temporary);
    }
  }

  private static long bytes(Parameter part) {
    return part.bytes(Codec.nativeOf(part.dtype()));
  }

  private static void writeAll(FileChannel out, ByteBuffer bytes) throws IOException {
    while (bytes.hasRemaining()) {
      out.write(bytes);
    }
  }
}
