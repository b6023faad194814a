package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ResponseMemory.Bounds;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Answers of several MiB over real connections, read and unread; time is the test's own. */
class SendWindowTest {
  private static final int MIB = 1 << 20;
  private static final MemorySegment BLOCK = Arena.global().allocate(MIB);
  private static final Bounds BOUNDS =
      new Bounds(4 * MIB + 4096, 12 * MIB + 4096, Duration.ofSeconds(300), Duration.ofSeconds(5));

  private final AtomicLong now = new AtomicLong();
  private final AtomicInteger held = new AtomicInteger();
  private final ExecutorService pool = Executors.newCachedThreadPool();
  private final BoundedExecutor threads = new BoundedExecutor(pool);
  private final ResponseMemory memory = new ResponseMemory(threads, BOUNDS, now::get);
  private final BlockingQueue<SendWindow<?>> manual = new LinkedBlockingQueue<>();
  private final List<ManagedChannel> channels = new ArrayList<>();
  private volatile CallerLimits limits;
  private Server server;

  @BeforeEach
  void start() throws Exception {
    NettyServerBuilder builder =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    Connections.install(
        builder,
        new FairExecutor(Thread::startVirtualThread, 8, 8),
        new TrafficCounters(),
        new OpenCalls(1 << 30),
        null);
    server =
        builder
            .directExecutor()
            .addService(
                ServerServiceDefinition.builder("tensorhold.v1.Blocks")
                    .addMethod(DataMethods.PULL, ServerCalls.asyncServerStreamingCall(this::answer))
                    .build())
            .build()
            .start();
  }

  @AfterEach
  void everythingIsGivenBack() throws Exception {
    channels.forEach(ManagedChannel::shutdownNow);
    until("all messages to be released", () -> held.get() == 0 && memory.claimed() == 0);
    server.shutdownNow().awaitTermination(10, TimeUnit.SECONDS);
    pool.shutdown();
  }

  /** Sends as many blocks as the request's id says; with 0, the test uses the window. */
  private void answer(PullRequest request, StreamObserver<Frame<PullHeader>> out) {
    Connections.Call.current().setLimits(limits);
    if (request.getId() == 0) {
      manual.add(
          new FrameWindow<>(
              out, memory, new Errors("", id -> null, new TrafficCounters()), () -> {}, () -> {}));
      return;
    }
    new Blocks(request.getId(), (ServerCallStreamObserver<Frame<PullHeader>>) out).resume();
  }

  private final class Blocks {
    private final FrameWindow<PullHeader> window;
    private long left;

    Blocks(long count, ServerCallStreamObserver<Frame<PullHeader>> out) {
      left = count;
      window =
          new FrameWindow<>(
              out,
              memory,
              new Errors("", id -> null, new TrafficCounters()),
              this::resume,
              () -> {});
    }

    void resume() {
      threads.repeat(this::step);
    }

    private boolean step() {
      if (left == 0) {
        window.complete();
        return false;
      }
      if (!window.reserve(MIB)) {
        return false;
      }
      left--;
      held.incrementAndGet();
      window.send(
          new Response<>(PullHeader.getDefaultInstance(), List.of(BLOCK), held::decrementAndGet),
          MIB);
      return true;
    }
  }

  /** A client's call, which reads what it is told to. */
  private static final class Reader extends ClientCall.Listener<Frame<PullHeader>> {
    private final ClientCall<PullRequest, Frame<PullHeader>> call;
    private final AtomicInteger messages = new AtomicInteger();
    private final CompletableFuture<Status> ended = new CompletableFuture<>();

    Reader(ManagedChannel channel, int blocks) {
      call = channel.newCall(DataMethods.PULL, CallOptions.DEFAULT);
      call.start(this, new Metadata());
      call.sendMessage(PullRequest.newBuilder().setId(blocks).build());
      call.halfClose();
      call.request(1);
    }

    @Override
    public void onMessage(Frame<PullHeader> message) {
      message.close();
      messages.incrementAndGet();
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      ended.complete(status);
    }

    Status readAll() throws Exception {
      call.request(Integer.MAX_VALUE);
      return ended.get(60, TimeUnit.SECONDS);
    }
  }

  private ManagedChannel client() {
    ManagedChannel channel =
        NettyChannelBuilder.forAddress("127.0.0.1", server.getPort())
            .usePlaintext()
            .maxInboundMessageSize(8 * MIB)
            .flowControlWindow(256 << 10)
            .build();
    channels.add(channel);
    return channel;
  }

  private static void until(String what, BooleanSupplier condition) {
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(20);
    while (!condition.getAsBoolean()) {
      assertThat(System.nanoTime()).as("waits for " + what).isLessThan(end);
      LockSupport.parkNanos(1_000_000);
    }
  }

  private void pass(Duration time) {
    now.addAndGet(time.toNanos());
    memory.sweep();
  }

  private SendWindow<?> window() throws InterruptedException {
    new Reader(client(), 0);
    return manual.take();
  }

  /** Windows that have claimed all memory, and whose clients have read everything. */
  private List<SendWindow<?>> claimAll() throws InterruptedException {
    List<SendWindow<?>> windows = List.of(window(), window(), window(), window());
    assertThat(windows).allMatch(window -> window.hasSpace(3 * MIB));
    return windows;
  }

