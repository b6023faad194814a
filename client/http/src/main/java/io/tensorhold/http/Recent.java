package io.tensorhold.http;

import java.lang.ref.SoftReference;
import java.lang.ref.WeakReference;
import java.util.LinkedHashMap;

/**
 * Keeps the most recently used values of a cache of weak references alive, up to a size, and always
 * the latest. Soft references alone would fill the heap: the collector clears them only after many
 * futile collections. Thread-safe.
 */
final class Recent {
  private static final int MAX_VALUES = 64;

  private record Kept(SoftReference<?> value, long bytes) {}

  private final long budget = Runtime.getRuntime().maxMemory() / 10;
  private final LinkedHashMap<WeakReference<?>, Kept> kept = new LinkedHashMap<>();
  private long used;

  /** Marks a value as used, with an estimate of its bytes on the heap. */
  synchronized void keep(WeakReference<?> cached, long bytes) {
    Kept before = kept.putLast(cached, new Kept(new SoftReference<>(cached.get()), bytes));
    used += bytes - (before == null ? 0 : before.bytes);
    while (kept.size() > 1 && (used > budget || kept.size() > MAX_VALUES)) {
      used -= kept.pollFirstEntry().getValue().bytes;
    }
  }
}
