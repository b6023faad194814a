package io.tensorhold.server.rpc.pull;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.rpc.Status;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ManualExecutor;
import io.tensorhold.server.rpc.call.ReadyCall;
import io.tensorhold.server.rpc.call.ResponseMemory;
import io.tensorhold.server.rpc.call.SendWindow;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

/** Which thread answers: requests are their ids, and those that are odd are slow. */
class PullStreamTest {
  private static final long EARLY = 1000;

  /** Requests from this id on reserve much more than their answers take. */
  private static final long LARGE = 2000;

  private final Queue<Runnable> others = new ArrayDeque<>();
  private final List<Long> answered = new ArrayList<>();
  private final List<Long> inOneThread = new ArrayList<>();
  private final CompletableFuture<Void> news = new CompletableFuture<>();
  private final DurationHistogram durations = new DurationHistogram();
  private final ResponseMemory memory = new ResponseMemory(new ManualExecutor(others));
  private final PullStream<Long, PullHeader> stream =
      new PullStream<>(
          new Errors("", id -> null, new TrafficCounters()),
          memory,
          (id, alone) -> new TestPull(id),
          durations,
          new ReadyCall<>(answer -> answered.add(answer.header().getId())));

  @Test
  void afterASlowResponseOtherThreadsAnswerForAWhile() {
    stream.onNext(1L);
    assertThat(answered).containsExactly(1L);
    for (int i = 1; i <= PullStream.BACKOFF; i++) {
      stream.onNext(2L * i);
      assertThat(answered).as("answers while another thread has the request").hasSize(i);
      others.remove().run();
    }
    stream.onNext(0L);
    assertThat(answered).hasSize(PullStream.BACKOFF + 2).endsWith(0L);
    assertThat(others).isEmpty();
    assertThat(inOneThread).as("those that don't follow a slow one").containsExactly(1L, 0L);
    assertThat(durations.counts())
        .satisfies(all -> assertThat(LongStream.of(all).sum()).isEqualTo(PullStream.BACKOFF + 2));
  }

  @Test
  void whatMustWaitTakesNoThreadAndHoldsUpNothing() {
    stream.onNext(EARLY);
    assertThat(others).isEmpty();
    stream.onNext(2L);
    assertThat(answered).isEmpty();
    others.remove().run();
    assertThat(answered).containsExactly(2L);
    news.complete(null);
    others.remove().run();
    assertThat(answered).containsExactly(2L, EARLY);
    stream.onNext(4L);
    assertThat(answered).containsExactly(2L, EARLY, 4L);
  }

  @Test
  void aRequestThatWaitsForTheCatalogKeepsNoMemoryOfAnotherAnswer() {
    stream.onNext(EARLY);
    stream.onNext(LARGE + 2);
    others.remove().run();
    assertThat(answered).containsExactly(LARGE + 2);
    assertThat(memory.claimed()).isZero();
  }

  /** Answers in shared memory do, those to pulls of rows that don't exist, and refusals. */
  @Test
  void answerSmallerThanReservedWakesTheNextPull() {
    stream.onNext(LARGE);
    stream.onNext(LARGE + 2);
    others.remove().run(); // the second has to wait while the first is made
    assertThat(answered).containsExactly(LARGE);
    assertThat(others).as("the answer to the second").hasSize(1);
    others.remove().run();
    assertThat(answered).containsExactly(LARGE, LARGE + 2);
  }

  private final class TestPull implements Pull<PullHeader> {
    private final long id;

    TestPull(long id) {
      this.id = id;
    }

    @Override
    public long begun() {
      return System.nanoTime();
    }

    @Override
    public boolean small() {
      return true;
    }

    @Override
    public void readInOneThread() {
      inOneThread.add(id);
    }

    @Override
    public CompletableFuture<Void> caughtUp() {
      return id == EARLY ? news : CompletableFuture.completedFuture(null);
    }

    @Override
    public CompletableFuture<Void> fresh() {
      return CompletableFuture.completedFuture(null);
    }

    @Override
    public long bytes() {
      return id < LARGE ? 100 : SendWindow.AHEAD_BYTES;
    }

    @Override
    public Response<PullHeader> response() {
      if (id == LARGE) {
        others.remove().run(); // the next request is checked meanwhile
      }
      long until = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(10);
      while (id % 2 != 0 && System.nanoTime() < until) {
        LockSupport.parkNanos(until - System.nanoTime());
      }
      return Response.of(PullHeader.newBuilder().setId(id).build());
    }

    @Override
    public PullHeader refusal(Status why) {
      throw new AssertionError(why.getMessage());
    }
  }
}
