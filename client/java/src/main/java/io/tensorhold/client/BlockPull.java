package io.tensorhold.client;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.ModelHandle.BlockKey;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.IntSupplier;
import org.jspecify.annotations.Nullable;

/**
 * A pull of blocks from all leaders in parallel, repeated for the missing ones when a leader is
 * lost. A pull that may be stale first asks other replicas, once; what they do not bring comes from
 * the leaders. The deadline is for progress: every message extends it.
 */
final class BlockPull {
  /** Pulls up to this size take a shared stream: a call of their own would cost most. */
  private static final int SMALL_ELEMENTS = 1 << 14;

  private static final int SMALL_BLOCKS = 256;

  /** A replica that sends nothing for so long is given up for the leader. */
  private static final Duration REPLICA_SILENCE = Duration.ofSeconds(2);

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private PullRequest form;
  private final BlockSink sink;
  private final TreeSet<BlockKey> missing = new TreeSet<>();
  private long deadline;

  private BlockPull(
      ClusterConnection cluster,
      ModelHandle model,
      List<BlockRange> ranges,
      PullRequest.Builder form,
      BlockSink sink) {
    this.cluster = cluster;
    this.model = model;
    this.sink = sink;
    if (model.checkpointed()) {
      form.clearMaxStalenessMs(); // only leaders have what was pushed since the last checkpoint
    }
    this.form =
        form.setModelId(model.id())
            .setCatalogIndex(model.model().getCatalogIndex())
            .setLoading(model.loading())
            .build();
    for (BlockRange range : ranges) {
      Parameter parameter = model.parameter(range.getParameterId());
      long end =
          Integer.toUnsignedLong(range.getFirst()) + Integer.toUnsignedLong(range.getCount());
      if (end > parameter.blocks()) {
        throw new TensorholdException(
            "BLOCK_OUT_OF_RANGE",
            "%s has %d blocks: asked for %d to %d"
                .formatted(
                    parameter.name(),
                    parameter.blocks(),
                    Integer.toUnsignedLong(range.getFirst()),
                    end - 1));
      }
      for (int i = 0; i < range.getCount(); i++) {
        missing.add(new BlockKey(range.getParameterId(), range.getFirst() + i));
      }
    }
  }

  /**
   * Pulls blocks until every one has reached the sink; later answers do not, however this ends.
   *
   * @param form what to pull of the blocks: a request without model and blocks
   */
  static void run(
      ClusterConnection cluster,
      ModelHandle model,
      List<BlockRange> ranges,
      PullRequest.Builder form,
      BlockSink sink) {
    BlockPull pull = new BlockPull(cluster, model, ranges, form, sink);
    try {
      pull.pull();
    } finally {
      synchronized (pull) {
        pull.missing.clear();
      }
    }
  }

  private void pull() {
    deadline = cluster.deadlineNanos();
    ClusterMap map = cluster.map();
    if (form.getMaxStalenessMs() > 0) {
      TensorholdException failure = fromReplicas(map);
      if (failure != null && !failure.retryable()) {
        throw failure;
      }
    }
    for (int attempt = 0; !complete(); attempt++) {
      TensorholdException failure = fromLeaders(map);
      if (complete()) {
        return;
      }
      if (form.getSince() != 0 && failure != null && failure.reason().equals("VERSION_UNKNOWN")) {
        form = form.toBuilder().setSince(0).build(); // that was deleted: the rest comes whole
        continue;
      }
      if (failure != null && !failure.retryable()) {
        throw failure;
      }
      if (!cluster.pause(attempt, deadline)) {
        throw failure == null
            ? new TensorholdException("UNAVAILABLE", "blocks are missing from the answer")
            : failure;
      }
      map = cluster.refresh(deadline);
    }
  }

  private synchronized boolean complete() {
    return missing.isEmpty();
  }

  /** Nanoseconds to the deadline; waits for a sink that is at work. */
  private synchronized long left() {
    return deadline - System.nanoTime();
  }

