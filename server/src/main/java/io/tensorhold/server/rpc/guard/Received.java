package io.tensorhold.server.rpc.guard;

import io.tensorhold.server.base.Refusal;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A received request: a message, or its refusal, or a large one that is yet to be parsed.
 *
 * @param heap bytes taken of {@link ParsedHeap}
 * @param kept bytes of heap that it takes until it is answered, and {@code heap} does not cover
 */
record Received<Q>(
    @Nullable Q message,
    @Nullable Refusal refusal,
    @Nullable Supplier<Received<Q>> unread,
    long heap,
    long kept) {
  static <Q> Received<Q> message(Q message, long heap, long kept) {
    return new Received<>(message, null, null, heap, kept);
  }

  static <Q> Received<Q> refused(Refusal why) {
    return new Received<>(null, why, null, 0, 0);
  }

  /** A message that is parsed by the thread that gets it. */
  static <Q> Received<Q> unread(Supplier<Received<Q>> reading) {
    return new Received<>(null, null, reading, 0, 0);
  }
}
