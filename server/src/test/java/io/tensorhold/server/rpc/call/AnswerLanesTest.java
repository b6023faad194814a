package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Context;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** How many large answers are built at once. */
class AnswerLanesTest {
  private static final CompletableFuture<String> READY = CompletableFuture.completedFuture("");

  private final Queue<Runnable> threads = new ArrayDeque<>();
  private final AnswerLanes lanes = new AnswerLanes(threads::add);

  @Test
  void hundredsOfCallsTakeAFewThreads() {
    List<CompletableFuture<Integer>> answers =
        IntStream.range(0, 500).mapToObj(i -> lanes.build(READY, () -> i)).toList();
    assertThat(threads).hasSize(AnswerLanes.AT_ONCE);
    threads.remove().run();
    assertThat(answers).allMatch(CompletableFuture::isDone);
    assertThat(answers.getLast()).isCompletedWithValue(499);
  }

  @Test
  void nothingIsBuiltForACallThatWasCancelled() throws Exception {
    Context.CancellableContext call = Context.current().withCancellation();
    CompletableFuture<Integer> answer = call.call(() -> lanes.build(READY, () -> 1));
    call.close();
    threads.remove().run();
    assertThat(answer).isCompletedExceptionally();
  }

  private void runAll() {
    while (!threads.isEmpty()) {
      threads.remove().run();
    }
  }

  @Test
  void aChangeHoldsItsPlaceUntilItIsMadeAndAnswersGoOn() {
    List<CompletableFuture<Integer>> begun = new ArrayList<>();
    Supplier<CompletableFuture<Integer>> change =
        () -> {
          begun.add(new CompletableFuture<>());
          return begun.getLast();
        };
    var results = IntStream.range(0, 9).mapToObj(_ -> lanes.change(change)).toList();
    CompletableFuture<Integer> answer = lanes.build(READY, () -> 1);
    runAll();
    assertThat(begun).hasSize(AnswerLanes.CHANGES);
    assertThat(answer).isCompletedWithValue(1);

    begun.get(0).complete(7);
    begun.get(1).completeExceptionally(new IllegalStateException());
    runAll();
    assertThat(begun).hasSize(AnswerLanes.CHANGES + 2);
    assertThat(results.get(0)).isCompletedWithValue(7);
    assertThat(results.get(1)).isCompletedExceptionally();
  }

  @Test
  void aCancelledCallLeavesTheQueueAtOnce() {
    Lane lane = new Lane(threads::add, 1);
    Connections.Connection connection = Connections.Call.current().connection();
    var _ = lane.add(connection, Context.ROOT, CompletableFuture::new);
    Context.CancellableContext call = Context.current().withCancellation();
    CompletableFuture<String> waiting = lane.add(connection, call, () -> READY);
    call.close();
    assertThat(waiting).isCompletedExceptionally();
  }

  @Test
  void connectionsTakeTurns() {
    Lane lane = new Lane(threads::add, 1);
    StringBuilder order = new StringBuilder();
    for (String name : List.of("aaaa", "b")) {
      Connections.Connection connection = Connections.Call.current().connection();
      for (String one : name.split("", name.length())) {
        var _ =
            lane.add(
                connection,
                Context.ROOT,
                () -> CompletableFuture.completedFuture(order.append(one)));
      }
    }
    runAll();
    assertThat(order).hasToString("aabaa");
  }
}
