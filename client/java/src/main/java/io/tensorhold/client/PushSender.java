package io.tensorhold.client;

import io.grpc.MethodDescriptor;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.TransferFuture;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.wire.frame.DataMethods;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Queue;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * Sends the pushes of a session: numbers their messages, bounds the bytes that are not
 * acknowledged, gives each message to the {@link PushStream} of its shard, and keeps the failures
 * that are still to be reported. Thread-safe.
 *
 * <p>Pushes take turns: all messages of one get their numbers and their part of the in-flight
 * window before the first message of the next. So pushes are applied in the order they were made,
 * whichever threads make them. And the ranks of a BSP model send their messages in the same order:
 * a message is acknowledged when all ranks have sent it, so a step that is larger than the window
 * would stall if two ranks filled theirs with different messages. After STEP_CLOSED they do; see
 * {@link InFlightWindow}.
 */
final class PushSender {
  /** Most failures that are kept; the first are enough to report one. */
  private static final int MAX_UNSEEN = 64;

  /**
   * Most messages in the window. A shard refuses a session for good once it has applied 65,536 of
   * its messages above {@code acked_below}, and the sockets hold more small ones than that.
   */
  private static final int WINDOW_MESSAGES = 1 << 14;

  /** Set while a thread runs what callers have chained to a push. */
  private static final ThreadLocal<Boolean> IN_CALLBACK = ThreadLocal.withInitial(() -> false);

  private final ClusterConnection cluster;
  private final long timeoutNanos;
  private final long session;
  private final OverlayTerms terms;
  private final ReentrantLock turn = new ReentrantLock(true);
  private final InFlightWindow window;

  /** Of pushes that wait for a step before them, and so have nothing of the window yet. */
  private final InFlightWindow queued;

  /** Whether steps wait for other ranks, which the thread that waits for the queue may drive. */
  private volatile boolean waitsForRanks;

  private final ReentrantLock queueing = new ReentrantLock(true);

  /** What a message takes of the window however small it is. */
  private final long leastBytes;

  private final Map<Target, PushStream> streams = new ConcurrentHashMap<>();
  private final Map<Integer, AbandonedPushes> abandoned = new ConcurrentHashMap<>();

  /** In place of a shard: numbers of no message, which count for all. */
  private static final int ALL = -1;

  /** By shard, the numbers of the messages that have not ended. */
  private final Map<Integer, TreeSet<Long>> outstanding = new HashMap<>();

  private long lastSeq;

  /** Ends when every push so far has been handed to its streams. */
  private CompletableFuture<?> submitted = CompletableFuture.completedFuture(null);

  /** Ends when every exclusive step so far has. */
  private CompletableFuture<?> exclusiveSteps = CompletableFuture.completedFuture(null);

  /** Ends when every step of the worker so far has, and whether the last one pulls. */
  private CompletableFuture<?> steps = CompletableFuture.completedFuture(null);

  private boolean pulls;

  /** Ends when every push so far has that is no step of the worker. */
  private CompletableFuture<?> plainPushes = CompletableFuture.completedFuture(null);

  /** Ends when every push so far has its result, and its memory is free. */
  private CompletableFuture<?> settled = CompletableFuture.completedFuture(null);

  /** Ends when their futures have ended, too, and their callbacks have run. */
  private CompletableFuture<?> ended = CompletableFuture.completedFuture(null);

  private final Deque<Failed> unseen = new ArrayDeque<>();
  private @Nullable Throwable firstFailure;

  /** Sweeps of the steps under way that rely on the memory of leaders, oldest first. */
  private final Queue<Runnable> attended = new ConcurrentLinkedQueue<>();

  private volatile boolean expired;
  private boolean muted;
  private boolean closed;

  private record Target(int shard, MethodDescriptor<?, ?> method) {}

  private record Failed(TransferFuture<?> push, Throwable failure) {}

  PushSender(ClusterConnection cluster, long session) {
    this.cluster = cluster;
    this.session = session;
    this.terms = new OverlayTerms(cluster.unsaved());
    this.timeoutNanos = cluster.options().deadline().toNanos();
    this.window = new InFlightWindow(cluster.options().maxInFlightBytes());
    this.queued = new InFlightWindow(cluster.options().maxInFlightBytes());
    this.leastBytes = Math.ceilDiv(cluster.options().maxInFlightBytes(), WINDOW_MESSAGES);
  }

  /** Terms of the leaders whose memory holds what this session has pushed. */
  OverlayTerms terms() {
    return terms;
  }

