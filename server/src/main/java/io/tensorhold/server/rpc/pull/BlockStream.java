package io.tensorhold.server.rpc.pull;

import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.rpc.call.FrameWindow;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.jspecify.annotations.Nullable;

/**
 * The response to one Pull: blocks in the requested order, as fast as the client reads them. It
 * waits for one thing at a time, which then resumes it, so no two threads work on it at once.
 */
public final class BlockStream {
  private final ServiceContext server;
  private final BlockChecks checks;
  private final PullRequest request;
  private final FrameWindow<PullHeader> window;
  private @Nullable RequestedBlocks blocks;

  private BlockStream(
      ServiceContext server,
      BlockChecks checks,
      PullRequest request,
      StreamObserver<Frame<PullHeader>> out) {
    this.server = server;
    this.checks = checks;
    this.request = request;
    this.window =
        new FrameWindow<>(out, server.responses(), server.errors(), this::resume, () -> {});
  }

  /** Answers a request. */
  public static void begin(
      ServiceContext server,
      BlockChecks checks,
      PullRequest request,
      StreamObserver<Frame<PullHeader>> out) {
    new BlockStream(server, checks, request, out)
        .resumeAfter(server.node().catalogCache().caughtUp(request.getCatalogIndex()));
  }

  private void resume() {
    server.responses().threads().repeat(this::step);
  }

  private void resumeAfter(CompletableFuture<Void> fence) {
    var _ =
        fence.whenComplete(
            (done, failure) -> {
              if (failure == null) {
                resume();
              } else {
                window.fail(failure);
              }
            });
  }

  /** Checks the request, then makes a message at a time; false: there is something to wait for. */
  private boolean step() {
    try {
      return !window.ended() && (blocks == null ? check() : send(blocks));
    } catch (RuntimeException | Error e) {
      window.fail(e);
      return false;
    }
  }

  private boolean check() {
    blocks = new RequestedBlocks(server, checks, request);
    CompletableFuture<Void> fresh = blocks.fresh(window::ended);
    if (fresh.state() == Future.State.SUCCESS) {
      return true;
    }
    resumeAfter(fresh);
    return false;
  }

  private boolean send(RequestedBlocks asked) {
    if (asked.allRead()) {
      window.complete();
      return false;
    }
    long bytes = asked.nextBytes(WireLimits.BATCH_BYTES);
    if (!window.reserve(bytes)) {
      return false;
    }
    BlockBatch message;
    try {
      message = asked.next(WireLimits.BATCH_BYTES);
    } catch (RuntimeException | Error e) {
      window.released(bytes);
      throw e;
    }
    server.traffic().addPulled(message.bytes(), asked.follower());
    PullHeader header = PullHeader.newBuilder().addAllBlocks(message.headers()).build();
    window.send(new Response<>(header, message.pieces(), message::release), bytes);
    return true;
  }
}
