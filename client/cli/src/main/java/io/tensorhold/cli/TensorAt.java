package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Spelling;
import java.util.Comparator;
import java.util.List;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * What {@code MODEL[@VERSION][/NAME[PART]]} names, the inner brackets being written.
 *
 * @param name of a tensor or table; null: the whole model
 * @param part what stands in brackets after it: a slice, or the keys of rows; null: nothing does
 */
record TensorAt(ModelAt at, @Nullable String name, @Nullable String part) {
  /** Names may have slashes and brackets: of those that there are, the longest counts. */
  static TensorAt of(TensorholdClient client, String text) {
    ModelHandle model = model(client, text);
    if (model.name().contains("/") || model.name().contains("@")) {
      checkShorterNames(client, model.name(), text);
    }
    return of(client, model, text);
  }

  private static TensorAt of(TensorholdClient client, ModelHandle model, String text) {
    String rest = text.substring(model.name().length());
    String version = null;
    if (rest.startsWith("@")) {
      ModelVersions versions = client.versions(model);
      Stream<String> names =
          Stream.concat(
              versions.list().stream().map(Version::getName), versions.tags().keySet().stream());
      version = beginning(rest.substring(1), names, "/");
      rest = rest.substring(1 + version.length());
    }
    ModelAt at = version == null ? new ModelAt(model, null) : ModelAt.at(client, model, version);
    return in(at, rest);
  }

  /** Reports a text that also names something of a model with a shorter name. */
  private static void checkShorterNames(TensorholdClient client, String name, String text) {
    for (String other : models(client, name.split("[/@]", 2)[0])) {
      if (name.startsWith(other + "/") || name.startsWith(other + "@")) {
        TensorAt hidden = of(client, client.model(other), text);
        if (hidden.at.exists(client) && hidden.isInModel()) {
          ModelAt.reportHidden(client, name, text.substring(other.length() + 1), other);
        }
      }
    }
  }

  /** Whether the model has the tensor or table, if one is named. */
  boolean isInModel() {
    return name == null
        || at.model().aliases().containsKey(name)
        || at.model().attachments().containsKey(name)
        || at.model().parameters().stream().anyMatch(one -> one.name().equals(name))
        || isTable();
  }

  /** What the text behind {@code MODEL[@VERSION]} names. */
  static TensorAt in(ModelAt at, String rest) {
    if (rest.isEmpty()) {
      return new TensorAt(at, null, null);
    }
    String name = rest.substring(1);
    int bracket = name.lastIndexOf('[');
    boolean whole =
        bracket < 0
            || !name.endsWith("]")
            || at.model().aliases().containsKey(name)
            || at.model().parameters().stream().anyMatch(known -> known.name().equals(name));
    return whole
        ? new TensorAt(at, name, null)
        : new TensorAt(
            at, name.substring(0, bracket), name.substring(bracket + 1, name.length() - 1));
  }

  private static ModelHandle model(TensorholdClient client, String text) {
    String first = text.split("[/@]", 2)[0];
    try {
      return client.model(beginning(text, models(client, first).stream(), "/@"));
    } catch (TensorholdException e) {
      if (!e.is(Reason.MODEL_UNKNOWN)) {
        throw e;
      }
      List<String> known = models(client, "");
      String meant = null;
      for (int end = text.length(); end > 0 && meant == null; end--) {
        if (end == text.length() || "/@".indexOf(text.charAt(end)) >= 0) {
          meant = Spelling.nearest(text.substring(0, end), known);
        }
      }
      throw new TensorholdException(
          e.reason(),
          "%s; %s"
              .formatted(
                  first.equals(text)
                      ? e.getMessage()
                      : "\"%s\" begins with the name of no model".formatted(text),
                  meant == null ? "tensorhold ls lists them" : "did you mean " + meant + "?"));
    }
  }

  private static List<String> models(TensorholdClient client, String prefix) {
    return client.list(prefix, false).stream().map(ListModelsResponse.Entry::getName).toList();
  }

  /** The longest name that a text begins with, before its end or one of some characters. */
  static String beginning(String text, Stream<String> names, String ends) {
    return names
        .filter(text::startsWith)
        .filter(name -> name.equals(text) || ends.indexOf(text.charAt(name.length())) >= 0)
        .max(Comparator.comparingInt(String::length))
        .orElse(text);
  }

  /** The same in the version that a tag points to now: another may have other tensors. */
  TensorAt fixed(TensorholdClient client) {
    return new TensorAt(at.fixed(client), name, part);
  }

  boolean isTable() {
    return at.model().tables().stream().anyMatch(table -> table.name().equals(name));
  }

  String requireName() {
    if (name == null) {
      throw new CliFailure(
          "which tensor? Name it, as in %s/TENSOR; tensorhold describe %1$s --tensors lists them"
              .formatted(Output.shellWord(at.model().name())));
    }
    return name;
  }

  Parameter parameter() {
    try {
      return at.model().parameter(requireName());
    } catch (TensorholdException unknown) {
      throw new TensorholdException(
          unknown.reason(),
          "%s; tensorhold describe %s --tensors lists them"
              .formatted(unknown.getMessage(), Output.shellWord(at.model().name())));
    }
  }

  /** The same with a slice that an option names. */
  TensorAt withPart(@Nullable String slice) {
    if (slice != null && part != null) {
      throw new CliFailure("name one slice: [%s] or --slice %s".formatted(part, slice));
    }
    return slice == null ? this : new TensorAt(at, name, slice);
  }

  /** The part of a tensor that is named, or all of it. */
  Slice slice(Parameter tensor) {
    return part == null ? Slice.all(tensor.shape()) : Slice.parse(part, tensor.shape());
  }
}
