package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Table;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.InitializerSpec;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/**
 * What differs between two models, or two states of one: tensors, tables and files of the same
 * name, and those that one of them has alone. Every element is read.
 */
final class ModelDifference {
  private final ModelSource left;
  private final String leftLabel;
  private final ModelSource right;
  private final String rightLabel;
  private final ByteBuffer mine = newBuffer();
  private final ByteBuffer theirs = newBuffer();
  private final List<Map<String, Object>> documents = new ArrayList<>();
  private final List<List<String>> rows = new ArrayList<>();

  ModelDifference(ModelSource left, String leftLabel, ModelSource right, String rightLabel) {
    this.left = left;
    this.leftLabel = leftLabel;
    this.right = right;
    this.rightLabel = rightLabel;
  }

  private static ByteBuffer newBuffer() {
    return ByteBuffer.allocateDirect(ModelExporter.CHUNK_BYTES).order(ByteOrder.LITTLE_ENDIAN);
  }

  /** Tensors, tables and aliases by name. */
  static Map<String, Parameter> parts(ModelHandle model) {
    Map<String, Parameter> parts = new LinkedHashMap<>(model.aliases());
    model.parameters().forEach(parameter -> parts.put(parameter.name(), parameter));
    return parts;
  }

  /** Chooses f32 for tensors that servers compute with, and their own dtype for the others. */
  private static Codec asNumbers(Parameter tensor) {
    return tensor.codec().computable() ? Codec.F32 : Codec.nativeOf(tensor.dtype());
  }

  void print(Output output) {
    Map<String, Parameter> first = parts(left.model());
    Map<String, Parameter> second = parts(right.model());
    Set<String> names = new TreeSet<>(first.keySet());
    names.addAll(second.keySet());
    // An alias that both have alike differs only where its tensor does.
    Set<AliasSpec> aliases = Set.copyOf(left.model().model().getSpec().getAliasesList());
    right.model().model().getSpec().getAliasesList().stream()
        .filter(aliases::contains)
        .forEach(alias -> names.remove(alias.getName()));
    long bytes = left.model().tensors().stream().mapToLong(p -> p.bytes(asNumbers(p))).sum();
    try (Progress progress = new Progress("diff", bytes)) {
      for (String name : names) {
        compare(name, first.get(name), second.get(name), progress);
      }
    }
    List<FileDifference> files = FileDifference.between(left, leftLabel, right, rightLabel);
    output.print(
        documents,
        () -> {
          if (rows.isEmpty() && files.isEmpty()) {
            Output.line("%s and %s are the same", leftLabel, rightLabel);
          } else if (!rows.isEmpty()) {
            Output.table(List.of("TENSOR", "CHANGED", "LARGEST CHANGE", "RELATIVE CHANGE"), rows);
          }
          FileDifference.print(files);
        });
  }

  private void compare(
      String name, @Nullable Parameter first, @Nullable Parameter second, Progress progress) {
    if (first == null || second == null) {
      add(name, "only in " + (first == null ? rightLabel : leftLabel), null, null);
    } else if (first.isTable() && second.isTable()) {
      tables(name, left.model().table(name), right.model().table(name));
    } else if (!first.isTable() && !second.isTable() && type(first).equals(type(second))) {
      values(name, first, second, progress);
    } else {
      add(name, "%s, not %s".formatted(shown(second), shown(first)), null, null);
    }
  }

  private void tables(String name, Table before, Table after) {
    boolean described = !(left instanceof FileSource || right instanceof FileSource);
    if (!RowsDigest.of(left, before).equals(RowsDigest.of(right, after))) {
      add(name, "rows", null, null);
    } else if (described && before.dim() != after.dim()) {
      add(name, "rows of %d, not %d".formatted(after.dim(), before.dim()), null, null);
    } else if (described && !unwritten(before).equals(unwritten(after))) {
      add(name, "the initializer of unwritten rows", null, null);
    }
  }

  /** What decides the rows of a table that were never written. */
  private static InitializerSpec unwritten(Table table) {
    InitializerSpec.Builder spec = table.table().getInitializer().toBuilder();
    spec.setKind(spec.getKind().isEmpty() ? "zeros" : spec.getKind());
    boolean random = !Set.of("zeros", "constant").contains(spec.getKind());
    return spec.setSeed(random ? TableFile.seed(table) : 0).build();
  }

  /**
   * What has to be the same for elements to be compared: numbers are, whatever they are stored in.
   */
  private static String type(Parameter tensor) {
    return (tensor.codec().computable() ? "numbers" : tensor.dtype()) + " " + tensor.shape();
  }

  private static String shown(Parameter part) {
    return part.isTable() ? "a table" : part.dtype() + "" + part.shape();
  }

  private void values(String name, Parameter before, Parameter after, Progress progress) {
    Codec codec = asNumbers(before);
    boolean numbers = codec.computable();
    long bytes = before.bytes(codec);
    long changed = 0;
    double largest = 0;
    double squares = 0;
    double norm = 0;
    for (long at = 0; at < bytes; at += mine.capacity()) {
      left.read(before, codec, at, mine.clear()).flip();
      right.read(after, codec, at, theirs.clear());
      int length = mine.limit();
      for (int i = 0; i < length; i += numbers ? Float.BYTES : 1) {
        if (!numbers) {
          changed += mine.get(i) == theirs.get(i) ? 0 : 1;
          continue;
        }
        float x = mine.getFloat(i);
        float y = theirs.getFloat(i);
        norm += Float.isFinite(x) ? (double) x * x : 0;
        if (x != y && !(Float.isNaN(x) && Float.isNaN(y))) {
          double change = Math.abs((double) y - x);
          changed++;
          largest = Math.max(largest, change);
          squares += change * change;
        }
      }
      progress.add(length);
    }
    if (changed > 0) {
      String of = Output.count(numbers ? bytes / Float.BYTES : bytes) + (numbers ? "" : " bytes");
      add(
          name,
          Output.count(changed) + " of " + of,
          numbers ? largest : null,
          numbers ? Math.sqrt(squares / norm) : null);
    }
  }

  private void add(
      String name, String changed, @Nullable Double largest, @Nullable Double relative) {
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("tensor", name);
    document.put("changed", changed);
    document.put("largest_change", largest);
    document.put("relative_change", relative);
    documents.add(document);
    rows.add(List.of(name, changed, figure(largest), figure(relative)));
  }

  private static String figure(@Nullable Double value) {
    return value == null ? "" : String.format(Locale.ROOT, "%.3g", value);
  }
}
