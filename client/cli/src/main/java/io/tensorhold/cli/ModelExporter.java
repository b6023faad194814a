package io.tensorhold.cli;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.CheckpointWriter;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.GgufWriter;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.SelectedCheckpoint.Rename;
import io.tensorhold.client.checkpoint.ShardedSafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.checkpoint.TorchWriter;
import io.tensorhold.client.gguf.TransformersGguf;
import io.tensorhold.numerics.Codec;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.LongConsumer;

/** Writes the tensors of a model to a file of the format that its name says, or to a folder. */
final class ModelExporter {
  /** Names of files, as a regular expression. */
  static final String FILES = ".*\\.(safetensors|pt|pth|bin|gguf|onnx)";

  /** Bytes to read of a source at once, for a good rate within bounded memory. */
  static final int CHUNK_BYTES = 32 << 20;

  private final ModelSource source;
  private final ModelHandle model;
  private final LongConsumer progress;
  private final List<Rename> renames;
  private final Runnable whenRead;

  /** Every name with its tensor: first those that have bytes. */
  private final Map<String, Parameter> named = new LinkedHashMap<>();

  private final List<TensorSpec> specs = new ArrayList<>();
  private final List<TensorAlias> aliases = new ArrayList<>();

  /**
   * @param progress told how many bytes were written
   */
  ModelExporter(ModelSource source, LongConsumer progress) {
    this(source, progress, List.of(), () -> {});
  }

  /**
   * The same with other names in the file.
   *
   * @param whenRead may still fail the export, before any file is replaced
   */
  ModelExporter(
      ModelSource source, LongConsumer progress, List<Rename> renames, Runnable whenRead) {
    this.whenRead = whenRead;
    this.source = source;
    this.model = source.model();
    this.progress = progress;
    this.renames = renames;
    model.tensors().forEach(p -> name(p.name(), p));
    model.aliases().forEach(this::name);
    named.forEach((name, p) -> specs.add(new TensorSpec(name, p.dtype(), p.shape())));
    model
        .aliases()
        .forEach(
            (name, p) ->
                aliases.add(
                    new TensorAlias(renamed(name), renamed(p.tensor().name()), p.firstElement())));
  }

  private void name(String name, Parameter parameter) {
    if (named.put(renamed(name), parameter) != null) {
      throw new CliFailure("--rename gives two tensors the name " + quote(renamed(name)));
    }
  }

  private String renamed(String name) {
    String renamed = name;
    for (Rename rule : renames) {
      renamed = rule.apply(renamed);
    }
    return renamed;
  }

  /** Refuses what would leave rows out. */
  static void requireFolder(ModelHandle model, Path target) {
    if (!model.tables().isEmpty() && target.toString().matches(FILES)) {
      throw new CliFailure(
          "%s has tables (%s), whose rows go to files of their own: name a folder instead of %s"
              .formatted(model.name(), TableText.names(model), target));
    }
  }

  /** Writes the model, each table as a safetensors file. */
  void write(Path target, long shardBytes) throws IOException {
    write(target, shardBytes, ".safetensors");
  }

  /**
   * Writes the model; one with tables always to a folder.
   *
   * @param shardBytes largest size of a file of a folder; 0: one file
   * @param ending of the names of tables' files
   */
  void write(Path target, long shardBytes, String ending) throws IOException {
    requireFolder(model, target);
    String name = target.toString();
    Map<String, String> metadata = new HashMap<>(model.model().getSpec().getMetadataMap());
    if (shardBytes > 0 || Files.isDirectory(target) || !model.tables().isEmpty()) {
      FolderExport.locked(target, () -> writeFolder(target, shardBytes, ending));
    } else if (FolderExport.isUploaded(model) && specs.isEmpty()) {
      throw noTensors();
    } else if (name.endsWith(".safetensors")) {
      copy(SafetensorsWriter.create(target, specs, aliases, metadata), () -> {});
    } else if (name.endsWith(".pt") || name.endsWith(".pth") || name.endsWith(".bin")) {
      copy(TorchWriter.create(target, specs, aliases), () -> {});
    } else if (name.endsWith(".gguf")) {
      GgufExport file = GgufExport.of(target, source, named);
      copy(GgufWriter.create(target, file.entries(), file.stored()), file.tensors(), () -> {});
    } else {
      throw new CliFailure(
          target
              + ": unknown kind of file; known are *.safetensors, *.pt, *.pth, *.bin, *.gguf,"
              + " *.onnx, and a folder: one that is there, or a name with / at its end");
    }
  }

  private void writeFolder(Path target, long shardBytes, String ending) throws IOException {
    FolderExport folder = new FolderExport(source, target, progress);
    if (FolderExport.isUploaded(model) && shardBytes == 0 && renames.isEmpty()) {
      folder.writeUploaded(List.of(), whenRead);
      return;
    }
    if (FolderExport.isUploaded(model) && specs.isEmpty()) {
      throw noTensors();
    }
    Map<String, String> tables = ModelTables.names(model, ending);
    long most = shardBytes == 0 ? Long.MAX_VALUE : shardBytes;
    FolderLayout layout = layout(tables);
    folder.writeAllWith(
        tables,
        List.of(),
        whenFetched -> {
          var writer = ShardedSafetensorsWriter.create(target, most, specs, aliases, layout);
          copy(
              writer,
              () -> {
                writer.prepare();
                whenFetched.run();
              });
        });
  }

