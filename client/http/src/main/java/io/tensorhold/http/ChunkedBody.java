package io.tensorhold.http;

import io.netty.buffer.ByteBuf;
import io.netty.buffer.ByteBufAllocator;
import io.netty.channel.ChannelHandlerContext;
import io.netty.handler.codec.http.DefaultHttpContent;
import io.netty.handler.codec.http.HttpContent;
import io.netty.handler.stream.ChunkedInput;

/**
 * Bytes that are handed to the socket a little at a time. Netty copies what is encrypted, or in the
 * heap, into memory that it shares with the server's other connections: a client that reads slowly
 * must not hold much of that.
 */
final class ChunkedBody implements ChunkedInput<HttpContent> {
  private static final int LEAST_BYTES = 32 << 10;

  /** Of the whole: large pieces are for clients that read quickly. */
  private static final int PARTS = 8;

  private final ByteBuf left;
  private final int length;
  private boolean closed;

  /** Takes over a reference to the bytes. */
  ChunkedBody(ByteBuf bytes) {
    this.left = bytes;
    this.length = bytes.readableBytes();
  }

  @Override
  public boolean isEndOfInput() {
    return !left.isReadable();
  }

  @Override
  public HttpContent readChunk(ByteBufAllocator allocator) {
    return new DefaultHttpContent(
        left.readRetainedSlice(
            Math.min(Math.max(LEAST_BYTES, length / PARTS), left.readableBytes())));
  }

  @Override
  @Deprecated
  @SuppressWarnings("InlineMeSuggester") // the interface still has it
  public HttpContent readChunk(ChannelHandlerContext context) {
    return readChunk(context.alloc());
  }

  @Override
  public long length() {
    return length;
  }

  @Override
  public long progress() {
    return (long) length - left.readableBytes();
  }

  @Override
  public void close() {
    if (!closed) { // Netty may call this twice when a connection ends
      closed = true;
      left.release();
    }
  }
}
