package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.server.raft.CatalogLog;
import java.util.Map;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import java.util.function.IntPredicate;

/**
 * Chooses missing ranks for joins that name none. Thread-safe.
 *
 * <p>The catalog shows a rank as missing until its join is applied. So those of joins under way are
 * noted here: the workers of a job that starts again would all choose the same one, again and
 * again.
 */
final class RankChoices {
  private record Rank(long model, int rank) {}

  private final CatalogLog catalog;

  /** Each completes when its join has ended, well or not. */
  private final Map<Rank, CompletableFuture<Void>> underWay = new ConcurrentHashMap<>();

  RankChoices(CatalogLog catalog) {
    this.catalog = catalog;
  }

  /**
   * Joins under a missing rank, or without a rank if none is missing.
   *
   * @param append logs the request
   */
  CompletableFuture<JoinModelResponse> join(
      JoinModelRequest request,
      Function<JoinModelRequest, CompletableFuture<JoinModelResponse>> append) {
    long model = request.getModelId();
    OptionalInt any = catalog.state().missingRank(request, _ -> true);
    if (any.isEmpty()) {
      return append.apply(request);
    }
    IntPredicate free = one -> !underWay.containsKey(new Rank(model, one));
    Rank rank = new Rank(model, catalog.state().missingRank(request, free).orElse(any.getAsInt()));
    CompletableFuture<Void> ended = new CompletableFuture<>();
    CompletableFuture<Void> other = underWay.putIfAbsent(rank, ended);
    if (other != null) {
      return other.thenCompose(_ -> join(request, append));
    }
    return CompletableFuture.completedFuture(
            request.toBuilder().setRank(rank.rank).setKeepHolder(true).build())
        .thenCompose(append)
        .whenComplete(
            (_, _) -> {
              underWay.remove(rank);
              ended.complete(null);
            })
        .exceptionallyCompose(
            failure ->
                wasTaken(request, rank)
                    ? join(request, append)
                    : CompletableFuture.failedFuture(failure));
  }

  /**
   * Whether a worker that named the rank was first. The rank that a load holds stays missing, and
   * would be chosen again without end.
   */
  private boolean wasTaken(JoinModelRequest request, Rank rank) {
    return catalog.state().workers(rank.model).containsKey(rank.rank)
        && catalog.state().missingRank(request, one -> one == rank.rank).isEmpty();
  }
}