  /**
   * Sends the messages of a push; returns the caller's future.
   *
   * @param memory that their payloads lie in
   */
  CompletableFuture<PushResult> send(List<? extends PushMessage> messages, CallerMemory memory) {
    CompletableFuture<PushResult> result =
        inOrder(
                false,
                CompletableFuture.completedFuture(null),
                messages,
                () -> submit(messages).thenApply(PushResult::of))
            .whenComplete(
                (done, failure) -> {
                  if (failure != null
                      && TensorholdException.of(failure).reason().equals("SESSION_EXPIRED")) {
                    expired = true;
                  }
                });
    synchronized (this) {
      plainPushes = CompletableFuture.allOf(plainPushes, result.handle((done, failure) -> null));
    }
    return track(result, memory);
  }

  /**
   * Sends a push after the pushes before it.
   *
   * @param exclusive it is a step that begins when the exclusive steps before it have ended: one in
   *     two phases, or one of blocks and rows, which take different streams
   * @param before what it waits for besides
   * @param push submits its messages
   */
  private CompletableFuture<PushResult> inOrder(
      boolean exclusive,
      CompletableFuture<?> before,
      List<? extends PushMessage> messages,
      Supplier<CompletableFuture<PushResult>> push) {
    if (!exclusive && !hasUnsent() && before.isDone()) {
      return push.get();
    }
    CompletableFuture<Void> begun = enqueue(messages);
    CompletableFuture<Void> handedOver = new CompletableFuture<>();
    synchronized (this) {
      CompletableFuture<PushResult> result =
          CompletableFuture.allOf(submitted, before, exclusive ? exclusiveSteps : submitted)
              .thenComposeAsync(
                  done -> {
                    begun.complete(null);
                    CompletableFuture<PushResult> sent = push.get();
                    handedOver.complete(null);
                    return sent;
                  },
                  cluster.executor());
      CompletableFuture<?> over =
          result.handle(
              (done, failure) -> { // also if none was sent
                begun.complete(null);
                return handedOver.complete(null);
              });
      submitted = handedOver;
      if (exclusive) {
        exclusiveSteps = over;
      }
      return result;
    }
  }

  /**
   * Sends a worker's step. One that pulls takes other streams than one that does not: it waits for
   * the steps before it, or it could overtake them.
   *
   * @param exclusive see {@link #inOrder}
   * @param inTurn it waits for the steps before it, too, of which one is repeated or cancelled: a
   *     shard leaves out the rest of a cancelled one only when no earlier message is under way
   * @param afterPushes it waits for the other pushes before it: for that same reason, or since it
   *     is a BSP step, which a shard measures, and lets pass a seal, whatever pushes it has queued
   */
  CompletableFuture<PushResult> step(
      boolean exclusive,
      boolean withValues,
      boolean inTurn,
      boolean afterPushes,
      List<PushMessage> messages,
      Supplier<CompletableFuture<PushResult>> push) {
    if (!messages.isEmpty() && messages.getFirst().model.synchronous()) {
      waitsForRanks = true;
    }
    CompletableFuture<?> before;
    synchronized (this) {
      before = pulls == withValues && !inTurn ? CompletableFuture.completedFuture(null) : steps;
      before = afterPushes ? CompletableFuture.allOf(before, plainPushes) : before;
      pulls = withValues;
    }
    CompletableFuture<PushResult> result = inOrder(exclusive, before, messages, push);
    synchronized (this) {
      steps = CompletableFuture.allOf(steps, result.handle((done, failure) -> null));
    }
    return result;
  }

  /** Waits until the queue has space for a push; completing the result frees that space. */
  private CompletableFuture<Void> enqueue(List<? extends PushMessage> messages) {
    long bytes = messages.stream().mapToLong(one -> Math.max(one.bytes, leastBytes)).sum();
    queueing.lock();
    try {
      queued.take(bytes, waitsForRanks);
    } finally {
      queueing.unlock();
    }
    CompletableFuture<Void> begun = new CompletableFuture<>();
    var _ = begun.thenRun(() -> queued.release(bytes));
    return begun;
  }

  /** Submits all messages of a push in its turn; ends when all of them have, well or not. */
  CompletableFuture<List<PushResponse>> submit(List<? extends PushMessage> messages) {
    List<CompletableFuture<PushResponse>> answers;
    turn.lock();
    try {
      answers = messages.stream().map(this::submit).toList();
    } finally {
      turn.unlock();
    }
    return CompletableFuture.allOf(answers.toArray(CompletableFuture[]::new))
        .thenApply(done -> answers.stream().map(CompletableFuture::join).toList());
  }

