package io.tensorhold.server.rpc.push;

import io.grpc.stub.StreamObserver;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.rpc.call.CallHeap;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.FrameWindow;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.SendWindow;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.call.SharedMemories;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.server.rpc.check.RequestChecks;
import io.tensorhold.server.rpc.pull.BlockBatch;
import io.tensorhold.server.rpc.pull.RequestedBlocks;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A stream of pushes of blocks whose acknowledgements carry the blocks as they are then.
 * Acknowledgements are queued until the client has read those before them; their blocks are read
 * only then, from the replica that applied the push: one that has replaced it may be older.
 */
public final class PushPullStream extends PushStream<PushHeader> {
  /** Estimated heap of a queued acknowledgement, without its texts and blocks. */
  private static final long QUEUED_HEAP = 512;

  private static final long HEAP_UNIT = 6 << 10;

  private final CallHeap heap = Call.current().heap();
  private final ServiceContext server;
  private final FrameWindow<PushPullHeader> window;
  private final Queue<Queued> queue = new ConcurrentLinkedQueue<>();

  /** Queued or being sent. The only sender starts when this leaves 0, and stops when it is 0. */
  private final AtomicInteger unsent = new AtomicInteger();

  private long queuedHeap;
  private long countedHeap;

  /** An acknowledgement to be sent; without blocks if {@code source} is null. */
  private record Queued(
      PushResponse ack,
      @Nullable Source source,
      Supplier<PushHeader> push,
      long heapBytes,
      long inFlightBytes) {}

  /** Where blocks are read. A replica refuses that once it is closed. */
  private record Source(CachedModel model, ShardState replica) {}

  private PushPullStream(
      ServiceContext server, BlockChecks checks, StreamObserver<Frame<PushPullHeader>> out) {
    super(server, checks, DataMethods.PUSH_PULL);
    this.server = server;
    window =
        new FrameWindow<>(out, server.responses(), server.errors(), this::resume, queue::clear);
  }

  /** Begins a stream. */
  public static StreamObserver<Frame<PushHeader>> begin(
      ServiceContext server, BlockChecks checks, StreamObserver<Frame<PushPullHeader>> out) {
    return begin(new PushPullStream(server, checks, out));
  }

  @Override
  void requireAcknowledgeable(PushHeader push, ClientPush checked) {
    BlockChecks.checkUpdated(checked.model(), push);
    long bytes = bytes(checked.model(), push, codec(push));
    if (bytes > RequestedBlocks.MAX_BYTES) {
      throw Refusal.limit(
          "message-bytes",
          bytes,
          RequestedBlocks.MAX_BYTES,
          "bytes of the blocks in the response to a push: value=%d limit=%d; name fewer in a push, or"
              + " push without pulling");
    }
  }

  private static @Nullable Codec codec(PushHeader push) {
    return RequestChecks.pullCodec(push.getPullCodecValue());
  }

  /** Bytes of an acknowledgement with the blocks of its push. */
  private static long bytes(CachedModel cached, PushHeader push, @Nullable Codec codec) {
    long bytes = push.getSerializedSize();
    for (BlockHeader block : push.getBlocksList()) {
      bytes += BlockBatch.bytes(cached.record(block.getParameterId()), block.getBlock(), codec);
    }
    return bytes;
  }

  @Override
  void acknowledge(PushResponse ack, PushHeader push, @Nullable ClientPush checked, long bytes) {
    Queued next;
    try {
      Source source =
          checked == null || ack.hasSums()
              ? null
              : new Source(checked.model(), server.node().shard(push.getShard()).state());
      next = queued(ack, source, push, bytes);
    } catch (RuntimeException noReplica) {
      next = queued(failed(ack, noReplica), null, push, bytes);
    }
    try {
      count(next.heapBytes);
    } catch (Refusal tooMany) {
      window.fail(tooMany);
    }
    queue.add(next);
    if (window.ended()) {
      queue.clear();
    } else if (unsent.getAndIncrement() == 0) {
      resume();
    }
  }

  private static Queued queued(
      PushResponse ack, @Nullable Source source, PushHeader push, long inFlightBytes) {
    PushHeader kept = source == null ? PushHeader.getDefaultInstance() : push;
    long heapBytes = QUEUED_HEAP + 4L * ack.getSerializedSize() + 12L * kept.getBlocksCount();
    return new Queued(ack, source, compact(kept), heapBytes, inFlightBytes);
  }

  /** Counts the queue for the call, in whole units; only a growth can be refused. */
  private synchronized void count(long more) {
    queuedHeap += more;
    for (; more > 0 && countedHeap + HEAP_UNIT <= queuedHeap; countedHeap += HEAP_UNIT) {
      heap.keep(HEAP_UNIT);
    }
    for (; countedHeap > queuedHeap; countedHeap -= HEAP_UNIT) {
      heap.release(HEAP_UNIT);
    }
  }

  @Override
  boolean takesAcknowledgements() {
    return true; // a queued one keeps its push in flight
  }

  @Override
  SendWindow<?> window() {
    return window;
  }

  private void resume() {
    server.responses().threads().repeat(this::step);
  }

  /** Sends the next acknowledgement; false: it was the last, or the window is full. */
  private boolean step() {
    Queued next = queue.peek();
    if (next == null) { // the call has ended
      return false;
    }
    PushHeader push = next.push.get();
    long bytes = next.source == null ? 0 : bytes(next.source.model, push, codec(push));
    if (!window.reserve(bytes)) {
      return false;
    }
    queue.poll();
    count(-next.heapBytes);
    window.send(answer(next, push), bytes);
    acknowledged(next.inFlightBytes);
    if (queue.isEmpty()) {
      window.rest();
    }
    return unsent.decrementAndGet() > 0;
  }

  private Response<PushPullHeader> answer(Queued next, PushHeader push) {
    PushPullHeader.Builder header = PushPullHeader.newBuilder().setAck(next.ack);
    if (next.source == null) {
      return Response.of(header.build());
    }
    BlockBatch blocks = new BlockBatch(PullRequest.getDefaultInstance());
    try {
      Codec codec = codec(push);
      for (BlockHeader block : push.getBlocksList()) {
        ParameterRecord parameter = next.source.model.record(block.getParameterId());
        blocks.add(next.source.replica, parameter, block.getBlock(), codec);
      }
    } catch (RuntimeException | Error e) {
      blocks.release();
      return Response.of(header.setAck(failed(next.ack, e)).build());
    }
    server.traffic().addPulled(blocks.bytes(), false);
    header.addAllBlocks(blocks.headers());
    if (push.getAnswerInRoom() && copied(blocks, push.getRoom())) {
      header.setInRoom((int) blocks.bytes());
      blocks.release();
      return Response.of(header.build());
    }
    return new Response<>(header.build(), blocks.pieces(), blocks::release);
  }

  /** Copies blocks into a slot, if they fit and its memory is still shared. */
  private boolean copied(BlockBatch blocks, Room room) {
    if (blocks.bytes() > room.getBytes()) {
      return false;
    }
    try (SharedMemories.Held slot = server.memory().hold(room)) {
      Frame.copy(blocks.pieces(), slot.memory());
      return true;
    } catch (Refusal notShared) {
      return false;
    }
  }

  private PushResponse failed(PushResponse ack, Throwable why) {
    return ack.toBuilder().setError(server.errors().status(why)).build();
  }
}