  @Test
  void answersWhoseMessagesGrowDoNotWaitForEachOther() throws Exception {
    List<SendWindow<?>> begun = claimAll();
    SendWindow<?> later = window();
    assertThat(later.hasSpace(4 * MIB)).isFalse();
    until(
        "three of four to go on",
        () -> begun.stream().filter(window -> window.hasSpace(4 * MIB)).count() == 3);
    assertThat(later.hasSpace(4 * MIB)).isFalse();
    assertThat(memory.claimed()).isLessThanOrEqualTo(BOUNDS.all());
  }

  @Test
  void answerThatWaitsForItsRateLeavesScarceMemoryToOthers() throws Exception {
    SendWindow<?> other = window();
    AtomicBoolean beyondRate = new AtomicBoolean();
    limits =
        new CallerLimits() {
          @Override
          public void addInFlight(long more) {}

          @Override
          public boolean mustWait(Runnable then) {
            return beyondRate.get();
          }
        };
    List<SendWindow<?>> throttled = claimAll();
    beyondRate.set(true);
    assertThat(other.hasSpace(MIB)).isFalse();
    assertThat(throttled).noneMatch(window -> window.hasSpace(3 * MIB));
    assertThat(memory.claimed()).as("one gave way").isEqualTo(10 * MIB);
    until("the other to go on", () -> other.hasSpace(MIB));
  }

  @Test
  void answerIsMadeAsFastAsItIsRead() throws Exception {
    Reader slow = new Reader(client(), 20);
    until("the window to be full", () -> held.get() == 2);
    assertThat(slow.readAll().isOk()).isTrue();
    assertThat(slow.messages).hasValue(20);
  }

  @Test
  void unreadAnswerEndsWithItsReason() throws Exception {
    Reader unread = new Reader(client(), 20);
    until("the window to be full", () -> held.get() == 2);
    pass(Duration.ofSeconds(299));
    pass(Duration.ofSeconds(2));
    Status status = unread.readAll();
    assertThat(status.getCode()).isEqualTo(Status.Code.UNAVAILABLE);
    assertThat(status.getDescription()).contains("nothing of this answer was read for 300 s");
    assertThat(unread.messages).as("what was sent before").hasValueLessThan(4);
  }

  @Test
  void answerThatStaysUnreadIsDropped() {
    Reader unread = new Reader(client(), 20);
    until("the window to be full", () -> held.get() == 2);
    pass(Duration.ofSeconds(301));
    assertThat(held).as("left for the client to read").hasPositiveValue();
    pass(Duration.ofSeconds(301));
    until("its memory to be free", () -> held.get() == 0 && memory.claimed() == 0);
    assertThat(unread.messages).hasValueLessThan(2);
  }

  @Test
  void clientThatReadsNothingHoldsUpItself() throws Exception {
    ManagedChannel idle = client();
    for (int i = 0; i < 20; i++) {
      new Reader(idle, 20);
    }
    until("its connection's memory to be taken", () -> memory.claimed() >= 4 * MIB);
    assertThat(new Reader(client(), 20).readAll().isOk()).isTrue();
    for (int i = 0; i < 20; i++) {
      pass(Duration.ofSeconds(1));
    }
    assertThat(memory.claimed()).isLessThanOrEqualTo(2 * BOUNDS.connection());
    assertThat(new Reader(client(), 20).readAll().isOk()).isTrue();
  }

  @Test
  @Tag("long")
  void answersThatAreReadInAnyOrderAllCome() throws Exception {
    ManagedChannel one = client();
    List<Reader> readers = new ArrayList<>();
    for (int i = 0; i < 6; i++) { // more than the bound has room for, but not twice as many
      readers.add(new Reader(one, 5));
    }
    until("memory to be taken", () -> memory.claimed() >= 4 * MIB);
    Collections.reverse(readers);
    for (Reader reader : readers) {
      assertThat(reader.readAll().isOk()).isTrue();
      assertThat(reader.messages).hasValue(5);
    }
  }

  @Test
  @Tag("long")
  void manyThatReadNothingGiveWayToThoseWhoRead() throws Exception {
    for (int client = 0; client < 4; client++) {
      ManagedChannel idle = client();
      for (int i = 0; i < 8; i++) {
        new Reader(idle, 20);
      }
    }
    until("all memory to be taken", () -> memory.claimed() >= 12 * MIB);
    Reader reader = new Reader(client(), 20);
    reader.call.request(Integer.MAX_VALUE);
    int read = 0;
    long since = System.nanoTime();
    // Whenever it stands still, one connection gives way, which is not its own. It may do so again
    // after its first message: the others take turns with it.
    for (int passed = 0; passed < 30 && !reader.ended.isDone(); ) {
      if (reader.messages.get() > read) {
        read = reader.messages.get();
        since = System.nanoTime();
      } else if (System.nanoTime() - since > TimeUnit.SECONDS.toNanos(2)) {
        pass(Duration.ofSeconds(6));
        passed++;
        since = System.nanoTime();
      }
      LockSupport.parkNanos(1_000_000);
    }
    assertThat(reader.readAll().isOk()).isTrue();
  }

  @Test
  void busyWindowsTakeTurnsWithOneThatWaits() throws Exception {
    List<SendWindow<?>> busy = claimAll();
    SendWindow<?> later = window();
    assertThat(later.hasSpace(3 * MIB)).isFalse();
    pass(Duration.ofSeconds(1));
    assertThat(busy.getFirst().hasSpace(3 * MIB)).isFalse();
    until("the one that has waited", () -> later.hasSpace(3 * MIB));
    later.rest();
    until("the first again", () -> busy.getFirst().hasSpace(3 * MIB));
  }
}
