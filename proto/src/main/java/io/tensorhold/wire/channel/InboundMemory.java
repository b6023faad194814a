package io.tensorhold.wire.channel;

import io.netty.buffer.ByteBuf;
import io.netty.buffer.ByteBufAllocator;
import io.netty.buffer.ByteBufUtil;
import io.netty.buffer.UnpooledDirectByteBuf;
import io.netty.channel.AdaptiveRecvByteBufAllocator;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelInboundHandlerAdapter;
import io.netty.channel.ChannelOutboundHandlerAdapter;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.netty.handler.codec.http2.Http2Error;
import io.netty.handler.codec.http2.Http2Exception;
import io.netty.handler.codec.http2.Http2FrameListenerDecorator;
import io.netty.util.ReferenceCountUtil;
import io.netty.util.internal.PlatformDependent;
import io.netty.util.internal.logging.InternalLogger;
import io.netty.util.internal.logging.InternalLoggerFactory;
import io.tensorhold.wire.frame.ReadBuffers;
import java.lang.management.BufferPoolMXBean;
import java.lang.management.ManagementFactory;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Function;

/**
 * Back-pressure for one connection of a server, so that requests being received never exhaust the
 * JVM's direct memory. HTTP/2's flow control bounds a stream, but not all streams together.
 *
 * <p>A connection holds each buffer that was read from it until the last slice is released. That
 * covers whatever keeps it: an incomplete frame or request, a request that gRPC keeps until its
 * half-close, or a single byte of a large buffer.
 *
 * <p>Large requests are completed in turns ({@link TurnTaking}) long before the memory is full.
 * When five eighths of the memory are in use, reads from connections that send much are paused for
 * milliseconds, in which the server consumes what it has received. More than three quarters are in
 * use only if requests stay incomplete. Then such connections are paused for longer. If that lasts,
 * or seven eighths are in use, connections are closed, also if they send no more: those of the
 * address that holds most, and of these the ones that have held most for longest. Small requests of
 * other clients are not delayed.
 *
 * <p>Each read and each frame also takes heap, however few its bytes. That is counted with the
 * buffer, and above an eighth of the heap connections are closed in the same way.
 */
final class InboundMemory extends ChannelInboundHandlerAdapter {
  private static final InternalLogger log = InternalLoggerFactory.getInstance(InboundMemory.class);
  static final long MOST = PlatformDependent.estimateMaxDirectMemory();
  private static final BufferPoolMXBean DIRECT =
      ManagementFactory.getPlatformMXBeans(BufferPoolMXBean.class).stream()
          .filter(pool -> pool.getName().equals("direct"))
          .findFirst()
          .orElseThrow();

  /** Bytes between two pauses: about as many as one read brings. */
  private static final int PORTION_BYTES = ReadBuffers.BYTES;

  static final long SCARCE_BYTES = MOST / 8 * 5;
  private static final long EXHAUSTED_BYTES = MOST / 4 * 3;
  private static final long CRITICAL_BYTES = MOST / 8 * 7;

  /** While all connections hold less, none is closed at once: the rest may be garbage. */
  private static final long TOLERATED_BYTES = MOST / 8 * 3;

  private static final long MOST_HEAP = Runtime.getRuntime().maxMemory() / 8;

  /** Heap of the objects around a buffer that was read, and around a frame's slice of it. */
  private static final int READ_HEAP = 384;

  private static final int FRAME_HEAP = 96;

  private static final int PAUSE_MILLIS = 2;

  /**
   * Checks of the memory while it is exhausted, {@link #LOOK_MILLIS} apart, before the next read.
   */
  private static final int LOOKS = 50;

  private static final int LOOK_MILLIS = 10;
  private static final long PATIENCE_NANOS = TimeUnit.SECONDS.toNanos(5);
  private static final Set<InboundMemory> OPEN = ConcurrentHashMap.newKeySet();

  /** Bytes that all connections hold. */
  private static final LongAdder HELD = new LongAdder();

  /** Heap that all connections hold. */
  private static final LongAdder HEAP = new LongAdder();

  /** Whether an event loop runs {@link #whileExhausted}. */
  private static final AtomicBoolean WATCHED = new AtomicBoolean();

  /** How long it is exhausted before garbage is collected. */
  private static final long COLLECT_NANOS = TimeUnit.SECONDS.toNanos(1);

  /** Least time between two warnings: hundreds of connections may end at once. */
  private static final long QUIET_MILLIS = 1000;

  private static final AtomicLong LOGGED = new AtomicLong(millis() - QUIET_MILLIS);

  private final Http2ConnectionHandler http2;
  private final ChannelHandlerContext context;
  private final Object address;
  private final TurnTaking turns;
  private int portion = PORTION_BYTES;
  private boolean paused;

  /** Whether it is paused, or waits for its turn. */
  private boolean stopped;

  /** Bytes of the buffers that are not released. Guarded by this. */
  private long held;

  /** Sum of their sizes times the milliseconds of their reads; may overflow. Guarded by this. */
  private long heldSince;

