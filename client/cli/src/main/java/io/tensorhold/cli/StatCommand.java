package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.ElementSummary;
import io.tensorhold.numerics.Slice;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Shows statistics of tensors. */
@Command(
    name = "stat",
    mixinStandardHelpOptions = true,
    description =
        "Show norm, mean, extremes and share of zeros of a model's tensors, or of one with a"
            + " histogram. Every element is read.",
    footer = {
      "",
      "Examples:",
      "  tensorhold stat bert",
      "  tensorhold stat bert/pooler.dense.weight",
      "  tensorhold stat 'bert@epoch-1/pooler.dense.weight[0:3]'",
      "  tensorhold stat --file model.safetensors",
      "  tensorhold stat bert --archive /backups/models --name epoch-1"
    })
final class StatCommand implements Callable<Integer> {
  /** Bins of a histogram from zero to the power of two that no element exceeds. */
  private static final int BINS = 8;

  /** What is shown of each tensor, by its name in JSON. */
  private static final List<String> SHOWN = List.of("norm", "mean", "std", "min", "max");

  @Mixin private Globals globals = new Globals();

  @Parameters(
      paramLabel = "MODEL[@VERSION][/TENSOR]",
      description = "What to read; a slice of a tensor stands in brackets.")
  private String what = "";

  @Mixin private ArchivedModelOptions archived = new ArchivedModelOptions();

  @Option(names = "--file", description = "What to read is a checkpoint: a file or a folder.")
  private boolean file;

  @Override
  public Integer call() throws IOException {
    if (file && archived.given()) {
      throw new CliFailure("stat reads a file or an archive: leave --file or --archive out");
    } else if (file) {
      try (FileSource source = FileSource.open(Path.of(what))) {
        show(source, TensorAt.in(new ModelAt(source.model(), null), ""));
      }
    } else if (archived.given()) {
      try (Archive archive = archived.open()) {
        var found = archived.find(archive, archived.checkpoint(archive), what);
        show(found.source(), found.named());
      }
    } else {
      try (TensorholdClient client = globals.connect()) {
        TensorAt named = TensorAt.of(client, what).fixed(client);
        show(named.at().source(client), named);
      }
    }
    return 0;
  }

  private void show(ModelSource source, TensorAt named) {
    if (named.isTable()) {
      throw new CliFailure(
          "%s is a table: tensorhold count %s %1$s --histogram"
              .formatted(
                  Output.shellWord(named.requireName()),
                  Output.shellWord(named.at().model().name())));
    }
    List<Parameter> tensors =
        named.name() == null ? named.at().model().tensors() : List.of(named.parameter());
    ByteBuffer buffer = ByteBuffer.allocateDirect(ModelExporter.CHUNK_BYTES);
    List<Map<String, Object>> documents = new ArrayList<>();
    List<List<String>> rows = new ArrayList<>();
    Output output = globals.output();
    ElementSummary summary = new ElementSummary();
    long bytes =
        tensors.stream()
            .filter(tensor -> tensor.codec().computable())
            .mapToLong(tensor -> tensor.bytes(Codec.F32))
            .sum();
    try (Progress progress = new Progress("stat " + what, bytes)) {
      for (Parameter tensor : tensors) {
        Slice part = named.slice(tensor);
        Map<String, Object> document = new LinkedHashMap<>();
        document.put("tensor", tensor.name());
        document.put("dtype", tensor.dtype().name());
        document.put("shape", part.shape().dims());
        if (tensor.codec().computable()) {
          summary = new ElementSummary();
          if (part.elements() == tensor.elements()) {
            for (long at = 0; at < tensor.bytes(Codec.F32); at += buffer.capacity()) {
              source.read(tensor, Codec.F32, at, buffer.clear()).flip();
              summary.add(MemorySegment.ofBuffer(buffer));
              progress.add(buffer.limit());
            }
          } else {
            read(source, tensor, part, summary);
          }
          document.putAll(summary.document(part.elements()));
        }
        if (output.json()) { // both would be much for 100,000 tensors
          documents.add(document);
        } else {
          rows.add(row(tensor, part, document));
        }
      }
    }
    ElementSummary last = summary;
    output.print(
        documents,
        () -> {
          Output.table(
              List.of("TENSOR", "SHAPE", "NORM", "MEAN", "STD", "MIN", "MAX", "ZEROS", "NAN, INF"),
              rows);
          if (named.name() != null) {
            histogram(last);
          }
        });
  }

  private static void read(
      ModelSource source, Parameter tensor, Slice part, ElementSummary summary) {
    try (Arena arena = Arena.ofShared()) {
      MemorySegment values = arena.allocate(Float.BYTES * part.elements(), Float.BYTES);
      source.read(tensor, Codec.F32, part, values);
      summary.add(values);
    }
  }

  private static List<String> row(Parameter tensor, Slice part, Map<String, Object> document) {
    List<String> row = new ArrayList<>(List.of(tensor.name(), tensor.dtype() + "" + part.shape()));
    for (String name : SHOWN) {
      Number value = (Number) document.get(name);
      row.add(value == null ? "" : String.format(Locale.ROOT, "%.4g", value.doubleValue()));
    }
    long elements = count(document, "elements");
    row.add(
        elements == 0
            ? ""
            : String.format(Locale.ROOT, "%.1f%%", 100.0 * count(document, "zeros") / elements));
    row.add(elements == 0 ? "" : Output.count(count(document, "nonfinite")));
    return row;
  }

  private static long count(Map<String, Object> document, String name) {
    return document.get(name) instanceof Long count ? count : 0;
  }

  /** Bins of equal width; their bounds are some of those that the summary has. */
  private static void histogram(ElementSummary summary) {
    List<ElementSummary.Bin> bins = summary.bins();
    double largest =
        bins.stream().mapToDouble(bin -> Math.max(bin.least(), -bin.largest())).max().orElse(0);
    if (largest == 0) {
      return;
    }
    double width = 2 * Math.scalb(1.0, Math.getExponent(largest)) / BINS;
    TreeMap<Integer, Long> counts = new TreeMap<>();
    for (ElementSummary.Bin bin : bins) {
      counts.merge((int) Math.floor(bin.least() / width), bin.elements(), Long::sum);
    }
    Map<String, Long> named = new LinkedHashMap<>();
    for (int index = counts.firstKey(); index <= counts.lastKey(); index++) {
      named.put(
          String.format(Locale.ROOT, "%.4g to %.4g", index * width, (index + 1) * width),
          counts.getOrDefault(index, 0L));
    }
    CountCommand.bars("value", "elements", named);
  }
}
