package io.tensorhold.client;

import io.tensorhold.proto.v1.KeepLoadingRequest;
import java.time.Duration;

/**
 * The leases of a client on the names of models that it is loading, so that no other client
 * replaces them. Each is renewed until its model is published or deleted, or the client is closed.
 */
final class LoadLeases {
  private static final Duration PAUSE = Duration.ofSeconds(1);

  private final ClusterConnection cluster;
  private final long loader = Nonces.next();

  LoadLeases(ClusterConnection cluster) {
    this.cluster = cluster;
  }

  /** Identifies this client, in requests to create models that it loads. */
  long loader() {
    return loader;
  }

  /** Renews the lease on the name of a model that was just created. */
  void keep(long model) {
    KeepLoadingRequest request =
        KeepLoadingRequest.newBuilder().setModelId(model).setLoader(loader).build();
    cluster.execute(
        () -> {
          while (renewed(request)) {}
        });
  }

  /** Renews a lease after a pause; false if that is over, or the servers know no leases. */
  private boolean renewed(KeepLoadingRequest request) {
    try {
      Thread.sleep(PAUSE);
      return cluster.catalog(stub -> stub.keepLoading(request)).getLoading();
    } catch (InterruptedException closed) {
      return false;
    } catch (TensorholdException e) {
      return e.retryable() && !cluster.closed();
    }
  }
}
