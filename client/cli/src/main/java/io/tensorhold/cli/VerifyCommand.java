package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Compares tensors byte by byte. */
@Command(
    name = "verify",
    mixinStandardHelpOptions = true,
    description =
        "Compare the tensors of two files, or of a file and a stored or archived model, by SHA-256;"
            + " or check all blocks of an archive's checkpoint.",
    footer = {
      "",
      "Exit status 1: a tensor differs or is missing, or a block is lost or damaged.",
      "",
      "Examples:",
      "  tensorhold verify model.safetensors exported.safetensors",
      "  tensorhold verify model.onnx --model bert",
      "  tensorhold verify clicks/ --model clicks@monday",
      "  tensorhold verify bert.pt --model bert --archive /backups/models",
      "  tensorhold verify s3://backups/models --name epoch-1"
    })
final class VerifyCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(
      arity = "1..2",
      paramLabel = "FILE",
      description = "One or two files, or the archive of checkpoints.")
  private List<String> named = List.of();

  @Option(
      names = "--model",
      paramLabel = "NAME",
      description = "The stored model, or NAME@VERSION for a version of it.")
  private @Nullable String model;

  @Mixin private ArchivedModelOptions archived = new ArchivedModelOptions();

  private @Nullable ByteBuffer buffer;

  @Override
  public Integer call() throws Exception {
    if (archived.hasArchive() && model == null) {
      throw new CliFailure("--archive goes with --model NAME, the model of it to compare with");
    }
    if (named.size() == 1 && model == null) {
      return archive(named.getFirst());
    }
    List<Path> files = named.stream().map(Path::of).toList();
    if ((files.size() == 2) == (model != null)) {
      throw new CliFailure("verify takes two files, one file and --model NAME, or an archive");
    }
    Map<String, Codec> codecs = new HashMap<>();
    Map<String, String> left = digests(files.getFirst(), codecs);
    Map<String, String> right =
        model == null ? digests(files.get(1), codecs) : digests(model, codecs);
    if (!left.equals(right) && named.stream().filter(one -> one.endsWith(".gguf")).count() == 1) {
      Output.error(
          "names and bytes are compared: a GGUF export can have llama.cpp's names, and quantized blocks where other files have values");
    }
    return report(left, right);
  }

  private int archive(String where) throws IOException {
    if (Files.isRegularFile(Path.of(where))) {
      throw new CliFailure(where + " is a file: name another to compare it with, or --model NAME");
    }
    try (Archive archive = archived.open(where)) {
      String name = archived.checkpoint(archive);
      List<Archive.Held> held = archive.contents(name);
      long bytes = held.stream().mapToLong(Archive.Held::bytes).sum();
      long blocks = held.stream().mapToLong(Archive.Held::blocks).sum();
      try (Progress progress = new Progress("verify", bytes)) {
        archive.verify(name, archived.lanes(), progress::add);
      }
      globals
          .output()
          .print(
              Map.of("name", name, "whole", true, "blocks", blocks, "bytes", bytes),
              () ->
                  Output.line(
                      blocks == 1
                          ? "%s: its %s block is whole, %s"
                          : "%s: all %s blocks are whole, %s",
                      name,
                      Output.count(blocks),
                      Output.bytes(bytes)));
    }
    return 0;
  }

  private int report(Map<String, String> left, Map<String, String> right) {
    Map<String, String> all = new TreeMap<>(left);
    right.forEach(all::putIfAbsent);
    List<Map<String, Object>> tensors = new ArrayList<>();
    List<List<String>> rows = new ArrayList<>();
    int same = 0;
    for (String name : all.keySet()) {
      String a = left.getOrDefault(name, "missing");
      String b = right.getOrDefault(name, "missing");
      boolean equal = a.equals(b);
      same += equal ? 1 : 0;
      Map<String, Object> entry = new LinkedHashMap<>();
      entry.put("name", name);
      entry.put("equal", equal);
      entry.put("sha256", a);
      if (!equal) {
        entry.put("sha256_other", b);
      }
      tensors.add(entry);
      rows.add(List.of(equal ? "same" : "DIFFERS", name, equal ? a : a + " / " + b));
    }
    boolean equal = same == all.size();
    String verdict =
        "%d of %d %s byte-identical"
            .formatted(same, all.size(), all.size() == 1 ? "tensor is" : "tensors are");
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("equal", equal);
    document.put("tensors", tensors);
    globals
        .output()
        .print(
            document,
            () -> {
              Output.table(List.of("", "TENSOR", "SHA-256"), rows);
              Output.line("%s", verdict);
            });
    return equal ? 0 : 1;
  }

  /**
   * Digests of a file. It is closed before the other side is opened: the description of one can
   * take most of the heap.
   *
   * @param codecs receives the codec of each tensor
   */
  private Map<String, String> digests(Path file, Map<String, Codec> codecs) throws IOException {
    try (FileSource source = FileSource.open(file)) {
      source.model().tensors().forEach(tensor -> codecs.put(tensor.name(), tensor.codec()));
      return digests(source, codecs);
    }
  }

  private Map<String, String> digests(String name, Map<String, Codec> codecs) throws IOException {
    if (archived.hasArchive()) {
      try (Archive archive = archived.open()) {
        return digests(archived.model(archive, archived.checkpoint(archive), name), codecs);
      }
    }
    if (archived.hasCheckpoint()) { // scripts of earlier releases may have it: it is not refused
      System.err.println("--name is ignored without --archive: this is the model on the servers");
    }
    try (TensorholdClient client = globals.connect()) {
      return digests(ModelAt.of(client, name).fixed(client).source(client), codecs);
    }
  }

  /** Digests of a model: of each tensor as stored if the file has that codec, else in its dtype. */
  private Map<String, String> digests(ModelSource source, Map<String, Codec> codecs) {
    Map<String, String> digests = new HashMap<>();
    for (Map.Entry<String, Parameter> part : ModelDifference.parts(source.model()).entrySet()) {
      String name = part.getKey();
      Parameter p = part.getValue();
      if (p.isTable()) {
        digests.put(name, RowsDigest.of(source, source.model().table(name)));
      } else {
        Codec codec = p.codec() == codecs.get(p.name()) ? p.codec() : Codec.nativeOf(p.dtype());
        digests.put(name, digest(source, p, codec));
      }
    }
    return digests;
  }

  /** SHA-256 of a tensor's bytes, followed by its dtype, shape and codec. */
  private String digest(ModelSource source, Parameter tensor, Codec codec) {
    if (buffer == null) {
      buffer = ByteBuffer.allocateDirect(ModelExporter.CHUNK_BYTES);
    }
    MessageDigest sha = RowsDigest.sha256();
    for (long at = 0; at < tensor.bytes(codec); at += buffer.capacity()) {
      sha.update(source.read(tensor, codec, at, buffer.clear()).flip());
    }
    // GGUF does not record the dtype that blocks were quantized from: they are read as F32.
    boolean quantized = codec == Codec.Q8_0 || codec == Codec.Q4_0;
    String type = (quantized ? DType.F32 : tensor.dtype()) + " " + tensor.shape();
    String as = codec == Codec.nativeOf(tensor.dtype()) ? "" : " as " + codec.label();
    return HexFormat.of().formatHex(sha.digest()) + " " + type + as;
  }
}
