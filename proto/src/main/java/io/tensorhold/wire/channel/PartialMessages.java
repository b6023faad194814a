package io.tensorhold.wire.channel;

import io.netty.buffer.ByteBuf;
import io.netty.util.collection.IntObjectHashMap;
import io.netty.util.collection.IntObjectMap;

/**
 * The gRPC messages of one connection that have begun to arrive and are not whole, by their length
 * prefixes. Only its event loop uses it.
 */
final class PartialMessages {
  /** A flag, then the length as four bytes, the highest first. */
  private static final int PREFIX_BYTES = 5;

  private final IntObjectMap<Message> byStream = new IntObjectHashMap<>();
  private long received;
  private long announced;

  private static final class Message {
    int prefix;
    long length;
    long received;
  }

  /** Counts the content of a DATA frame, and leaves it unread. */
  void add(int stream, ByteBuf data) {
    Message message = drop(stream);
    for (int at = data.readerIndex(); at < data.writerIndex(); ) {
      if (message.prefix < PREFIX_BYTES) {
        message.length =
            message.prefix++ == 0 ? 0 : (message.length << 8) | data.getUnsignedByte(at);
        at++;
      } else {
        int bytes = (int) Math.min(message.length - message.received, data.writerIndex() - at);
        message.received += bytes;
        at += bytes;
      }
      if (message.prefix == PREFIX_BYTES && message.received == message.length) {
        message.prefix = 0;
        message.received = 0;
      }
    }
    if (message.prefix > 0) {
      byStream.put(stream, message);
      received += message.received;
      announced += message.length;
    }
  }

  /** Forgets the message of a stream that is closed. */
  void end(int stream) {
    var _ = drop(stream);
  }

  private Message drop(int stream) {
    Message message = byStream.remove(stream);
    if (message == null) {
      return new Message();
    }
    received -= message.received;
    announced -= message.length;
    return message;
  }

  /** Bytes of them that have arrived. */
  long received() {
    return received;
  }

  /** Their bytes once they are whole. */
  long announced() {
    return announced;
  }
}