  private @Nullable TensorholdException fromLeaders(ClusterMap map) {
    List<Stream> streams = streams(map, shard -> CachedMap.address(map, shard.getLeader()));
    if (streams.isEmpty()) {
      return new TensorholdException("UNAVAILABLE", "the shards have no leaders now");
    }
    TensorholdException failure = null;
    for (Stream stream : streams) {
      failure =
          worse(
              failure,
              stream.join(
                  ReopenedStream.SILENCE, () -> cluster.cachedMap().leadsNothing(stream.address)));
    }
    return failure;
  }

  /** What replicas have now; those that fail are avoided for a while. */
  private @Nullable TensorholdException fromReplicas(ClusterMap map) {
    ReplicaChoice replicas = cluster.replicas();
    int turn = replicas.turn();
    TensorholdException failure = null;
    for (Stream stream : streams(map, shard -> replicas.choose(map, shard, turn))) {
      TensorholdException own = stream.join(REPLICA_SILENCE, () -> true);
      if (own != null && own.retryable()) {
        replicas.avoid(stream.address);
      }
      failure = worse(failure, own);
    }
    return failure;
  }

  private static @Nullable TensorholdException worse(
      @Nullable TensorholdException before, @Nullable TensorholdException now) {
    return now != null && (before == null || before.retryable()) ? now : before;
  }

  /** Asks for what is missing, each server for the blocks of the shards that are its. */
  private List<Stream> streams(ClusterMap map, Function<Shard, @Nullable String> addressOf) {
    Map<String, PullRequest.Builder> requests = new HashMap<>();
    List<@Nullable String> addresses = map.getShardsList().stream().map(addressOf).toList();
    synchronized (this) {
      for (BlockKey key : missing) {
        String address =
            addresses.get(model.parameter(key.parameter()).shard(key.block(), map.getShardCount()));
        if (address != null) {
          append(requests.computeIfAbsent(address, one -> form.toBuilder()), key);
        }
      }
    }
    List<Stream> streams = new ArrayList<>();
    boolean small = small();
    requests.forEach((address, request) -> streams.add(new Stream(address, request, small)));
    return streams;
  }

  private static void append(PullRequest.Builder request, BlockKey key) {
    int last = request.getBlocksCount() - 1;
    if (last >= 0) {
      BlockRange.Builder range = request.getBlocksBuilder(last);
      if (range.getParameterId() == key.parameter()
          && range.getFirst() + range.getCount() == key.block()) {
        range.setCount(range.getCount() + 1);
        return;
      }
    }
    request.addBlocks(
        BlockRange.newBuilder().setParameterId(key.parameter()).setFirst(key.block()).setCount(1));
  }

  /** Whether weights alone are asked for, so that the size of the answer is known. */
  private boolean weightsOnly() {
    return !form.getStored() && form.getSince() == 0 && !form.getChecksums();
  }

  private synchronized boolean small() {
    if (missing.size() > SMALL_BLOCKS) {
      return false;
    }
    long elements = 0;
    for (BlockKey key : missing) {
      elements += model.parameter(key.parameter()).elementsIn(key.block());
    }
    return elements <= SMALL_ELEMENTS;
  }

  /** The blocks that one server sends. */
  private final class Stream implements StreamObserver<Frame<PullHeader>> {
    private final String address;
    private final CompletableFuture<Void> done;
    private final AtomicInteger messages = new AtomicInteger();
    private @Nullable ClientCall<PullRequest, Frame<PullHeader>> call;

    Stream(String address, PullRequest.Builder request, boolean small) {
      this.address = address;
      if (weightsOnly() && small) {
        done =
            cluster
                .blockPulls(address)
                .pull(
                    (id, slot) -> request.setId(id).build(),
                    0,
                    cluster.deadlineNanos(),
                    this::accept);
        return;
      }
      if (weightsOnly() && cluster.server(address).sharesMemory()) {
        done = new ChunkedPull(cluster, address, model, request, this::accept).start();
        return;
      }
      done = new CompletableFuture<>();
      call =
          cluster
              .server(address)
              .channel()
              .newCall(
                  DataMethods.PULL,
                  CallOptions.DEFAULT
                      .withExecutor(Runnable::run) // saves a thread hand-over for every message
                      .withDeadlineAfter(
                          Math.max(1, 10 * cluster.options().deadline().toNanos()),
                          TimeUnit.NANOSECONDS));
      ClientCalls.asyncServerStreamingCall(call, request.build(), this);
    }

