package io.tensorhold.client;

import java.util.TreeSet;

/**
 * The messages of a session to one shard that ended without an answer, and may still be applied.
 * Thread-safe; it takes no other lock.
 *
 * <p>A server may have such a message in the buffer of an old call. The shard refuses it once a
 * later one has brought an {@code acked_below} above it, which is possible only when all earlier
 * ones have ended. Later messages wait until then, or it could overwrite them. Only {@link
 * PushMessage#ordered} messages count: the others may wait for what follows them.
 */
final class AbandonedPushes {
  private final TreeSet<Long> open = new TreeSet<>();
  private final TreeSet<Long> abandoned = new TreeSet<>();

  /** Adds a message that has got its number. */
  synchronized void begin(PushMessage message) {
    if (message.ordered) {
      open.add(message.seq());
    }
  }

  /** Notes that a message is not sent again, although it has no answer. */
  synchronized void abandon(PushMessage message) {
    if (message.wasSent() && open.contains(message.seq())) {
      abandoned.add(message.seq());
    }
  }

  /** Removes a message that {@code acked_below} can pass; true if others may be sent now. */
  synchronized boolean end(PushMessage message) {
    open.remove(message.seq());
    if (abandoned.isEmpty() || (!open.isEmpty() && open.first() <= abandoned.first())) {
      return false;
    }
    abandoned.headSet(open.isEmpty() ? Long.MAX_VALUE : open.first()).clear();
    return true;
  }

  /** Whether a message has to wait, because an abandoned one could be applied after it. */
  synchronized boolean holdsBack(PushMessage message) {
    return message.ordered && !abandoned.isEmpty() && abandoned.first() < message.seq();
  }
}
