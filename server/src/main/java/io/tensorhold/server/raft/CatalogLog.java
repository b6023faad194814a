package io.tensorhold.server.raft;

import io.tensorhold.server.catalog.CatalogView;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** The replicated log of the catalog, and this server's replica of it. */
public interface CatalogLog extends CatalogView {
  /** Appends a command; fails with a {@link io.tensorhold.server.base.Refusal} if it is invalid. */
  CompletableFuture<CatalogReply> append(CatalogCommand command);

  /** Ids of the servers that vote on the log, as this replica knows them; empty without one. */
  List<String> members();

  /** The leader, as far as this server knows. */
  Leadership leadership();

  /** For how many milliseconds this server has led the catalog without a break. */
  default long millisLed() {
    return Long.MAX_VALUE;
  }

  /**
   * How long this replica may be behind, since it hears from no leader; zero while it hears from
   * one or leads. Short elections don't count.
   */
  default Duration age() {
    return Duration.ZERO;
  }

  /**
   * How long the leader that this replica followed has been silent; zero while it is heard. What
   * the replica has is then the latest that any server can tell, and good enough to find models by.
   */
  default Duration silence() {
    return age();
  }

  /** Bytes of the heap that the catalog may take while this server leads it. */
  default long memoryLimit() {
    return Long.MAX_VALUE;
  }
}
