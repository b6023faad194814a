package io.tensorhold.server.rpc.call;

import io.grpc.Context;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Connections.Connection;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A queue of the work of calls, of which a fixed number are in progress. Connections take turns,
 * since in an open cluster all callers have the same identity. A cancelled call leaves the queue at
 * once, so that it holds no heap that is no longer counted. Thread-safe.
 */
public final class Lane {
  private final LinkedHashMap<Connection, LinkedHashSet<Turn<?>>> waiting = new LinkedHashMap<>();
  private final BoundedExecutor threads;
  private int free;

  public Lane(Executor pool, int atOnce) {
    threads = new BoundedExecutor(pool, atOnce);
    free = atOnce;
  }

  /** What a call waits with; the work runs in the call's context. */
  private record Turn<T>(
      Context call, Supplier<CompletableFuture<T>> work, CompletableFuture<T> result) {}

  /** Begins work in its turn. It is in progress until its future and what follows it are done. */
  public <T> CompletableFuture<T> add(
      Connection connection, Context call, Supplier<CompletableFuture<T>> work) {
    Turn<T> turn = new Turn<>(call, work, new CompletableFuture<>());
    synchronized (this) {
      waiting.computeIfAbsent(connection, _ -> new LinkedHashSet<>()).add(turn);
    }
    call.addListener(_ -> withdraw(connection, turn), Runnable::run);
    beginNext(0);
    return turn.result;
  }

  private void withdraw(Connection connection, Turn<?> turn) {
    synchronized (this) {
      LinkedHashSet<Turn<?>> turns = waiting.get(connection);
      if (turns == null || !turns.remove(turn)) {
        return;
      }
      if (turns.isEmpty()) {
        waiting.remove(connection);
      }
    }
    turn.result.completeExceptionally(cancellation());
  }

  private void beginNext(int ended) {
    Turn<?> turn = next(ended);
    if (turn != null) {
      threads.execute(turn.call.wrap(() -> run(turn)));
    }
  }

  private synchronized @Nullable Turn<?> next(int ended) {
    free += ended;
    if (free == 0 || waiting.isEmpty()) {
      return null;
    }
    free--;
    Map.Entry<Connection, LinkedHashSet<Turn<?>>> first = waiting.pollFirstEntry();
    Turn<?> turn = first.getValue().removeFirst();
    if (!first.getValue().isEmpty()) {
      waiting.putLast(first.getKey(), first.getValue());
    }
    return turn;
  }

  private <T> void run(Turn<T> turn) {
    var _ =
        CompletableFuture.completedFuture(turn)
            .thenCompose(_ -> begin(turn))
            .handle(
                (value, failure) ->
                    failure == null
                        ? turn.result.complete(value)
                        : turn.result.completeExceptionally(failure))
            .whenComplete((_, _) -> beginNext(1));
  }

  private static <T> CompletableFuture<T> begin(Turn<T> turn) {
    return turn.call.isCancelled()
        ? CompletableFuture.failedFuture(cancellation())
        : turn.work.get();
  }

  private static Refusal cancellation() {
    return new Refusal(Reason.UNAVAILABLE, "the call was cancelled");
  }
}
