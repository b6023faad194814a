package io.tensorhold.server.raft.log;

import java.util.ArrayDeque;
import java.util.Deque;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.jspecify.annotations.Nullable;

/**
 * Cache of the payloads that a follower has logged and not applied yet, as far as they fit the
 * {@link LogHeap}. Thread-safe.
 */
final class ReceivedPayloads {
  private record Received(long term, long index, ByteString payload) {}

  private final LogHeap heap;

  /** By ascending index. */
  private final Deque<Received> waiting = new ArrayDeque<>();

  private boolean closed;

  ReceivedPayloads(LogHeap heap) {
    this.heap = heap;
  }

  /** Adds the payload of the log's last entry; those from its index on were truncated. */
  synchronized void add(long term, long index, ByteString payload) {
    while (!waiting.isEmpty() && waiting.getLast().index >= index) {
      heap.release(waiting.removeLast().payload.size());
    }
    if (!closed && heap.tryReserve(payload.size())) {
      waiting.add(new Received(term, index, payload));
    }
  }

  /** Removes the payloads up to an entry, and returns its own; null if that is not cached. */
  synchronized @Nullable ByteString take(long term, long index) {
    ByteString found = null;
    while (!waiting.isEmpty() && waiting.getFirst().index <= index) {
      Received first = waiting.removeFirst();
      heap.release(first.payload.size());
      found = first.index == index && first.term == term ? first.payload : null;
    }
    return found;
  }

  synchronized void close() {
    closed = true;
    waiting.forEach(received -> heap.release(received.payload.size()));
    waiting.clear();
  }
}
