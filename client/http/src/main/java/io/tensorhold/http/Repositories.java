package io.tensorhold.http;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Permission;

/**
 * The names of models as the Hub's clients have them. Those that upload need OWNER/NAME, so the
 * owner {@code _} stands for none: {@code _/bert} is the model {@code bert}.
 */
final class Repositories {
  private static final String NOBODY = "_";

  private Repositories() {}

  /** The name that a new model of a repository gets. */
  static String name(String id) {
    return id.startsWith(NOBODY + "/") ? id.substring(NOBODY.length() + 1) : id;
  }

  /** The repository of a model, with an owner. */
  static String id(String model) {
    return model.contains("/") ? model : NOBODY + "/" + model;
  }

  /** Who owns a repository that a caller creates without naming an owner. */
  static String owner(TensorholdClient client) {
    var who = client.access().whoAmI();
    return who.getEnforced() ? who.getIdentity().getName() : NOBODY;
  }

  /** Whether the caller may upload to a model. */
  static boolean isWritable(TensorholdClient client, String model) {
    return Console.caller(client).may(Permission.MANAGE, model);
  }
}