  /** Heap that goes with these buffers. Guarded by this. */
  private long heap;

  /** DATA frames that the present read has completed. */
  private int frames;

  /** Whether {@link #free} has chosen the connection. */
  private volatile boolean ending;

  private InboundMemory(Http2ConnectionHandler http2, ChannelHandlerContext context) {
    this.http2 = http2;
    this.context = context;
    this.address = ConnectionLimit.addressOf(context.channel());
    this.turns = new TurnTaking(address, context.executor(), this::updateReading);
  }

  /** Attaches to a connection that has received nothing yet. */
  static void watch(Http2ConnectionHandler http2, ChannelHandlerContext context) {
    InboundMemory memory = new InboundMemory(http2, context);
    context.pipeline().addBefore(context.name(), null, memory).addFirst(memory.new Gate());
    http2.decoder().frameListener(memory.new FrameCount());
    http2.connection().addListener(memory.turns);
    context.channel().closeFuture().addListener(closed -> memory.turns.close());
    OPEN.add(memory);
    context.channel().closeFuture().addListener(closed -> OPEN.remove(memory));
  }

  /**
   * Sizes of a server's reads: what the last reads brought, up to a whole buffer. A connection is
   * closed only after its event loop has read from all that are ready, which can be thousands. So
   * while memory is critical, each gets one small read in such a round.
   */
  static final class Reads extends AdaptiveRecvByteBufAllocator {
    private static final int SMALL_BYTES = 2048;

    Reads() {
      super(64, SMALL_BYTES, ReadBuffers.BYTES);
    }

    @Override
    @SuppressWarnings("deprecation") // the type that Netty asks for
    public Handle newHandle() {
      return new DelegatingHandle(super.newHandle()) {
        @Override
        public ByteBuf allocate(ByteBufAllocator allocator) {
          if (isCritical()) {
            return allocator.ioBuffer(SMALL_BYTES);
          }
          return guess() > TurnTaking.FREE_BYTES && TurnTaking.isContended()
              ? allocator.ioBuffer(TurnTaking.FREE_BYTES)
              : super.allocate(allocator);
        }

        @Override
        public boolean continueReading() {
          return !isCritical() && super.continueReading();
        }
      };
    }
  }

  static long heldByAll() {
    return HELD.sum();
  }

  static boolean isExhausted() {
    return DIRECT.getMemoryUsed() > EXHAUSTED_BYTES;
  }

  private static boolean isCritical() {
    return DIRECT.getMemoryUsed() > CRITICAL_BYTES;
  }

  /** Suppresses reads during a pause: the HTTP/2 handler reads even without auto-read. */
  private final class Gate extends ChannelOutboundHandlerAdapter {
    @Override
    public void read(ChannelHandlerContext next) {
      if (!stopped) {
        next.read();
      }
    }
  }

  /** Counts DATA frames, and drops the empty ones, which gRPC would keep without any buffer. */
  private final class FrameCount extends Http2FrameListenerDecorator {
    FrameCount() {
      super(http2.decoder().frameListener());
    }

    @Override
    public int onDataRead(
        ChannelHandlerContext at, int stream, ByteBuf data, int padding, boolean last)
        throws Http2Exception {
      if (!data.isReadable() && !last) {
        return padding;
      }
      frames++;
      turns.onData(stream, data);
      return super.onDataRead(at, stream, data, padding, last);
    }
  }

  /** A view of a buffer that was read, which counts as held until any thread releases it. */
  private final class Held extends UnpooledDirectByteBuf {
    private final ByteBuf read;
    private final int bytes;
    private final long since = millis();

    /** Heap that is counted for it; -1 once it is released. Guarded by the connection. */
    private int counted;

    Held(ByteBuf read) {
      super(read.alloc(), read.nioBuffer(), read.readableBytes());
      this.read = read;
      this.bytes = read.capacity();
      hold(bytes, since);
    }

    void countHeap(int more) {
      synchronized (InboundMemory.this) {
        if (counted == 0) {
          counted = more;
          heap += more;
          HEAP.add(more);
        }
      }
    }

    @Override
    protected void deallocate() {
      super.deallocate();
      read.release();
      synchronized (InboundMemory.this) {
        hold(-bytes, since);
        heap -= counted;
        HEAP.add(-counted);
        counted = -1;
      }
    }
  }

  static long millis() {
    return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
  }

  private synchronized void hold(long more, long since) {
    held += more;
    heldSince += more * since;
    HELD.add(more);
  }

  @Override
  public void channelRead(ChannelHandlerContext next, Object message) {
    if (ending) {
      ReferenceCountUtil.release(message);
    } else if (message instanceof ByteBuf read && read.isDirect()) {
      int bytes = read.readableBytes();
      received(bytes);
      Held view = new Held(read);
      frames = 0;
      next.fireChannelRead(view);
      turns.afterRead(bytes);
      updateReading();
      view.countHeap(READ_HEAP + frames * FRAME_HEAP);
      if (HEAP.sum() > MOST_HEAP) {
        free(HEAP.sum() - MOST_HEAP / 4 * 3, InboundMemory::holdingHeap);
      }
    } else {
      next.fireChannelRead(message);
    }
  }

