package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Context;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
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

  @Test
  void connectionsTakeTurns() {
    AnswerLanes.Lane lane = new AnswerLanes.Lane(threads::add);
    StringBuilder order = new StringBuilder();
    for (String name : List.of("aaa", "b")) {
      Connections.Connection connection = Connections.Call.current().connection();
      name.chars().forEach(one -> lane.add(connection, () -> order.append((char) one)));
    }
    threads.remove().run();
    assertThat(order).hasToString("abaa");
  }
}
