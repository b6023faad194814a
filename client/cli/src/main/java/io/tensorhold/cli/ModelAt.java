package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.wire.LoadTags;
import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * What {@code MODEL} or {@code MODEL@VERSION} names.
 *
 * @param version null: the model as it is now
 */
record ModelAt(ModelHandle model, @Nullable String version) {
  /** The last @ stands before a version, unless a model has the whole name. */
  static ModelAt of(TensorholdClient client, String text) {
    int at = text.lastIndexOf('@');
    if (at <= 0 || client.list(text, false).stream().anyMatch(m -> m.getName().equals(text))) {
      sayHidden(client, text);
      return new ModelAt(client.model(text), null);
    }
    return at(client, client.model(text.substring(0, at)), text.substring(at + 1));
  }

  /** The model that a name with @ looks like a version of; null if there is none. */
  static @Nullable String lookalike(TensorholdClient client, String name) {
    String model = name.substring(0, Math.max(0, name.lastIndexOf('@')));
    boolean exists =
        !model.isEmpty()
            && client.list(model, false).stream().anyMatch(m -> m.getName().equals(model));
    return exists ? model : null;
  }

  /** Warns if the name of a model is also that of another one's version or tag. */
  static void sayHidden(TensorholdClient client, String name) {
    String other = lookalike(client, name);
    if (other == null) {
      return;
    }
    String version = name.substring(other.length() + 1);
    try {
      var _ = client.versions(client.model(other)).get(version);
    } catch (TensorholdException none) { // or not for this user to see
      return;
    }
    Output.error(
        "%s is a model of its own, which hides the version %s of %s: rename it with tensorhold mv"
            .formatted(name, version, other));
  }

  /** A model with the parameters that a version or tag has, if there is such by now. */
  static ModelAt at(TensorholdClient client, ModelHandle model, String version) {
    ModelVersions versions = client.versions(model);
    try {
      return new ModelAt(versions.model(versions.get(version)), version);
    } catch (TensorholdException e) {
      if (!e.is(Reason.VERSION_UNKNOWN)) {
        throw e;
      }
      return new ModelAt(model, version);
    }
  }

  /** The same, of a command that needs a version. */
  static ModelAt version(TensorholdClient client, String text) {
    ModelAt named = of(client, text);
    if (named.version == null) {
      throw new CliFailure("\"%s\" names no version: allowed=MODEL@VERSION".formatted(text));
    }
    return named;
  }

  /** The same by the name of the version that a tag points to now. */
  ModelAt fixed(TensorholdClient client) {
    return version == null
        ? this
        : at(client, model, client.versions(model).get(version).getName());
  }

  String requireVersion() {
    return java.util.Objects.requireNonNull(version);
  }

  /** As it is written. */
  String label() {
    return version == null ? model.name() : model.name() + "@" + version;
  }

  /** The model as it is named, from the leaders. Warns if that is a mixture of two versions. */
  ModelSource source(TensorholdClient client) {
    if (isPartlyLoaded(client)) {
      Output.error(partlyLoaded());
    }
    return reader(client, Duration.ZERO).source(model);
  }

  /** Whether this is a present state that a load has written a part of. */
  boolean isPartlyLoaded(TensorholdClient client) {
    return version == null && client.versions(model).tags().containsKey(LoadTags.UNFINISHED);
  }

  /** What to tell of such a state. */
  String partlyLoaded() {
    return "model %s has a part of a load that has not finished: name a version, such as %1$s@%s"
        .formatted(label(), NextVersion.MAIN);
  }

  /** Pulls the model as it is named. */
  Reader reader(TensorholdClient client, Duration maxStaleness) {
    return version == null ? client.reader(maxStaleness) : client.versions(model).reader(version);
  }
}
