package io.tensorhold.cli;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.UpdatedFile;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.nio.channels.FileChannel;
import java.nio.channels.WritableByteChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.function.LongFunction;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Pulls a tensor, or a slice of one, or what a file of the model lacks. */
@Command(
    name = "pull",
    mixinStandardHelpOptions = true,
    description =
        "Show a tensor, a slice of it or rows of a table, or write a tensor's bytes to a file; or"
            + " bring a file of the model from an older version to another, or to its present"
            + " state.",
    footer = {
      "",
      "Examples:",
      "  tensorhold pull bert/pooler.dense.bias",
      "  tensorhold pull 'bert/embeddings.word_embeddings.weight[0:2,:8]'",
      "  tensorhold pull bert@epoch-1/pooler.dense.bias --out bias.f32",
      "  tensorhold pull 'words/rows[17,42]'",
      "  tensorhold pull bert/pooler.dense.bias --max-staleness 500ms",
      "  tensorhold pull bert@epoch-2 --since epoch-1 --out bert.safetensors"
    })
final class PullCommand implements Callable<Integer> {

  @Mixin private Globals globals = new Globals();

  @Parameters(
      index = "0",
      paramLabel = "MODEL[@VERSION]",
      description =
          "The model; after a slash the tensor or table, and in brackets a slice as in numpy, or"
              + " keys of rows.")
  private String name = "";

  @Parameters(
      index = "1",
      arity = "0..1",
      paramLabel = "TENSOR",
      description = "The tensor, if not named above.")
  private @Nullable String tensor;

  @Option(names = "--slice", description = "Part of it, as in numpy: 0:10,:,3")
  private @Nullable String slice;

  @Option(names = "--out", description = "File for its bytes, row-major, in its own dtype.")
  private @Nullable Path out;

  @Option(
      names = "--since",
      paramLabel = "VERSION",
      description =
          "The .safetensors file of --out is the whole model as it was in this version: bring it up"
              + " to date. What has changed travels alone, and all of it is checked. The files of"
              + " tables that belong to it are written anew.")
  private @Nullable String since;

  @Option(
      names = "--max-staleness",
      paramLabel = "TIME",
      converter = TimeSpan.class,
      defaultValue = "0ms",
      description =
          "Let any replica answer that is at most so old: 500ms, 2s (default: only the leader,"
              + " which has everything).")
  private Duration maxStaleness = Duration.ZERO;

  @Override
  public Integer call() throws Exception {
    if (since != null && (tensor != null || out == null || slice != null)) {
      throw new CliFailure("pull takes MODEL/TENSOR, or MODEL --since VERSION --out FILE");
    }
    try (TensorholdClient client = globals.connect()) {
      if (since != null) {
        update(client, ModelAt.of(client, name), since, Objects.requireNonNull(out));
      } else if (tensor != null) {
        pull(client, new TensorAt(ModelAt.of(client, name), tensor, slice));
      } else {
        pull(client, TensorAt.of(client, name).withPart(slice));
      }
    }
    return 0;
  }

  private void update(TensorholdClient client, ModelAt given, String from, Path file)
      throws IOException {
    ConcurrentLoadCheck loads = ConcurrentLoadCheck.begin(client, given);
    loads.coverAllTensors();
    ModelAt named = given.fixed(client); // tensors and tables of one version, if a tag is moved
    try (Progress progress = new Progress("pull " + name, ModelExporter.bytes(named.model()))) {
      ModelTables tables = ModelTables.of(file, named.model());
      UpdatedFile done =
          client.versions(named.model()).update(file, from, named.version(), progress::add);
      tables.write(named.source(client));
      loads.end(file);
      Map<String, Object> document = new LinkedHashMap<>();
      document.put("name", name);
      document.put("file", file.toString());
      document.put("changed_blocks", done.blocks());
      document.put("received_bytes", done.received());
      document.put("bytes", done.bytes());
      document.put("seconds", progress.seconds());
      globals
          .output()
          .print(
              document,
              () ->
                  Output.line(
                      "%s: %s received for %s, %s had changed, in %.1f s",
                      file,
                      Output.bytes(done.received()),
                      Output.bytes(done.bytes()),
                      Output.count(done.blocks(), "block"),
                      progress.seconds()));
    }
  }

