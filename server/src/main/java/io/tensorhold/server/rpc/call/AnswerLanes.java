package io.tensorhold.server.rpc.call;

import io.grpc.Context;
import io.tensorhold.server.rpc.call.Connections.Call;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.function.Supplier;

/**
 * Builds answers and makes changes that grow with the catalog, a few at once for each identity. A
 * request of some bytes can ask for megabytes of heap, and a caller may have hundreds of calls.
 * Thread-safe.
 */
public final class AnswerLanes {
  /** Heap of the server for each answer that an identity may have built at once. */
  private static final long HEAP_BYTES = 256 << 20;

  static final int AT_ONCE =
      Math.clamp(
          Runtime.getRuntime().maxMemory() / HEAP_BYTES,
          2,
          Math.max(2, Runtime.getRuntime().availableProcessors()));

  /** Changes of an identity that are made at once. */
  static final int CHANGES = 2;

  private final Map<String, Lane> answers = new ConcurrentHashMap<>();
  private final Map<String, Lane> changes = new ConcurrentHashMap<>();
  private final Executor pool;

  public AnswerLanes(Executor pool) {
    this.pool = pool;
  }

  /** The answer of the present call, built in its turn after something else is complete. */
  public <T> CompletableFuture<T> build(CompletableFuture<?> ready, Supplier<T> answer) {
    Context context = Context.current();
    Call call = Call.current();
    Lane lane = answers.computeIfAbsent(call.caller().name(), _ -> new Lane(pool, AT_ONCE));
    return ready.thenCompose(
        _ ->
            lane.add(
                call.connection(), context, () -> CompletableFuture.completedFuture(answer.get())));
  }

  /**
   * Makes the present call's change of the catalog in its turn, if the caller still may. All
   * replicas apply changes one after another, and some take as long as their model is large: with
   * few of each identity in the log, nobody's wait for long.
   */
  public <T> CompletableFuture<T> change(Supplier<CompletableFuture<T>> change) {
    Call call = Call.current();
    Lane lane = changes.computeIfAbsent(call.caller().name(), _ -> new Lane(pool, CHANGES));
    return lane.add(
        call.connection(),
        Context.current(),
        () -> {
          call.requireStillAllowed();
          return change.get();
        });
  }
}
