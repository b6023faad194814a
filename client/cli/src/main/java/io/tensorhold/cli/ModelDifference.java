package io.tensorhold.cli;

import io.tensorhold.cli.ModelSource.Part;
import io.tensorhold.cli.ModelSource.Rows;
import io.tensorhold.cli.ModelSource.Tensor;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.AliasSpec;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.time.Duration;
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
  private final TensorholdClient client;
  private final ModelAt left;
  private final ModelAt right;
  private final List<Map<String, Object>> documents = new ArrayList<>();
  private final List<List<String>> rows = new ArrayList<>();

  ModelDifference(TensorholdClient client, ModelAt left, ModelAt right) {
    this.client = client;
    this.left = left;
    this.right = right;
  }

  void print(Output output) throws IOException {
    Map<String, Part> first = source(left).parts();
    Map<String, Part> second = source(right).parts();
    Set<String> names = new TreeSet<>(first.keySet());
    names.addAll(second.keySet());
    // An alias that both have alike differs only where its tensor does.
    Set<AliasSpec> aliases = Set.copyOf(left.model().model().getSpec().getAliasesList());
    right.model().model().getSpec().getAliasesList().stream()
        .filter(aliases::contains)
        .forEach(alias -> names.remove(alias.getName()));
    long bytes =
        left.model().tensors().stream().mapToLong(p -> p.bytes(ModelSource.asNumbers(p))).sum();
    try (Progress progress = new Progress("diff", bytes)) {
      for (String name : names) {
        compare(name, first.get(name), second.get(name), progress);
      }
    }
    List<FileDifference> files = FileDifference.between(client, left, right);
    output.print(
        documents,
        () -> {
          if (rows.isEmpty() && files.isEmpty()) {
            Output.line("%s and %s are the same", left.label(), right.label());
          } else if (!rows.isEmpty()) {
            Output.table(List.of("TENSOR", "CHANGED", "LARGEST CHANGE", "RELATIVE CHANGE"), rows);
          }
          FileDifference.print(files);
        });
  }

  private ModelSource source(ModelAt at) {
    return ModelSource.of(at.model(), at.reader(client, Duration.ZERO), ModelSource::asNumbers);
  }

  private void compare(String name, @Nullable Part first, @Nullable Part second, Progress progress)
      throws IOException {
    if (first == null || second == null) {
      add(name, "only in " + (first == null ? right : left).label(), null, null);
    } else if (first instanceof Rows before && second instanceof Rows after) {
      if (!before.digest().equals(after.digest())) {
        add(name, "rows", null, null);
      }
    } else if (first instanceof Tensor before
        && second instanceof Tensor after
        && type(before).equals(type(after))) {
      values(name, before, after, progress);
    } else {
      add(name, "%s, not %s".formatted(shown(second), shown(first)), null, null);
    }
  }

  /**
   * What has to be the same for elements to be compared: numbers are, whatever they are stored in.
   */
  private static String type(Tensor tensor) {
    var entry = tensor.entry();
    return (entry.codec().computable() ? "numbers" : entry.dtype()) + " " + entry.shape();
  }

  private static String shown(Part part) {
    return part instanceof Tensor t ? t.entry().dtype() + "" + t.entry().shape() : "a table";
  }

  private void values(String name, Tensor before, Tensor after, Progress progress)
      throws IOException {
    boolean numbers = before.entry().codec().computable();
    long bytes = before.entry().bytes();
    long changed = 0;
    double largest = 0;
    double squares = 0;
    double norm = 0;
    for (long chunk = 0; chunk < before.chunks(); chunk++) {
      ByteBuffer mine = before.chunk(chunk);
      ByteBuffer theirs = after.chunk(chunk);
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
