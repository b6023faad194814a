package io.tensorhold.server.catalog;

import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;

/**
 * This server's replica of the catalog as readers have it: its state, and waits for a newer one.
 */
public interface CatalogView {
  /** The state of this server's replica; empty if it has none. */
  CatalogState state();

  /**
   * Completes once this replica, leader or follower, has applied all that was acknowledged before;
   * fails with a {@link io.tensorhold.server.base.Refusal} if no leader answers.
   */
  CompletableFuture<Void> fence();

  /**
   * Completes once the state of this replica meets a condition; fails with a {@link
   * java.util.concurrent.TimeoutException} after some seconds.
   */
  CompletableFuture<Void> until(BooleanSupplier condition);

  /**
   * Whether this replica has been current since the server's start. Until then it may have only its
   * last snapshot, which is older than what the server has answered before.
   */
  default boolean hasCaughtUp() {
    return true;
  }
}