    private void accept(Frame<PullHeader> frame) {
      messages.incrementAndGet();
      take(frame);
    }

    @Override
    public void onNext(Frame<PullHeader> frame) {
      try (frame) {
        accept(frame);
      } catch (RuntimeException | Error e) {
        done.completeExceptionally(e); // gRPC would only say that the call was cancelled
        cancel(e.getMessage(), e);
      }
    }

    @Override
    public void onError(Throwable error) {
      done.completeExceptionally(error);
    }

    @Override
    public void onCompleted() {
      done.complete(null);
    }

    private void cancel(@Nullable String why, @Nullable Throwable cause) {
      done.cancel(false);
      if (call != null) {
        call.cancel(why, cause);
      }
    }

    /**
     * Waits for the end; returns what went wrong, or null.
     *
     * @param giveUp whether to end the stream after a silence of this length
     */
    @Nullable TensorholdException join(Duration silence, BooleanSupplier giveUp) {
      while (true) {
        int before = messages.get();
        try {
          done.get(Math.min(silence.toNanos(), Math.max(1, left())), TimeUnit.NANOSECONDS);
          return null;
        } catch (ExecutionException e) {
          return TensorholdException.of(e);
        } catch (TimeoutException e) {
          if (messages.get() == before && giveUp.getAsBoolean()) {
            cancel("the server sends nothing", null);
            return new TensorholdException("UNAVAILABLE", address + " sends nothing");
          }
          if (left() <= 0) {
            cancel("the deadline has passed", null);
            return new TensorholdException(
                "DEADLINE_EXCEEDED", address + " did not answer a pull in time");
          }
        } catch (InterruptedException e) {
          Thread.currentThread().interrupt();
          cancel("interrupted", e);
          throw new TensorholdException("CANCELLED", "interrupted");
        }
      }
    }
  }

  private synchronized void take(Frame<PullHeader> frame) {
    deadline = cluster.deadlineNanos();
    long offset = 0;
    MemorySegment payload = frame.payload();
    for (BlockHeader header : frame.header().getBlocksList()) {
      MemorySegment bytes = payload.asSlice(offset, header.getPayloadBytes());
      offset += header.getPayloadBytes();
      check(header, bytes);
      BlockKey key = new BlockKey(header.getParameterId(), header.getBlock());
      if (missing.contains(key)) {
        if (form.getVersion() == 0 && form.getSince() == 0 && !form.getChecksums()) {
          model.pulled(header);
        }
        sink.accept(header, bytes);
        missing.remove(key); // not before: the sink may fail, on a full disk for example
      }
    }
    deadline = cluster.deadlineNanos(); // the sink's time does not count
  }

  private void check(BlockHeader header, MemorySegment bytes) {
    if (form.getSince() != 0 || form.getChecksums()) {
      return; // the caller checks the block that it puts together
    }
    Parameter parameter = model.parameter(header.getParameterId());
    Codec sent = Codec.ofId(header.getCodecValue());
    long expected = sent.bytes(parameter.dtype(), parameter.elementsIn(header.getBlock()));
    if (form.getStored() ? bytes.byteSize() < expected : bytes.byteSize() != expected) {
      throw new TensorholdException(
          "PAYLOAD_LENGTH",
          "block %d of %s came with %d bytes instead of %d"
              .formatted(header.getBlock(), parameter.name(), bytes.byteSize(), expected));
    }
    requireUndamaged(parameter, header, () -> Crc32c.of(bytes));
  }

  /** Checks the bytes of a block against its checksum, if it has one. */
  static void requireUndamaged(Parameter parameter, BlockHeader header, IntSupplier computed) {
    if (header.getHasCrc() && computed.getAsInt() != header.getCrc32C()) {
      throw new TensorholdException(
          "CHECKSUM",
          "block %d of %s arrived damaged".formatted(header.getBlock(), parameter.name()));
    }
  }
}