  private void pull(TensorholdClient client, TensorAt given) throws IOException {
    if (given.isTable()) {
      rows(client, given);
      return;
    }
    TensorAt named = given.fixed(client);
    try (Arena arena = Arena.ofShared()) {
      Parameter parameter = named.parameter();
      Slice part = named.slice(parameter);
      boolean numbers = parameter.codec().computable() && out == null;
      Codec codec = numbers ? Codec.F32 : Codec.nativeOf(parameter.dtype());
      MemorySegment bytes =
          arena.allocate(Math.max(1, codec.bytes(parameter.dtype(), part.elements())));
      MemorySegment target = bytes.asSlice(0, codec.bytes(parameter.dtype(), part.elements()));
      named.at().reader(client, maxStaleness).pull(parameter, part, codec, target);
      if (out != null) {
        try (FileChannel file =
            FileChannel.open(
                out,
                StandardOpenOption.CREATE,
                StandardOpenOption.TRUNCATE_EXISTING,
                StandardOpenOption.WRITE)) {
          write(target, file);
        }
      }
      show(parameter, part, target, numbers);
    }
  }

  /** Writes memory of any size; a buffer has less than 2 GiB. */
  static void write(MemorySegment bytes, WritableByteChannel file) throws IOException {
    long at = 0;
    while (at < bytes.byteSize()) {
      long length = Math.min(ModelExporter.CHUNK_BYTES, bytes.byteSize() - at);
      at += file.write(bytes.asSlice(at, length).asByteBuffer());
    }
  }

  private void rows(TensorholdClient client, TensorAt named) {
    String table = named.requireName();
    if (named.part() == null || out != null) {
      throw new CliFailure(
          "%s is a table: name keys, as in 'MODEL/%1$s[17,42]', or see tensorhold export-table"
              .formatted(table));
    }
    List<String> keys = List.of(named.part().split("\\s*,\\s*", -1));
    new PullRowsCommand(globals, named.at().label(), table, keys).show(client, named.at());
  }

  private void show(Parameter parameter, Slice part, MemorySegment values, boolean numbers) {
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("tensor", parameter.name());
    document.put("dtype", parameter.dtype().name());
    document.put("codec", parameter.codec().label());
    document.put("shape", part.shape().dims());
    document.put("bytes", values.byteSize());
    double sum = 0;
    float smallest = Float.POSITIVE_INFINITY;
    float largest = Float.NEGATIVE_INFINITY;
    ValueLayout.OfFloat f32 = ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
    for (long i = 0; numbers && i < part.elements(); i++) {
      float value = values.get(f32, 4 * i);
      sum += value;
      smallest = Math.min(smallest, value);
      largest = Math.max(largest, value);
    }
    LongFunction<?> elements =
        numbers ? i -> values.get(f32, 4 * i) : TensorText.rawElements(parameter.dtype(), values);
    if (out == null && elements != null) {
      document.put("values", LongStream.range(0, part.elements()).mapToObj(elements).iterator());
    }
    double mean = sum / Math.max(1, part.elements());
    float low = smallest;
    float high = largest;
    globals
        .output()
        .print(
            document,
            () -> {
              Output.line(
                  "%s %s%s stored as %s, %s",
                  parameter.name(),
                  parameter.dtype(),
                  part.shape(),
                  parameter.codec().label(),
                  Output.bytes(values.byteSize()));
              if (numbers && part.elements() > 0) {
                Output.line("min %g  mean %g  max %g", low, mean, high);
                TensorText.lines(part.shape(), i -> values.get(f32, 4 * i))
                    .forEach(line -> Output.line("%s", line));
              } else if (out == null && part.elements() > 0) {
                if (elements == null) {
                  Output.line(
                      "values of %s are not shown; --out FILE writes their bytes",
                      parameter.dtype());
                } else {
                  TensorText.lines(part.shape(), elements).forEach(line -> Output.line("%s", line));
                }
              }
              if (out != null) {
                Output.line("written to %s", out);
              }
            });
  }
}
