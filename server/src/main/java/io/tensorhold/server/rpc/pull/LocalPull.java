package io.tensorhold.server.rpc.pull;

import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.wire.frame.Frame;
import org.jspecify.annotations.Nullable;

/** Pulls within this process: the blocks are read where they lie, and not copied. */
public final class LocalPull {
  private final ServiceContext server;
  private final BlockChecks checks;

  public LocalPull(ServiceContext server) {
    this.server = server;
    this.checks = new BlockChecks(server);
  }

  /**
   * The blocks in the requested order; the caller, who may read the model, closes them.
   *
   * @return null if this server can't answer alone, for whatever reason: a client finds out, and
   *     asks again
   */
  public @Nullable Frame<PullHeader> pull(PullRequest request) {
    try {
      RequestedBlocks asked = new RequestedBlocks(server, checks, request);
      asked.fresh(() -> false).join();
      // On a thread that may wait for the disk.
      return server.responses().threads().submit(() -> read(asked)).join();
    } catch (RuntimeException refused) {
      return null;
    }
  }

  private @Nullable Frame<PullHeader> read(RequestedBlocks asked) {
    BlockBatch blocks = asked.next(RequestedBlocks.MAX_BYTES);
    if (!asked.allRead()) {
      blocks.release();
      return null;
    }
    server.traffic().addPulled(blocks.bytes(), asked.follower());
    PullHeader header = PullHeader.newBuilder().addAllBlocks(blocks.headers()).build();
    return Frame.of(header, blocks.pieces(), blocks::release);
  }
}
