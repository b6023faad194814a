package io.tensorhold.server.rpc.push;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.CallHeap;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.PushMemory;
import io.tensorhold.server.rpc.call.SendWindow;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.RequestChecks;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A stream of pushes, of blocks or of rows: each is checked, applied and acknowledged.
 *
 * <p>Its in-flight window is {@value #IN_FLIGHT_BYTES} bytes, but for gradients that wait for other
 * ranks, and {@value #IN_FLIGHT_PUSHES} pushes: only while fewer are unacknowledged, and the client
 * reads acknowledgements, does it ask for the next push. Past that, HTTP/2's flow control stops the
 * client. The window grows to the number of messages of a BSP step: none may be answered before the
 * last one is read, if another rank sends in the opposite order. All streams share the {@link
 * PushMemory}.
 *
 * @param <H> headers of the pushes
 */
public abstract class PushStream<H extends Message> implements StreamObserver<Frame<H>> {
  private static final long IN_FLIGHT_BYTES = 4 << 20;
  private static final int IN_FLIGHT_PUSHES = WireLimits.STREAM_PUSHES;

  /** Estimated heap of the objects of a push, and of each of its blocks. */
  private static final long PUSH_HEAP = 2 << 10;

  private static final long BLOCK_HEAP = 256;

  /** A byte of heap counts as so many of payload, since there is less of it. */
  private static final int HEAP_WEIGHT = 8;

  private final String identity = Call.current().caller().name();
  private final ServiceContext server;
  private final RequestChecks<H> checks;
  private final DurationHistogram durations;
  private final PushOrder order = new PushOrder(Call.current()::keep);
  private long bytesInFlight;

  /**
   * Of {@link #bytesInFlight}, those of SSP pushes that wait for ranks. They hold back the next
   * step, which the barrier would refuse, but not the rest of their own: unread, it would fill the
   * server's memory.
   */
  private long bytesHeld;

  private boolean withinStep;
  private int pushesInFlight;
  private int pushesLimit = IN_FLIGHT_PUSHES;
  private boolean requested = true;
  private boolean halfClosed;

  /** A stream whose acknowledgements carry no blocks. */
  private static final class Acknowledged<H extends Message> extends PushStream<H> {
    private final SendWindow<PushResponse> window;

    Acknowledged(
        ServiceContext server,
        RequestChecks<H> checks,
        MethodDescriptor<?, ?> method,
        StreamObserver<PushResponse> out) {
      super(server, checks, method);
      window =
          new SendWindow<>(out, server.responses(), server.errors(), this::requestNext, () -> {});
    }

    @Override
    void acknowledge(PushResponse ack, PushHeader push, @Nullable ClientPush checked, long bytes) {
      window.send(ack, ack.getSerializedSize(), 0);
      acknowledged(bytes);
    }

    @Override
    boolean takesAcknowledgements() {
      return window.hasLess(SendWindow.READY_BYTES);
    }

    @Override
    SendWindow<?> window() {
      return window;
    }
  }

  PushStream(ServiceContext server, RequestChecks<H> checks, MethodDescriptor<?, ?> method) {
    this.server = server;
    this.checks = checks;
    this.durations = server.traffic().durations(method.getFullMethodName());
  }

  /** Begins a stream whose acknowledgements carry no blocks. */
  public static <H extends Message> StreamObserver<Frame<H>> begin(
      ServiceContext server,
      RequestChecks<H> checks,
      MethodDescriptor<?, ?> method,
      StreamObserver<PushResponse> out) {
    return begin(new Acknowledged<>(server, checks, method, out));
  }

  static <H extends Message> StreamObserver<Frame<H>> begin(PushStream<H> stream) {
    stream.window().request();
    return stream;
  }

  /**
   * Sends the acknowledgement of a push, then calls {@link #acknowledged}.
   *
   * @param push only its {@link #compact} fields, if it has waited for other ranks
   * @param checked null if the push was refused; without content if it has waited
   */
  abstract void acknowledge(
      PushResponse ack, PushHeader push, @Nullable ClientPush checked, long bytes);

  /** Whether the client reads acknowledgements; if not, {@link #requestNext} is called later. */
  abstract boolean takesAcknowledgements();

  abstract SendWindow<?> window();

  /**
   * Refuses a push whose acknowledgement could not be sent.
   *
   * @throws Refusal if so
   */
  void requireAcknowledgeable(PushHeader push, ClientPush checked) {}

  @Override
  public final void onNext(Frame<H> frame) {
    long begun = System.nanoTime();
    PushHeader push = checks.envelope(frame.header());
    long payload = frame.payloadBytes() + Integer.toUnsignedLong(push.getRoom().getBytes());
    long bytes = payload + frame.header().getSerializedSize(); // keys may be all that a push has
    server.traffic().addPushed(payload);
    synchronized (this) {
      requested = false;
      withinStep = push.getPart() + 1 < push.getParts();
      pushesInFlight++;
    }
    count(bytes);
    ClientPush checked = null;
    CompletableFuture<PushAck> done;
    PushMemory.Claim memory = claim(push, frame, payload);
    try (frame) {
      checked = check(push, frame, memory);
      done = apply(push, checked);
      claimGrowth(checked, payload, done);
    } catch (RuntimeException e) {
      if (e instanceof Refusal why && why.end() != null) {
        memory.release();
        refuseLater(envelope(push), why, why.end(), bytes);
        return;
      }
      done = CompletableFuture.failedFuture(e);
    }
    boolean waits = checked != null && checked.waitsForRanks();
    if (waits || (checked != null && checked.contributes())) {
      allowStepOf(push.getParts());
    }
    if (waits) {
      memory.release();
    } else if (checked != null) {
      var _ = checked.done().thenRun(memory::release);
    }
    // Only the barrier may keep the content of a waiting push: it counts that, and can drop it.
    ClientPush applied = waits ? checked.withoutContent() : checked;
    Supplier<PushHeader> kept = waits ? compact(push) : () -> push;
    // Other ranks may wait for what follows; the memory for waiting gradients has its own limit.
    CompletableFuture<?> outside = leavesWindow(applied);
    if (outside != null) {
      var _ =
          outside.thenRun(
              () -> {
                count(-bytes);
                requestNext();
              });
    }
    if (checked != null && checked.spec().getConsistency() == Consistency.SSP) {
      countWhileHeld(checked.done(), done, bytes);
    }
    var _ =
        done.whenComplete(
            (ack, failure) -> {
              memory.release();
              durations.recordSince(begun);
              if (outside != null && outside.isDone()) {
                count(bytes);
              }
              PushHeader header = kept.get();
              acknowledge(
                  ack == null
                      ? refusal(header, Objects.requireNonNull(failure))
                      : response(header, Objects.requireNonNull(applied), ack),
                  header,
                  ack == null ? null : applied,
                  bytes);
            });
    requestNext();
  }

  /** Answers when a retry can succeed: until then the client would send its step over and over. */
  private void refuseLater(PushHeader push, Refusal why, CompletableFuture<?> end, long bytes) {
    order.postpone(push.getSession(), push.getShard(), push.getSeq(), end);
    count(-bytes);
    var _ = end.whenComplete((_, _) -> acknowledge(refusal(push, why), push, null, 0));
    requestNext();
  }

  private static PushHeader envelope(PushHeader push) {
    PushHeader.Builder bare =
        PushHeader.newBuilder()
            .setSession(push.getSession())
            .setSeq(push.getSeq())
            .setShard(push.getShard())
            .setPullCodecValue(push.getPullCodecValue());
    if (push.getAnswerInRoom()) {
      Room slot =
          push.getRoom(); // field by field: unknown ones would take heap that is not counted
      bare.setAnswerInRoom(true)
          .setRoom(
              Room.newBuilder()
                  .setMemory(slot.getMemory())
                  .setOffset(slot.getOffset())
                  .setBytes(slot.getBytes()));
    }
    return bare.build();
  }

  /** The fields of a header that its acknowledgement needs, kept in 12 bytes for each block. */
  static Supplier<PushHeader> compact(PushHeader push) {
    PushHeader bare = envelope(push);
    long[] parameters = new long[push.getBlocksCount()];
    int[] blocks = new int[parameters.length];
    Arrays.setAll(parameters, i -> push.getBlocks(i).getParameterId());
    Arrays.setAll(blocks, i -> push.getBlocks(i).getBlock());
    return () -> {
      PushHeader.Builder header = bare.toBuilder();
      for (int i = 0; i < blocks.length; i++) {
        header.addBlocks(
            BlockHeader.newBuilder().setParameterId(parameters[i]).setBlock(blocks[i]));
      }
      return header.build();
    };
  }

  /** Completes, before the push is answered, when it only waits for other ranks; null: never. */
  private static @Nullable CompletableFuture<?> leavesWindow(@Nullable ClientPush push) {
    if (push != null && push.contributes()) {
      return push.done();
    }
    return push != null && push.waitsForRanks() ? CompletableFuture.completedFuture(null) : null;
  }

  private void countWhileHeld(
      CompletableFuture<PushAck> waiting, CompletableFuture<?> answered, long bytes) {
    var _ =
        waiting.thenRun(
            () -> {
              countHeld(bytes);
              var _ = answered.whenComplete((answer, failure) -> countHeld(-bytes));
              requestNext();
            });
  }

  private synchronized void countHeld(long bytes) {
    bytesHeld += bytes;
  }

  private synchronized void allowStepOf(int messages) {
    pushesLimit = Math.clamp(messages, pushesLimit, Limits.STEP_PARTS);
  }

  /** Counts bytes for the window of this stream, and for the limit of its identity alike. */
  private void count(long bytes) {
    synchronized (this) {
      bytesInFlight += bytes;
    }
    window().addInFlight(bytes);
  }

  /** Asks for the memory of a push, which it has until it is applied or waits for other ranks. */
  private PushMemory.Claim claim(PushHeader push, Frame<H> frame, long payload) {
    long heap = PUSH_HEAP + BLOCK_HEAP * push.getBlocksCount() + frame.header().getSerializedSize();
    long bytes = Math.min(payload, WireLimits.MESSAGE_BYTES) + HEAP_WEIGHT * heap;
    return server.pushes().claim(identity, push.getShard(), bytes);
  }

  /** Has later pushes wait for the memory of gradients that their check has decoded. */
  private void claimGrowth(ClientPush push, long payload, CompletableFuture<PushAck> answered) {
    if (push.spec().hasDelayCompensation() && push.push().heldBytes() > payload) {
      var more = server.pushes().claim(identity, push.shard(), push.push().heldBytes() - payload);
      var _ = CompletableFuture.anyOf(push.done(), answered).whenComplete((_, _) -> more.release());
    }
  }

  private static void await(PushMemory.Claim memory, Frame<?> frame) {
    CallHeap heap = Call.current().heap();
    long bytes = CallHeap.ofWaiting(frame);
    heap.keep(bytes);
    try {
      memory.await();
    } finally {
      heap.release(bytes);
    }
  }

  private void requireOrder(PushHeader push) {
    order.require(push.getSession(), push.getShard(), push.getSeq(), push.getAckedBelow());
  }

  private ClientPush check(PushHeader push, Frame<H> frame, PushMemory.Claim memory) {
    requireOrder(push);
    if (!memory.isGranted()) {
      await(memory, frame);
      requireOrder(push); // an earlier push may have been refused meanwhile
    }
    server.requireDiskSpace(push);
    try (Frame<H> received =
        server.memory().received(frame, push.hasRoom() ? push.getRoom() : null)) {
      return checks.check(push, received);
    }
  }

  private CompletableFuture<PushAck> apply(PushHeader push, ClientPush checked) {
    try {
      server.traffic().addDecoded(checked.decodedBytes());
      requireAcknowledgeable(push, checked);
      return server.writePath().push(checked);
    } finally {
      checked.push().release(); // the shard and the log may still hold it
    }
  }

  private static PushResponse.Builder response(PushHeader push) {
    return PushResponse.newBuilder()
        .setSession(push.getSession())
        .setSeq(push.getSeq())
        .setShard(push.getShard());
  }

  private static PushResponse response(PushHeader push, ClientPush applied, PushAck ack) {
    PushResponse.Builder response =
        response(push)
            .setLogIndex(ack.logIndex())
            .setTerm(ack.term())
            .setDuplicate(ack.duplicate())
            .setSkipped(ack.skipped())
            .setMissed(ack.missed());
    if (ack.rounds() instanceof PushAck.Rounds(boolean waited, boolean behind)) {
      response.setWaitedForRound(waited).setBehindRound(behind);
    }
    PushAck.Norms sums = ack.norms();
    if (sums != null) {
      var wire =
          response
              .getSumsBuilder()
              .setGradientScale(sums.gradientScale())
              .putAllRows(sums.rows())
              .setMadeOf(sums.madeOf());
      boolean trust = applied.model().needs().trust();
      for (var block : sums.blocks()) {
        wire.addGradient(block.gradient());
        if (trust) {
          wire.addWeights(block.weights()).addDirections(block.direction());
        }
      }
    }
    ScaleFactors factors = ack.factors();
    if (factors != null) {
      var wire = response.getFactorsBuilder().setGradientScale(factors.gradientScale());
      for (float ratio : factors.trust()) {
        wire.addTrust(ratio);
      }
    }
    return response.build();
  }

  private PushResponse refusal(PushHeader push, Throwable failure) {
    PushResponse refusal = response(push).setError(server.errors().status(failure)).build();
    order.refused(push.getSession(), push.getShard(), push.getSeq(), refusal.getError());
    return refusal;
  }

  /** Requests the next push if the window has space for it. */
  final void requestNext() {
    synchronized (this) {
      if (requested
          || halfClosed
          || bytesInFlight - (withinStep ? bytesHeld : 0) >= IN_FLIGHT_BYTES
          || pushesInFlight >= pushesLimit
          || !takesAcknowledgements()) {
        return;
      }
      requested = true;
    }
    window().request();
  }

  /** The acknowledgement of a push was sent. */
  final void acknowledged(long bytes) {
    count(-bytes);
    boolean over;
    synchronized (this) {
      pushesInFlight--;
      over = halfClosed && pushesInFlight == 0;
    }
    if (over) {
      window().complete();
    } else {
      requestNext();
    }
  }

  /** The client has gone: nothing is requested any more. */
  @Override
  public final synchronized void onError(@Nullable Throwable gone) {
    halfClosed = false;
    requested = true;
  }

  @Override
  public final void onCompleted() {
    boolean over;
    synchronized (this) {
      halfClosed = true;
      over = pushesInFlight == 0;
    }
    if (over) {
      window().complete();
    }
  }
}
