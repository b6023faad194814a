package io.tensorhold.server.rpc.call;

import io.grpc.Context;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Connections.Connection;
import java.util.ArrayDeque;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.function.Supplier;

/**
 * Builds answers that grow with the catalog, a few at once for each identity. A request of some
 * bytes can ask for megabytes of heap, and a caller may have hundreds of calls. Thread-safe.
 */
public final class AnswerLanes {
  /** Heap of the server for each answer that an identity may have built at once. */
  private static final long HEAP_BYTES = 256 << 20;

  static final int AT_ONCE =
      Math.clamp(
          Runtime.getRuntime().maxMemory() / HEAP_BYTES,
          2,
          Math.max(2, Runtime.getRuntime().availableProcessors()));

  private final Map<String, Lane> byIdentity = new ConcurrentHashMap<>();
  private final Executor pool;

  public AnswerLanes(Executor pool) {
    this.pool = pool;
  }

  /** The answer of the present call, built in its turn after something else is complete. */
  public <T> CompletableFuture<T> build(CompletableFuture<?> ready, Supplier<T> answer) {
    Context call = Context.current();
    Connection connection = Call.current().connection();
    Lane lane = byIdentity.computeIfAbsent(Call.current().caller().name(), _ -> new Lane(pool));
    return ready.thenCompose(
        _ ->
            CompletableFuture.supplyAsync(
                () -> {
                  if (call.isCancelled()) {
                    throw new Refusal(Reason.UNAVAILABLE, "the call was cancelled");
                  }
                  return answer.get();
                },
                task -> lane.add(connection, task)));
  }

  /** Connections take turns: in an open cluster all callers have the same identity. */
  static final class Lane {
    private final LinkedHashMap<Connection, Queue<Runnable>> waiting = new LinkedHashMap<>();
    private final BoundedExecutor threads;

    Lane(Executor pool) {
      threads = new BoundedExecutor(pool, AT_ONCE);
    }

    void add(Connection connection, Runnable task) {
      synchronized (this) {
        waiting.computeIfAbsent(connection, _ -> new ArrayDeque<>()).add(task);
      }
      threads.execute(() -> next().run());
    }

    private synchronized Runnable next() {
      Map.Entry<Connection, Queue<Runnable>> first = waiting.pollFirstEntry();
      Runnable task = first.getValue().remove();
      if (!first.getValue().isEmpty()) {
        waiting.putLast(first.getKey(), first.getValue());
      }
      return task;
    }
  }
}
