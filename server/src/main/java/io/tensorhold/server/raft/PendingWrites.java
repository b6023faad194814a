package io.tensorhold.server.raft;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/**
 * The writes that Ratis has not answered yet; none outlasts its leadership. Thread-safe.
 *
 * <p>Ratis 3.3.1 loses the reply to an entry that is applied while its leader steps down. Pushes
 * behind that entry would wait for ever once this server leads again.
 */
final class PendingWrites {
  private record Write(CompletableFuture<?> reply, long term, Supplier<Leadership> leadership) {}

  private final Set<Write> writes = new LinkedHashSet<>();

  /** The reply to a write that was just submitted, or the failure that {@link #sweep} gives it. */
  <T> CompletableFuture<T> watch(CompletableFuture<T> submitted, Supplier<Leadership> leadership) {
    CompletableFuture<T> reply = submitted.copy();
    Write write = new Write(reply, leadership.get().term(), leadership);
    synchronized (this) {
      writes.add(write);
    }
    return reply.whenComplete((_, _) -> forget(write));
  }

  private synchronized void forget(Write write) {
    writes.remove(write);
  }

  private synchronized List<Write> all() {
    return List.copyOf(writes);
  }

  /** Fails the writes of terms in which this server no longer leads; they may be applied. */
  void sweep() {
    for (Write write : all()) {
      Leadership now = write.leadership.get();
      if (!now.leads() || now.term() != write.term) {
        Thread.ofVirtual() // what is chained to it may wait
            .name("lost-reply")
            .start(() -> write.reply.completeExceptionally(now.notLeader()));
      }
    }
  }
}
