package io.tensorhold.server.rpc.pull;

import com.google.rpc.Status;
import io.tensorhold.proto.v1.PullRowsHeader;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.ShardRows;
import io.tensorhold.proto.v1.Unseen;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.call.SharedMemories;
import io.tensorhold.server.rpc.check.RowChecks;
import io.tensorhold.server.rpc.check.RowChecks.CheckedPull;
import io.tensorhold.server.shard.ShardState;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntConsumer;
import org.jspecify.annotations.Nullable;

/** A pull of rows, answered in one message. */
final class RowPull implements Pull<PullRowsHeader> {
  /** So many rows are read sooner by one thread than by two. */
  private static final int ALONE_ROWS = 128;

  /** Rows that the event loop reads, which may all have to come from disk. */
  private static final int SMALL_ROWS = 2048;

  private final long begun = System.nanoTime();
  private final ServiceContext server;
  private final RowChecks checks;
  private final PullRowsRequest request;
  private boolean helped;

  /** Replicas of the request's shards, in their order. */
  private final List<ShardState> replicas;

  private @Nullable CheckedPull checked;

  /**
   * A pull that is not checked yet.
   *
   * @param alone whether no other is in flight, so that a second thread may help
   */
  RowPull(ServiceContext server, RowChecks checks, PullRowsRequest request, boolean alone) {
    this.server = server;
    this.checks = checks;
    this.request = request;
    this.helped = alone;
    this.replicas = new ArrayList<>(request.getShardsCount());
  }

  @Override
  public long begun() {
    return begun;
  }

  @Override
  public boolean small() {
    return request.getKeysCount() <= SMALL_ROWS;
  }

  @Override
  public void readInOneThread() {
    helped = false;
  }

  @Override
  public CompletableFuture<Void> caughtUp() {
    return server.node().catalogCache().caughtUp(request.getCatalogIndex());
  }

  @Override
  public CompletableFuture<Void> fresh() {
    checked = checks.check(request);
    List<CompletableFuture<Void>> fences = new ArrayList<>(request.getShardsCount());
    for (ShardRows rows : request.getShardsList()) {
      ShardLog log = server.node().shard(rows.getShard());
      Leadership leadership = log.leadership().requireLeads();
      ShardState replica = log.state();
      replica.dropOverlay(leadership.term());
      replicas.add(replica);
      fences.add(log.fence());
    }
    return CompletableFuture.allOf(fences.toArray(CompletableFuture[]::new));
  }

  @Override
  public long bytes() {
    long bytes = mostBytes();
    return inSlot(bytes) ? 0 : bytes;
  }

  private long mostBytes() {
    CheckedPull pull = Objects.requireNonNull(checked);
    return pull.keys().length * pull.rowBytes();
  }

  /** Whether the client gave a slot of shared memory that is large enough. */
  private boolean inSlot(long bytes) {
    return request.hasRoom() && request.getRoom().getBytes() >= bytes;
  }

  @Override
  public Response<PullRowsHeader> response() {
    CheckedPull pull = Objects.requireNonNull(checked);
    PullRowsHeader.Builder header =
        PullRowsHeader.newBuilder().setId(request.getId()).setCodecValue(pull.codec().id());
    long most = mostBytes();
    if (inSlot(most)) {
      try (SharedMemories.Held slot = server.memory().hold(request.getRoom())) {
        long bytes = read(pull, slot.memory(), header);
        server.traffic().addPulled(bytes, false);
        return Response.of(header.setInRoom((int) bytes).build());
      }
    }
    MemorySegment rows = OffHeap.allocate(most);
    try {
      long bytes = read(pull, rows, header);
      server.traffic().addPulled(bytes, false);
      List<MemorySegment> pieces = bytes == 0 ? List.of() : List.of(rows.asSlice(0, bytes));
      return new Response<>(header.build(), pieces, () -> OffHeap.free(rows));
    } catch (RuntimeException | Error e) {
      OffHeap.free(rows);
      throw e;
    }
  }

  @Override
  public PullRowsHeader refusal(Status why) {
    return PullRowsHeader.newBuilder().setId(request.getId()).setError(why).build();
  }

  /** Reads all rows; returns their bytes. */
  private long read(CheckedPull pull, MemorySegment rows, PullRowsHeader.Builder header) {
    if (request.getUnseen() == Unseen.UNSEEN_OMITTED) {
      return readWritten(pull, rows, header);
    }
    int half = replicas.size() / 2;
    int firstKeys = 0;
    for (int i = 0; i < half; i++) {
      firstKeys += request.getShards(i).getCount();
    }
    if (!helped || firstKeys < ALONE_ROWS) {
      readAll(pull, rows, 0, replicas.size(), 0);
    } else { // half of the shards for another thread: rows are waited for, from memory or disk
      int middle = firstKeys;
      CompletableFuture<Void> rest =
          CompletableFuture.runAsync(
              () -> readAll(pull, rows, half, replicas.size(), middle), server.executor());
      try {
        readAll(pull, rows, 0, half, 0);
      } finally {
        rest.handle((done, failure) -> null).join(); // it writes to the rows until then
      }
      rest.join();
    }
    return pull.keys().length * pull.rowBytes();
  }

  /** Reads the rows of some shards, each to its place. */
  private void readAll(
      CheckedPull pull, MemorySegment rows, int firstShard, int end, int firstKey) {
    int from = firstKey;
    for (int i = firstShard; i < end; i++) {
      read(pull, i, from, rows, from * pull.rowBytes(), null);
      from += request.getShards(i).getCount();
    }
  }

  /** Reads only the rows that were written, without gaps; returns their bytes. */
  private long readWritten(CheckedPull pull, MemorySegment rows, PullRowsHeader.Builder header) {
    long bytes = 0;
    int from = 0;
    for (int i = 0; i < replicas.size(); i++) {
      int first = from;
      bytes += read(pull, i, from, rows, bytes, position -> header.addMissing(first + position));
      from += request.getShards(i).getCount();
    }
    return bytes;
  }

  /** Reads the rows of one shard, whose keys begin at {@code from}; returns their bytes. */
  private long read(
      CheckedPull pull,
      int i,
      int from,
      MemorySegment rows,
      long at,
      @Nullable IntConsumer unseen) {
    ShardRows part = request.getShards(i);
    ShardState replica =
        RequestedBlocks.unreplaced(replicas.get(i), server.node().shard(part.getShard()));
    int to = from + part.getCount();
    return replica
        .rows()
        .read(
            pull.table(),
            request.getVersion(),
            pull.keys(),
            from,
            to,
            pull.codec(),
            rows,
            at,
            unseen);
  }
}
