package io.tensorhold.client;

import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import java.util.HexFormat;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Puts a fork of a version in the place of its model. The fork is made whole under a name of its
 * own first, so whoever opens the name gets the one model or the other. That name begins with the
 * former model's new one, so that the same grant covers it.
 */
final class Rollback {
  private Rollback() {}

  /** See {@link TensorholdClient#rollBack}. */
  static ModelHandle run(
      TensorholdClient client,
      ClusterConnection cluster,
      ModelHandle model,
      String version,
      String aside) {
    if (aside.isEmpty() || aside.equals(model.name())) {
      throw new TensorholdException(
          "NAME_INVALID",
          "aside: value=\"%s\" allowed=another name, under which the model and its versions stay"
              .formatted(aside));
    }
    ModelVersions versions = client.versions(model);
    Version base = versions.get(version);
    long replaced = client.model(model.name()).id();
    String unseen =
        aside + "-next-" + HexFormat.of().toHexDigits(ThreadLocalRandom.current().nextLong());
    ModelHandle fork = versions.fork(base.getName(), unseen);
    try {
      var _ = client.pauseEviction(unseen, true); // its version is to have all rows
      ModelVersions own = client.versions(fork);
      var _ = own.seal(base.getName());
      versions
          .tags()
          .forEach(
              (tag, tagged) -> {
                if (tagged.getId() >= base.getId() && !tag.equals(LoadTags.UNFINISHED)) {
                  var _ = own.tag(base.getName(), tag);
                }
              });
      if (!client.model(model.name()).model().getEvictionPaused()) {
        var _ = client.pauseEviction(unseen, false);
      }
      RenameModelRequest request =
          RenameModelRequest.newBuilder()
              .setModelId(fork.id())
              .setName(model.name())
              .setAside(aside)
              .setReplaces(replaced)
              .build();
      return new ModelHandle(cluster.catalog(stub -> stub.renameModel(request)));
    } catch (RuntimeException failure) {
      try {
        client.delete(unseen, false);
      } catch (TensorholdException another) {
        failure.addSuppressed(another);
      }
      throw failure;
    }
  }
}
