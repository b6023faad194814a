package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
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
      return new ModelAt(client.model(text), null);
    }
    return at(client, client.model(text.substring(0, at)), text.substring(at + 1));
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

  String requireVersion() {
    return java.util.Objects.requireNonNull(version);
  }

  /** As it is written. */
  String label() {
    return version == null ? model.name() : model.name() + "@" + version;
  }

  /** Pulls the model as it is named. */
  Reader reader(TensorholdClient client, Duration maxStaleness) {
    return version == null ? client.reader(maxStaleness) : client.versions(model).reader(version);
  }
}
