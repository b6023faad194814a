package io.tensorhold.server.rpc;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.util.concurrent.Semaphore;
import java.util.function.Supplier;

/**
 * The map as other servers have it, for a server without a catalog. Only a few requests are relayed
 * at once: anybody may ask, and an address in {@code join} may lead back to this server under
 * another name. Such a chain then ends with a refusal, and the next address is asked. Thread-safe.
 */
final class RelayedMap implements Supplier<ClusterMap> {
  private static final int AT_ONCE = 8;

  private final Semaphore turns = new Semaphore(AT_ONCE);
  private final Supplier<ClusterMap> others;

  RelayedMap(Supplier<ClusterMap> others) {
    this.others = others;
  }

  @Override
  public ClusterMap get() {
    if (!turns.tryAcquire()) {
      throw new Refusal(
          Reason.UNAVAILABLE, "this server has no catalog, and is asking others for the map");
    }
    try {
      return others.get();
    } finally {
      turns.release();
    }
  }
}
