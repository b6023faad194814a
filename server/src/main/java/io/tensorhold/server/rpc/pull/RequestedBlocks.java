package io.tensorhold.server.rpc.pull;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.wire.WireLimits;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/** The blocks that a pull requests, read in order, message after message. */
public final class RequestedBlocks {
  /** Payload bytes of a message that no further block may exceed. */
  public static final int MAX_BYTES = WireLimits.MESSAGE_BYTES - WireLimits.RESPONSE_MARGIN_BYTES;

  /** Blocks that are checked between two looks at whether the client has gone. */
  private static final int CHECKED_BLOCKS = 1 << 16;

  private final ClusterLogs node;
  private final BlockChecks checks;
  private final PullRequest request;
  private final CachedModel cached;
  private final Map<Integer, ShardState> replicas = new ConcurrentHashMap<>();
  private @Nullable Codec codec;
  private boolean follower;
  private int range;
  private int inRange;

  /**
   * Blocks that are not read yet; this server's catalog has caught up to the request.
   *
   * @throws Refusal if there is no such model
   */
  RequestedBlocks(ServiceContext server, BlockChecks checks, PullRequest request) {
    this.node = server.node();
    this.checks = checks;
    this.request = request;
    this.cached = node.catalogCache().model(request.getModelId(), request.getLoading());
  }

  /**
   * Completes when the replicas are fresh enough to answer.
   *
   * @param gone whether the client has gone, so that a long request need not be checked to its end
   * @throws Refusal if the request is invalid, or another server leads
   */
  CompletableFuture<Void> fresh(BooleanSupplier gone) {
    codec = checks.check(cached, request);
    List<CompletableFuture<Void>> fences = new ArrayList<>();
    for (int shard : shards(gone)) {
      CompletableFuture<Void> fence = fence(shard);
      if (fence.state() != Future.State.SUCCESS) {
        fences.add(fence);
      }
    }
    return CompletableFuture.allOf(fences.toArray(CompletableFuture[]::new));
  }

  /** Whether a follower responds. */
  boolean follower() {
    return follower;
  }

  /** Whether all blocks have been read. */
  boolean allRead() {
    while (range < request.getBlocksCount() && inRange >= request.getBlocks(range).getCount()) {
      range++;
      inRange = 0;
    }
    return range == request.getBlocksCount();
  }

  /** Number of requested blocks. */
  long count() {
    long count = 0;
    for (BlockRange asked : request.getBlocksList()) {
      count += Integer.toUnsignedLong(asked.getCount());
    }
    return count;
  }

  /** Bytes of the next message's payload, about or at most; see {@link #next}. */
  long nextBytes(int most) {
    long bytes = 0;
    long blocks = 0;
    int first = inRange;
    for (int i = range;
        i < request.getBlocksCount() && bytes < most && blocks < WireLimits.PULL_BLOCKS;
        i++) {
      BlockRange asked = request.getBlocks(i);
      long count = Integer.toUnsignedLong(asked.getCount()) - first;
      if (count > 0) {
        long each = bytes(cached.record(asked.getParameterId()), asked.getFirst() + first);
        long joining =
            Math.min(
                Math.min(count, WireLimits.PULL_BLOCKS - blocks),
                Math.ceilDiv(most - bytes, Math.max(1, each)));
        bytes += joining * each;
        blocks += joining;
      }
      first = 0;
    }
    return bytes;
  }

  /** Most bytes of a block in a payload. */
  private long bytes(ParameterRecord parameter, int block) {
    if (request.getChecksums()) {
      return 0;
    }
    if (request.getStored()) {
      return parameter.blockBytes(block);
    }
    return BlockBatch.bytes(parameter, block, codec);
  }

  /**
   * Reads the blocks of the next message; the caller releases them.
   *
   * @param most bytes of the payload past which no further block joins it
   */
  BlockBatch next(int most) {
    BlockBatch message = new BlockBatch(request);
    try {
      while (!allRead()
          && message.bytes() < most
          && message.read() < WireLimits.PULL_READ_BYTES
          && message.headers().size() < WireLimits.PULL_BLOCKS) {
        BlockRange asked = request.getBlocks(range);
        ParameterRecord parameter = cached.record(asked.getParameterId());
        int block = asked.getFirst() + inRange;
        if (!message.headers().isEmpty()
            && message.bytes() + message.headerBytes() + bytes(parameter, block) > MAX_BYTES) {
          break;
        }
        message.add(
            replica(checks.shardOf(cached.placedAs(parameter.id()), block)),
            parameter,
            block,
            codec);
        inRange++;
      }
    } catch (RuntimeException | Error e) {
      message.release();
      throw e;
    }
    return message;
  }

  /** Picks the replica of a shard that may respond; completes once it is fresh enough. */
  private CompletableFuture<Void> fence(int shard) {
    ShardLog log = node.shard(shard);
    Leadership leadership = log.leadership();
    if (leadership.leads()) {
      ShardState replica = log.state();
      replica.dropOverlay(leadership.term());
      replicas.put(shard, replica);
      return log.fence();
    }
    if (request.getMaxStalenessMs() == 0
        || cached.model().getSpec().getDurability() == Durability.CHECKPOINTED) {
      throw leadership.notLeader();
    }
    follower = true;
    Duration allowed = Duration.ofMillis(Integer.toUnsignedLong(request.getMaxStalenessMs()));
    return log.within(cached.staleness(allowed))
        .thenAccept(replica -> replicas.put(shard, replica));
  }

  private ShardState replica(int shard) {
    return unreplaced(Objects.requireNonNull(replicas.get(shard)), node.shard(shard));
  }

  /**
   * The replica that was found fresh.
   *
   * @throws Refusal UNAVAILABLE if another has taken its place, which may be older
   */
  static ShardState unreplaced(ShardState fresh, ShardLog log) {
    if (!fresh.equals(log.state())) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this server's replica of shard %d was replaced: retry".formatted(log.shard()));
    }
    return fresh;
  }

  /** The shards that the blocks lie on. Many blocks in a row soon lie on all of them. */
  private Set<Integer> shards(BooleanSupplier gone) {
    Set<Integer> shards = new TreeSet<>();
    int looked = 0;
    for (BlockRange asked : request.getBlocksList()) {
      long placedAs = cached.placedAs(asked.getParameterId());
      for (int i = 0; i < asked.getCount(); i++) {
        if (shards.size() == node.shardCount()) {
          return shards;
        }
        shards.add(checks.shardOf(placedAs, asked.getFirst() + i));
        if (++looked % CHECKED_BLOCKS == 0 && gone.getAsBoolean()) {
          return new TreeSet<>();
        }
      }
    }
    return shards;
  }
}
