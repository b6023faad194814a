package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.UpdateRule;
import java.lang.ref.WeakReference;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Interns records and their parts, so that a parameter takes the heap once, however many of a
 * server's shards have it, as the catalog counts it. An update rule or an initializer takes more
 * than the rest of a record, and most parameters have the same. Thread-safe.
 */
public final class SharedRecords {
  private static final Map<Object, WeakReference<Object>> known = new WeakHashMap<>();

  private SharedRecords() {}

  /** An equal record, which shares what it can with those that are in use. */
  public static ParameterRecord of(ParameterRecord one) {
    UpdateRule rule = one.updates();
    ParameterKind kind = one.kind();
    if (kind instanceof TableSettings(int dim, var initializer, long seed, var admission)) {
      kind = new TableSettings(dim, intern(initializer), seed, admission);
    }
    ParameterRecord lean =
        new ParameterRecord(
            one.id(),
            one.dtype(),
            one.codec(),
            one.elements(),
            one.blockElements(),
            rule == null ? null : intern(rule),
            kind,
            one.parents(),
            one.rounds());
    boolean onOneShard = !one.isTable() && one.elements() <= one.blockElements();
    return onOneShard ? lean : intern(lean);
  }

  /** The object in use that equals an immutable one; else that one. */
  @SuppressWarnings("unchecked") // equal objects have the same type
  public static synchronized <T> T intern(T value) {
    WeakReference<Object> reference = known.get(value);
    Object found = reference == null ? null : reference.get();
    if (found != null) {
      return (T) found;
    }
    known.put(value, new WeakReference<>(value));
    return value;
  }
}