  /** The weights of a folder as one file, which leaves older parts beside it alone. */
  FolderExport.Weights asOneFile(Path file, Map<String, String> tables) {
    return whenFetched -> {
      var writer = SafetensorsWriter.create(file, specs, aliases, layout(tables).metadata());
      copy(
          writer,
          () -> {
            writer.prepare();
            whenFetched.run();
          });
    };
  }

  private FolderLayout layout(Map<String, String> tables) {
    Map<String, String> metadata = new HashMap<>(model.model().getSpec().getMetadataMap());
    metadata.putAll(tables);
    return FolderLayout.of(metadata, model.attachments().keySet());
  }

  private CliFailure noTensors() {
    return new CliFailure(
        "%s was uploaded without weights in safetensors: its files can only be written to a folder, as they are"
            .formatted(model.name()));
  }

  /** Copies the tensors that have bytes of their own, in their own dtypes. */
  private void copy(CheckpointWriter writer, FolderExport.Step whenFetched) throws IOException {
    copy(
        writer,
        model.tensors().stream()
            .map(p -> new Tensor(renamed(p.name()), p, Codec.nativeOf(p.dtype()), 0))
            .toList(),
        whenFetched);
  }

  /**
   * A tensor of the file, and the parameter and codec of its bytes.
   *
   * @param heads whose rows are interleaved for GGUF; 0: none are
   */
  record Tensor(String name, Parameter parameter, Codec codec, int heads) {
    private long bytes() {
      return parameter.bytes(codec);
    }

    private int headBytes() {
      long bytes = heads == 0 ? 0 : bytes() / heads;
      if (bytes > CHUNK_BYTES) {
        throw new CliFailure(
            "bytes of a head of %s: value=%d limit=%d; check num_attention_heads in config.json"
                .formatted(quote(name), bytes, CHUNK_BYTES));
      }
      return (int) bytes;
    }
  }

  /** A part of a tensor, as much as is pulled at once; it has whole heads. */
  private record Piece(Tensor tensor, long at, int bytes) {
    ByteBuffer read(ModelSource source, ByteBuffer buffer) {
      source.read(tensor.parameter, tensor.codec, at, buffer.clear().limit(bytes)).flip();
      if (tensor.headBytes() > 0) {
        int rowBytes = (int) (tensor.bytes() / tensor.parameter.shape().dim(0));
        TransformersGguf.interleave(buffer, tensor.headBytes(), rowBytes);
      }
      return buffer;
    }
  }

  /** Writes each piece while the next one is on its way. */
  private void copy(CheckpointWriter writer, List<Tensor> tensors, FolderExport.Step whenFetched)
      throws IOException {
    try (writer;
        ExecutorService pulls = Executors.newVirtualThreadPerTaskExecutor()) {
      List<Piece> pieces = pieces(tensors);
      ByteBuffer[] buffers = {
        ByteBuffer.allocateDirect(CHUNK_BYTES), ByteBuffer.allocateDirect(CHUNK_BYTES)
      };
      Future<ByteBuffer> next = null;
      for (int i = 0; i <= pieces.size(); i++) {
        Future<ByteBuffer> coming = next;
        if (i < pieces.size()) {
          Piece piece = pieces.get(i);
          ByteBuffer buffer = buffers[i % 2];
          next = pulls.submit(() -> piece.read(source, buffer));
        }
        if (coming != null) {
          Piece piece = pieces.get(i - 1);
          ByteBuffer bytes = arrived(coming);
          progress.accept(bytes.remaining());
          writer.write(piece.tensor.name, piece.at, bytes);
        }
      }
      whenRead.run();
      whenFetched.run();
      writer.finish();
    }
  }

  private static List<Piece> pieces(List<Tensor> tensors) {
    List<Piece> pieces = new ArrayList<>();
    for (Tensor tensor : tensors) {
      long bytes = tensor.bytes();
      int unit = Math.max(1, tensor.headBytes());
      int most = CHUNK_BYTES / unit * unit;
      for (long at = 0; at < bytes; at += most) {
        pieces.add(new Piece(tensor, at, (int) Math.min(most, bytes - at)));
      }
    }
    return pieces;
  }

  private static ByteBuffer arrived(Future<ByteBuffer> coming) {
    try {
      return coming.get();
    } catch (ExecutionException e) {
      throw e.getCause() instanceof RuntimeException known
          ? known
          : new IllegalStateException(e.getCause());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new CliFailure("interrupted");
    }
  }

  /** Bytes that will be written, but for GGUF's blocks and its copies of aliases. */
  static long bytes(ModelHandle model) {
    return model.parameters().stream().mapToLong(ModelExporter::bytes).sum();
  }

  /** Bytes of a tensor in its own dtype. */
  static long bytes(Parameter tensor) {
    return tensor.bytes(Codec.nativeOf(tensor.dtype()));
  }
}
