package io.tensorhold.client.archive;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * A state of a model that a checkpoint is to have.
 *
 * @param version its own name, since tags move; null: the present state
 * @param name of the model in the checkpoint, which has each name once
 */
record SavedState(ModelHandle model, @Nullable String version, String name) {
  /**
   * The states that MODEL or MODEL@VERSION name. Of a model that is named more than once, versions
   * are called MODEL-VERSION.
   *
   * @throws IllegalArgumentException if two would get one name
   */
  static List<SavedState> of(TensorholdClient client, List<String> named) {
    List<String> texts = named.stream().distinct().toList();
    List<SavedState> states = texts.stream().map(text -> of(client, text)).toList();
    List<SavedState> distinct = new ArrayList<>();
    Set<String> names = new HashSet<>();
    for (String text : texts) {
      SavedState state = states.get(distinct.size());
      boolean again = states.stream().filter(one -> one.name.equals(state.name)).count() > 1;
      String asked = text.substring(text.lastIndexOf('@') + 1);
      String name = again && state.version != null ? state.name + "-" + asked : state.name;
      if (!names.add(name)) {
        throw new IllegalArgumentException(
            "the checkpoint would have two models named %s: take one of them in another checkpoint"
                .formatted(name));
      }
      distinct.add(new SavedState(state.model, state.version, name));
    }
    return distinct;
  }

  /** The last @ stands before a version, unless a model has the whole name. */
  private static SavedState of(TensorholdClient client, String text) {
    int at = text.lastIndexOf('@');
    boolean whole =
        at <= 0
            || client.list(text, false).stream().anyMatch(model -> model.getName().equals(text));
    ModelHandle model = client.model(whole ? text : text.substring(0, at));
    if (whole) {
      return new SavedState(model, null, model.name());
    }
    ModelVersions versions = client.versions(model);
    Version version = versions.get(text.substring(at + 1));
    return new SavedState(versions.model(version), version.getName(), model.name());
  }

  /** The same of another edition. */
  SavedState with(ModelHandle edition) {
    return new SavedState(edition, version, name);
  }
}
