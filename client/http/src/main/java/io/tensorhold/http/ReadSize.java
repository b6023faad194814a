package io.tensorhold.http;

import io.netty.channel.Channel;
import io.netty.channel.DefaultMaxMessagesRecvByteBufAllocator;

/**
 * How much a connection reads from its socket at a time: little, so that what nobody has asked for
 * takes little memory, and more while a large body is wanted. Belongs to the event loop.
 */
final class ReadSize extends DefaultMaxMessagesRecvByteBufAllocator {
  /** Also the largest part of a body that the decoder passes on. */
  static final int MAX_BYTES = 64 << 10;

  private static final int MIN_BYTES = 8 << 10;

  private int bytes = MIN_BYTES;

  /** Sets it for a body of some size. */
  static void set(Channel channel, int bodyBytes) {
    ReadSize size = channel.config().getRecvByteBufAllocator();
    size.bytes = Math.clamp(bodyBytes, MIN_BYTES, MAX_BYTES);
  }

  @Override
  public MaxMessageHandle newHandle() {
    return new MaxMessageHandle() {
      @Override
      public int guess() {
        return bytes;
      }
    };
  }
}
