package io.tensorhold.server.rpc.pull;

import com.google.rpc.Status;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.call.SharedMemories;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** A small pull of blocks, answered in one message. */
final class BlockPull implements Pull<PullHeader> {
  /** Ranges of a request that the event loop looks at. */
  private static final int SMALL_RANGES = 256;

  private final long begun = System.nanoTime();
  private final ServiceContext server;
  private final BlockChecks checks;
  private final PullRequest request;
  private @Nullable RequestedBlocks requested;

  BlockPull(ServiceContext server, BlockChecks checks, PullRequest request) {
    this.server = server;
    this.checks = checks;
    this.request = request;
  }

  @Override
  public long begun() {
    return begun;
  }

  @Override
  public boolean small() {
    return request.getBlocksCount() <= SMALL_RANGES
        && server.node().catalogCache().isCached(request.getModelId());
  }

  @Override
  public CompletableFuture<Void> caughtUp() {
    return server.node().catalogCache().caughtUp(request.getCatalogIndex());
  }

  @Override
  public CompletableFuture<Void> fresh() {
    RequestedBlocks blocks = new RequestedBlocks(server, checks, request);
    if (blocks.count() > WireLimits.PULL_BLOCKS) {
      throw tooMuch();
    }
    requested = blocks;
    return blocks.fresh(() -> false);
  }

  @Override
  public long bytes() {
    long bytes = Objects.requireNonNull(requested).nextBytes(WireLimits.PULL_EACH_BYTES);
    return request.hasRoom() && bytes <= request.getRoom().getBytes() ? 0 : bytes;
  }

  @Override
  public Response<PullHeader> response() {
    RequestedBlocks blocks = Objects.requireNonNull(requested);
    BlockBatch message = blocks.next(WireLimits.PULL_EACH_BYTES);
    if (!blocks.allRead()) {
      message.release();
      throw tooMuch();
    }
    server.traffic().addPulled(message.bytes(), blocks.follower());
    PullHeader.Builder header =
        PullHeader.newBuilder().setId(request.getId()).addAllBlocks(message.headers());
    if (!request.hasRoom() || message.bytes() > request.getRoom().getBytes()) {
      return new Response<>(header.build(), message.pieces(), message::release);
    }
    try (SharedMemories.Held slot = server.memory().hold(request.getRoom())) {
      Frame.copy(message.pieces(), slot.memory());
    } finally {
      message.release();
    }
    return Response.of(header.setInRoom((int) message.bytes()).build());
  }

  @Override
  public PullHeader refusal(Status why) {
    return PullHeader.newBuilder().setId(request.getId()).setError(why).build();
  }

  private static Refusal tooMuch() {
    return new Refusal(
            Reason.LIMIT,
            "PullEach answers with one message, of %d blocks or about %d bytes at most: use Pull"
                .formatted(WireLimits.PULL_BLOCKS, WireLimits.PULL_EACH_BYTES))
        .with("limit-name", "message-bytes")
        .with("limit", WireLimits.PULL_EACH_BYTES);
  }
}
