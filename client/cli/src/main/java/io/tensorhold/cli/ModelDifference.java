package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.copy.StoredTensor;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.AliasSpec;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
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
  private final Reader leftReader;
  private final Reader rightReader;
  private final List<Map<String, Object>> documents = new ArrayList<>();
  private final List<List<String>> rows = new ArrayList<>();
  private final ByteBuffer mine = buffer();
  private final ByteBuffer theirs = buffer();

  ModelDifference(TensorholdClient client, ModelAt left, ModelAt right) {
    this.client = client;
    this.left = left;
    this.right = right;
    this.leftReader = left.reader(client, Duration.ZERO);
    this.rightReader = right.reader(client, Duration.ZERO);
  }

  private static ByteBuffer buffer() {
    return ByteBuffer.allocateDirect(StoredTensor.CHUNK_BYTES).order(ByteOrder.LITTLE_ENDIAN);
  }

  void print(Output output) {
    Map<String, Parameter> first = compared(left.model(), right.model());
    Map<String, Parameter> second = compared(right.model(), left.model());
    Set<String> names = new TreeSet<>(first.keySet());
    names.addAll(second.keySet());
    long bytes = left.model().tensors().stream().mapToLong(p -> p.bytes(form(p))).sum();
    try (Progress progress = new Progress("diff", bytes)) {
      names.forEach(name -> compare(name, first.get(name), second.get(name), progress));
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

  /** A model's parameters by name, and those of its aliases that the other does not have alike. */
  private static Map<String, Parameter> compared(ModelHandle model, ModelHandle other) {
    Map<String, Parameter> named = new HashMap<>(model.aliases());
    Set<AliasSpec> own = Set.copyOf(model.model().getSpec().getAliasesList());
    other.model().getSpec().getAliasesList().stream()
        .filter(own::contains)
        .forEach(alias -> named.remove(alias.getName()));
    model.parameters().forEach(one -> named.put(one.name(), one));
    return named;
  }

  private void compare(
      String name, @Nullable Parameter first, @Nullable Parameter second, Progress progress) {
    if (first == null || second == null) {
      add(name, "only in " + (first == null ? right : left).label(), null, null);
    } else if (!type(first).equals(type(second))) {
      add(name, "%s, not %s".formatted(shown(second), shown(first)), null, null);
    } else if (first.isTable()) {
      if (!digest(leftReader, first).equals(digest(rightReader, second))) {
        add(name, "rows", null, null);
      }
    } else {
      values(name, first, second, progress);
    }
  }

  /**
   * What has to be the same for elements to be compared: numbers are, whatever they are stored in.
   */
  private static String type(Parameter parameter) {
    return parameter.isTable()
        ? "table"
        : (parameter.codec().computable() ? "numbers" : parameter.dtype())
            + " "
            + parameter.shape();
  }

  private static String shown(Parameter parameter) {
    return parameter.isTable() ? "a table" : parameter.dtype() + "" + parameter.shape();
  }

  private static String digest(Reader reader, Parameter table) {
    var rows = table.model().table(table.name());
    return RowsDigest.of(reader.scan(rows), rows.dim());
  }

  private static Codec form(Parameter parameter) {
    return parameter.codec().computable() ? Codec.F32 : Codec.nativeOf(parameter.dtype());
  }

  private void values(String name, Parameter first, Parameter second, Progress progress) {
    StoredTensor before = new StoredTensor(leftReader, first, form(first));
    StoredTensor after = new StoredTensor(rightReader, second, form(second));
    boolean numbers = first.codec().computable();
    long bytes = before.bytes();
    long changed = 0;
    double largest = 0;
    double squares = 0;
    double norm = 0;
    for (long at = 0; at < bytes; at += mine.capacity()) {
      int length = (int) Math.min(mine.capacity(), bytes - at);
      before.read(at, mine.clear().limit(length));
      after.read(at, theirs.clear().limit(length));
      for (int i = 0; i < length; i += numbers ? Float.BYTES : 1) {
        if (!numbers) {
          changed += mine.get(i) == theirs.get(i) ? 0 : 1;
          continue;
        }
        float x = mine.getFloat(i);
        float y = theirs.getFloat(i);
        norm += (double) x * x;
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
      String of = Output.count(numbers ? first.elements() : bytes) + (numbers ? "" : " bytes");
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
