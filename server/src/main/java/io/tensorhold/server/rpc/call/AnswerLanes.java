package io.tensorhold.server.rpc.call;

import io.grpc.Context;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Connections.Call;
import java.util.Map;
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

  private final Map<String, BoundedExecutor> byIdentity = new ConcurrentHashMap<>();
  private final Executor pool;

  public AnswerLanes(Executor pool) {
    this.pool = pool;
  }

  /** The answer of the present call, built in its turn after something else is complete. */
  public <T> CompletableFuture<T> build(CompletableFuture<?> ready, Supplier<T> answer) {
    Context call = Context.current();
    BoundedExecutor lane =
        byIdentity.computeIfAbsent(
            Call.current().caller().name(), _ -> new BoundedExecutor(pool, AT_ONCE));
    return ready.thenCompose(
        _ ->
            lane.submit(
                () -> {
                  if (call.isCancelled()) {
                    throw new Refusal(Reason.UNAVAILABLE, "the call was cancelled");
                  }
                  return answer.get();
                }));
  }
}