  /** Numbers a message and gives it to its stream, when the window has room for it. */
  private CompletableFuture<PushResponse> submit(PushMessage message) {
    return submit(message, Math.max(message.bytes, leastBytes));
  }

  /**
   * Submits a part of a step that was answered before. It takes nothing of the window: other ranks
   * may wait for it whose parts fill this one's.
   */
  CompletableFuture<PushResponse> submitAgain(PushMessage message) {
    return submit(message, 0);
  }

  private CompletableFuture<PushResponse> submit(PushMessage message, long inFlight) {
    if (!message.describe(session, terms)) {
      message.acknowledged.completeExceptionally(PushStream.cancelled()); // its step ends with it
      return message.acknowledged;
    }
    if (inFlight > 0) {
      window.take(inFlight, message.mayWaitForLater());
    }
    PushStream stream;
    boolean taken;
    synchronized (this) { // a stream gets its messages by rising numbers
      message.number(++lastSeq, System.nanoTime() + timeoutNanos);
      outstanding(message.shard).add(lastSeq);
      abandoned(message.shard).begin(message);
      stream = stream(message.shard, message.method());
      taken = !closed && stream.add(message);
    }
    CompletableFuture<PushResponse> answer =
        message.acknowledged.whenComplete(
            (ack, failure) -> {
              release(message.shard, message.seq());
              window.release(inFlight);
              if (message.model.checkpointed() && message.givenUp == null) {
                terms.answered(message, ack, failure);
              }
              if (abandoned(message.shard).end(message)) {
                cluster.later(() -> streams.values().forEach(PushStream::send));
              }
            });
    if (taken && message.givenUp != null) {
      stream.endGivenUp(message);
    } else if (taken) {
      stream.send();
    } else {
      message.acknowledged.completeExceptionally(closedException());
    }
    return answer;
  }

  /** Ends a message now or when it is submitted. */
  void giveUp(PushMessage message, Throwable why) {
    if (message.acknowledged.isDone()) {
      return;
    }
    message.givenUp = why;
    PushStream stream = streams.get(new Target(message.shard, message.method()));
    if (stream != null) {
      stream.endGivenUp(message);
    }
  }

  /**
   * Tells the servers that the worker takes no part any more in a step that messages name.
   *
   * @param lowest the lowest step that it takes part in
   */
  void renewSteps(long lowest) {
    streams.values().forEach(stream -> stream.renewSteps(lowest));
  }

  private AbandonedPushes abandoned(int shard) {
    return abandoned.computeIfAbsent(shard, _ -> new AbandonedPushes());
  }

  private PushStream stream(int shard, MethodDescriptor<?, ?> method) {
    Target target = new Target(shard, method);
    PushStream known = streams.get(target);
    if (known != null) {
      return known;
    }
    PushStream stream =
        new PushStream(cluster, shard, method, () -> ackedBelow(shard), abandoned(shard));
    if (method != DataMethods.PUSH_ROWS) {
      MethodDescriptor<?, ?> other =
          method == DataMethods.PUSH ? DataMethods.PUSH_PULL : DataMethods.PUSH;
      PushStream paired = streams.get(new Target(shard, other));
      if (paired != null) {
        PushStream.pair(stream, paired);
      }
    }
    streams.put(target, stream);
    return stream;
  }

  static TensorholdException closedException() {
    return new TensorholdException("CANCELLED", "the session is closed");
  }

  /** Looks after a step until it has ended. Only the oldest is swept: the others wait for it. */
  CompletableFuture<PushResult> attend(Runnable sweep, CompletableFuture<PushResult> step) {
    attended.add(sweep);
    return step.whenComplete((done, failure) -> attended.remove(sweep));
  }

  /** A number of no message: {@link #ackedBelow} does not pass it until it is released. */
  synchronized long reserve() {
    outstanding(ALL).add(++lastSeq);
    return lastSeq;
  }

  /** Ends a number that was reserved. */
  void release(long seq) {
    release(ALL, seq);
  }

  private synchronized void release(int shard, long seq) {
    outstanding(shard).remove(seq);
  }

  private NavigableSet<Long> outstanding(int shard) {
    return outstanding.computeIfAbsent(shard, one -> new TreeSet<>());
  }

  /** Whether a push that is no step of a worker was refused since the session has ended. */
  boolean wasToldExpired() {
    return expired;
  }

  /** Number of messages that are not acknowledged. */
  synchronized int inFlight() {
    return outstanding.entrySet().stream()
        .filter(shard -> shard.getKey() != ALL)
        .mapToInt(shard -> shard.getValue().size())
        .sum();
  }

  /** Whether a push or step has messages that no stream has got yet. */
  synchronized boolean hasUnsent() {
    return !submitted.isDone();
  }