  private void received(int bytes) {
    long used = DIRECT.getMemoryUsed();
    if (used > CRITICAL_BYTES && HELD.sum() > TOLERATED_BYTES) {
      free(used - EXHAUSTED_BYTES, InboundMemory::holding);
    }
    if (used > EXHAUSTED_BYTES && WATCHED.compareAndSet(false, true)) {
      whileExhausted(System.nanoTime(), false);
    }
    portion -= bytes;
    if (portion <= 0) {
      portion = PORTION_BYTES;
      if (!paused && used > SCARCE_BYTES) {
        paused = true;
        readOnAfter(PAUSE_MILLIS, 0);
      }
    }
  }

  private void readOnAfter(int millis, int looks) {
    var _ = context.executor().schedule(() -> readOn(looks), millis, TimeUnit.MILLISECONDS);
  }

  private void readOn(int looks) {
    if (isExhausted() && looks < LOOKS) {
      readOnAfter(LOOK_MILLIS, looks + 1);
    } else {
      paused = false;
      updateReading();
    }
  }

  private void updateReading() {
    boolean stop = paused || turns.isWaiting();
    if (stop != stopped) {
      stopped = stop;
      context.channel().config().setAutoRead(!stop); // also ends the present round of reads
    }
  }

  /** Frees memory until it is no longer exhausted, whether or not this connection stays open. */
  private void whileExhausted(long since, boolean collected) {
    long nanos = System.nanoTime() - since;
    long used = DIRECT.getMemoryUsed();
    if (used <= EXHAUSTED_BYTES) {
      WATCHED.set(false);
    } else if (nanos > PATIENCE_NANOS) {
      lookAgain(System.nanoTime(), false);
      // Answers take this memory, too.
      free(Math.min(used - SCARCE_BYTES, HELD.sum() / 2), InboundMemory::holding);
    } else if (nanos > COLLECT_NANOS && !collected) {
      lookAgain(since, true);
      System.gc(); // unreachable buffers count as used; the JDK collects only at the very limit
    } else {
      lookAgain(since, collected);
    }
  }

  private void lookAgain(long since, boolean collected) {
    Runnable look = () -> whileExhausted(since, collected);
    var _ = context.executor().schedule(look, LOOK_MILLIS, TimeUnit.MILLISECONDS);
  }

  /**
   * What a connection holds at one moment.
   *
   * @param byteMillis sum of its buffers' sizes times their ages
   */
  private record Holding(InboundMemory connection, long bytes, long byteMillis) {}

  private synchronized Holding holding() {
    return new Holding(this, held, held * millis() - heldSince);
  }

  private synchronized Holding holdingHeap() {
    return new Holding(this, heap, heap); // whatever its age
  }

  /** The connections of one address that hold something. */
  private static final class Holder {
    private final Queue<Holding> connections =
        new PriorityQueue<>(Comparator.comparingLong(Holding::byteMillis).reversed());
    private long bytes;
  }

  /** Ends connections that hold so many bytes together, counting those that are ending. */
  private static synchronized void free(long bytes, Function<InboundMemory, Holding> memory) {
    long missing = bytes;
    Map<Object, Holder> byAddress = new HashMap<>();
    for (InboundMemory connection : OPEN) {
      Holding holding = memory.apply(connection);
      if (connection.ending) {
        missing -= holding.bytes;
      } else if (holding.bytes > 0) {
        Holder holder = byAddress.computeIfAbsent(connection.address, _ -> new Holder());
        holder.connections.add(holding);
        holder.bytes += holding.bytes;
      }
    }
    Queue<Holder> holders = new PriorityQueue<>(Comparator.comparingLong(one -> -one.bytes));
    holders.addAll(byAddress.values());
    while (missing > 0 && !holders.isEmpty()) {
      Holder holder = holders.remove();
      Holding holding = holder.connections.remove();
      holding.connection.ending = true;
      holding.connection.context.executor().execute(() -> holding.connection.end(holding.bytes));
      missing -= holding.bytes;
      holder.bytes -= holding.bytes;
      if (holder.bytes > 0) {
        holders.add(holder);
      }
    }
  }

  private void end(long bytes) {
    String text =
        ("%d bytes of requests that are not whole have used up the server's memory for them: send"
                + " fewer large ones at once")
            .formatted(bytes);
    long logged = LOGGED.get();
    if (millis() - logged >= QUIET_MILLIS && LOGGED.compareAndSet(logged, millis())) {
      log.warn("a connection from {} is ended: {}", context.channel().remoteAddress(), text);
    }
    var _ =
        http2.goAway(
            context,
            http2.connection().remote().lastStreamCreated(),
            Http2Error.ENHANCE_YOUR_CALM.code(),
            ByteBufUtil.writeAscii(context.alloc(), text),
            context.newPromise());
    context.flush();
    var _ = context.close();
  }
}
