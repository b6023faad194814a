package io.tensorhold.server.rpc.guard;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ServerCall;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.RejectedExecutionException;
import org.junit.jupiter.api.Test;

/** The order of a call's events, and which of them leave the event loop. */
class LargeRequestsTest {
  private final Queue<Runnable> tasks = new ArrayDeque<>();
  private final List<String> events = new ArrayList<>();
  private final LargeRequests<String> call =
      new LargeRequests<>(new Recorder(), this::execute, "waits"::equals, _ -> events.add("fail"));
  private boolean stopped;

  private void execute(Runnable task) {
    if (stopped) {
      throw new RejectedExecutionException();
    }
    tasks.add(task);
  }

  private final class Recorder extends ServerCall.Listener<ReceivedRequest<String>> {
    @Override
    public void onMessage(ReceivedRequest<String> request) {
      events.add(request.message());
    }

    @Override
    public void onCancel() {
      events.add("cancel");
    }
  }

  private static ReceivedRequest<String> parsed(String message) {
    return ReceivedRequest.message(message, null, 0);
  }

  @Test
  void eventsKeepTheirOrderAndReturnToTheEventLoop() {
    call.onMessage(parsed("first"));
    call.onMessage(parsed("waits"));
    call.onMessage(ReceivedRequest.unread(() -> parsed("large")));
    call.onMessage(parsed("small"));
    for (int handled = 1; handled < 4; handled++) {
      assertThat(events).hasSize(handled);
      assertThat(tasks).hasSize(1);
      tasks.remove().run();
    }
    call.onCancel();
    assertThat(events).containsExactly("first", "waits", "large", "small", "cancel");
  }

  @Test
  void errorFailsTheCallAndLaterEventsRun() {
    call.onMessage(
        ReceivedRequest.unread(
            () -> {
              throw new StackOverflowError("of the test");
            }));
    call.onCancel();
    tasks.remove().run();
    tasks.remove().run();
    assertThat(events).containsExactly("fail", "cancel");
  }

  @Test
  void eventWithoutAThreadFailsTheCallAndIsNotLost() {
    call.onMessage(parsed("waits"));
    call.onCancel();
    stopped = true;
    tasks.remove().run();
    assertThat(events).containsExactly("waits", "fail", "cancel");
  }
}
