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
      if (hidesVersion(client, text)) {
        reportHidden(client, text, "the version " + text.substring(at + 1), text.substring(0, at));
      }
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

  /** Whether the name of a model is also that of another one's version or tag. */
  static boolean hidesVersion(TensorholdClient client, String name) {
    String other = lookalike(client, name);
    return other != null
        && new ModelAt(client.model(other), name.substring(other.length() + 1)).exists(client);
  }

  /**
   * Tells that a model's name hides something of another model.
   *
   * @throws CliFailure with access control: its creator may have no grant on the other model
   */
  static void reportHidden(TensorholdClient client, String name, String what, String other) {
    String text =
        "%s is a model of its own, which hides %s of %s: rename one with tensorhold mv"
            .formatted(name, what, other);
    if (client.access().whoAmI().getEnforced()) {
      throw new CliFailure(text);
    }
    Output.error(text);
  }

  /** Whether the model has the version or tag, if one is named. */
  boolean exists(TensorholdClient client) {
    try {
      var _ = fixed(client);
      return true;
    } catch (TensorholdException e) {
      if (!e.is(Reason.VERSION_UNKNOWN)) {
        throw e;
      }
      return false;
    }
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
