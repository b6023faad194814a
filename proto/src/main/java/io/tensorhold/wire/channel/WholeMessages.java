package io.tensorhold.wire.channel;

import io.netty.channel.ChannelHandlerContext;
import io.netty.handler.codec.http2.DefaultHttp2RemoteFlowController;
import io.netty.handler.codec.http2.Http2CodecUtil;
import io.netty.handler.codec.http2.Http2Connection;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.netty.handler.codec.http2.Http2Exception;
import io.netty.handler.codec.http2.StreamByteDistributor;
import java.util.LinkedHashSet;
import java.util.SequencedSet;
import org.jspecify.annotations.Nullable;

/**
 * Has the streams of a client's connection send one after another. Only its event loop uses it.
 *
 * <p>gRPC gives each stream a piece in turn, so with hundreds of streams, as many workers or shards
 * have, as many messages are incomplete at once. A server can do nothing with these but hold them,
 * and ends the connection when they fill its memory. Here a stream's turn lasts for all that it had
 * when the turn began, or until its window is used up. Streams with little to send go first.
 */
final class WholeMessages implements StreamByteDistributor {
  private final SequencedSet<StreamState> small = new LinkedHashSet<>();

  /** The first one has the turn. */
  private final SequencedSet<StreamState> large = new LinkedHashSet<>();

  /** Bytes that are left of the turn; 0 if it has not begun. */
  private long left;

  private @Nullable StreamState writing;

  /** Replaces gRPC's order on a connection; no call begins before the server's first frame. */
  static void on(Http2ConnectionHandler http2, ChannelHandlerContext context) {
    Http2Connection connection = http2.connection();
    if (connection.local().lastStreamCreated() == 0) {
      var controller = new DefaultHttp2RemoteFlowController(connection, new WholeMessages());
      connection.remote().flowController(controller);
      try {
        controller.channelHandlerContext(context);
      } catch (Http2Exception e) {
        context.fireExceptionCaught(e);
      }
    }
  }

  @Override
  public void updateStreamableBytes(StreamState stream) {
    // Without a window it is tried once: its next frame may be one that needs none.
    int least = stream.equals(writing) ? 1 : 0;
    boolean sends = stream.hasFrame() && stream.windowSize() >= least;
    if (sends && stream.pendingBytes() > TurnTaking.FREE_BYTES) {
      small.remove(stream);
      large.add(stream);
      return;
    }
    endTurn(stream);
    if (sends) {
      small.add(stream);
    } else {
      small.remove(stream);
    }
  }

  private void endTurn(StreamState stream) {
    if (!large.isEmpty() && large.getFirst().equals(stream)) {
      left = 0;
    }
    large.remove(stream);
  }

  @Override
  public boolean distribute(int most, Writer writer) {
    for (int room = most; !small.isEmpty() || !large.isEmpty(); ) {
      StreamState next = small.isEmpty() ? large.getFirst() : small.getFirst();
      int ready = Http2CodecUtil.streamableBytes(next);
      if (ready > 0 && room == 0) {
        return true;
      }
      int bytes = Math.min(room, ready);
      if (!small.remove(next)) {
        left = left == 0 ? next.pendingBytes() : left;
        bytes = (int) Math.min(bytes, left);
        left -= bytes;
        if (left == 0 || bytes == 0) {
          endTurn(next);
        }
      }
      room -= bytes;
      writing = next;
      try {
        writer.write(next.stream(), bytes); // tells what the stream has then
      } finally {
        writing = null;
      }
    }
    return false;
  }

  @Override
  public void updateDependencyTree(int child, int parent, short weight, boolean exclusive) {
    // gRPC has no priorities.
  }
}