  /** All messages to a shard with smaller numbers have ended. */
  private synchronized long ackedBelow(int shard) {
    return Math.min(first(shard), first(ALL));
  }

  private long first(int shard) {
    NavigableSet<Long> numbers = outstanding(shard);
    return numbers.isEmpty() ? lastSeq + 1 : numbers.first();
  }

  /**
   * The caller's future of a push: it ends when the caller's memory is free again, on a thread of
   * its own. A callback that pushes may wait for the window, and so for answers that the thread of
   * a stream has to deliver.
   */
  TransferFuture<PushResult> track(CompletableFuture<PushResult> work, CallerMemory memory) {
    TransferFuture<PushResult> push = new TransferFuture<>(memory, () -> recall(memory));
    Executor callbacks = work.isDone() ? Runnable::run : cluster::later;
    CompletableFuture<Void> known = new CompletableFuture<>();
    CompletableFuture<Void> over = new CompletableFuture<>();
    synchronized (this) {
      settled = settled.thenCombine(known, (before, own) -> null);
      ended = ended.thenCombine(over, (before, own) -> null);
    }
    var _ =
        work.whenComplete(
            (done, failure) -> {
              if (failure == null) {
                memory.beforeClose(null); // what it was for is to undo a push that is not made
              }
              memory.close(
                  () -> {
                    noteFailure(push, failure);
                    known.complete(null);
                    callbacks.execute(
                        () -> {
                          end(push, done, failure);
                          over.complete(null);
                        });
                  },
                  cluster::later);
            });
    return push;
  }

  /** Makes the transport release the memory of a push that its caller has cancelled. */
  private void recall(CallerMemory memory) {
    streams.values().forEach(stream -> stream.recall(memory));
  }

  private void noteFailure(TransferFuture<PushResult> push, @Nullable Throwable failure) {
    if (failure != null && !push.takenBack()) {
      synchronized (this) {
        unseen.removeIf(failed -> failed.push.seen());
        if (!muted) {
          firstFailure = firstFailure == null ? failure : firstFailure;
          if (unseen.size() < MAX_UNSEEN) {
            unseen.add(new Failed(push, failure));
          }
        }
      }
    }
  }

  private static void end(
      TransferFuture<PushResult> push, @Nullable PushResult done, @Nullable Throwable failure) {
    boolean outer = IN_CALLBACK.get();
    IN_CALLBACK.set(true);
    try {
      push.end(done, failure);
    } finally {
      IN_CALLBACK.set(outer);
    }
  }

  /** Whether this thread runs a callback of a push, which must not wait for that push. */
  static boolean inCallback() {
    return IN_CALLBACK.get();
  }

  /** Waits until every push so far has ended; a callback does not wait for callbacks. */
  void await() {
    CompletableFuture<?> all;
    synchronized (this) {
      all = inCallback() ? settled : ended;
    }
    all.join();
  }

  /** The first failure since the last call, seen or not; null if there was none. */
  synchronized @Nullable TensorholdException takeFirstFailure() {
    Throwable failure = firstFailure;
    firstFailure = null;
    unseen.clear();
    return failure == null ? null : TensorholdException.of(failure);
  }

  /** The first failure that nobody has seen; null if there is none. */
  synchronized @Nullable TensorholdException takeUnseenFailure() {
    unseen.removeIf(failed -> failed.push.seen());
    Failed failed = unseen.peek();
    unseen.clear();
    return failed == null ? null : TensorholdException.of(failed.failure);
  }

  /** Reports no failures from now on, and fails what is not acknowledged. */
  void abandon(TensorholdException why) {
    synchronized (this) {
      muted = true;
    }
    close(why);
  }

  /** The shards that it has sent to. */
  Set<Integer> shards() {
    return streams.keySet().stream().map(Target::shard).collect(Collectors.toSet());
  }

  /** Fails the messages whose deadline has passed, and sees to what new leaders lack. */
  void sweep() {
    TensorholdException why = new TensorholdException("DEADLINE_EXCEEDED", "no answer came");
    streams.values().forEach(stream -> stream.failExpired(why));
    streams.values().forEach(PushStream::leaveSilentLeader);
    Runnable step = attended.peek();
    if (step != null) {
      step.run();
    }
  }

  /** Takes no more messages, and fails those that are not acknowledged. */
  void close(TensorholdException why) {
    synchronized (this) {
      closed = true;
    }
    // All first: a failure gives up the rest of its step, which later steps would then overtake.
    streams.values().forEach(PushStream::stopSending);
    streams.values().forEach(stream -> stream.close(why));
  }
}
