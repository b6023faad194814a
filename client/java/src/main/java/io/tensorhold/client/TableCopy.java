package io.tensorhold.client;

import io.tensorhold.proto.v1.Version;
import java.util.BitSet;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * A read-only copy of a table in this process's memory, for serving. It follows the versions of the
 * table's model, or a tag of them: when one is sealed, or the tag moved, the rows that have changed
 * are fetched in the background, and then lookups switch to all of them at once, those of all
 * tables of the model that this client follows. If the model is deleted, it goes on with the one
 * that takes its name. While the servers are away, it answers from the version that it has.
 *
 * <pre>{@code
 * try (TableCopy users = client.versions(model).follow(model.table("users"))) {
 *   float[] values = new float[keys.length * table.dim()];  // what missing rows have: zeros
 *   BitSet missing = users.lookup(keys, values);
 * }
 * }</pre>
 *
 * <p>It holds the rows that were written, as f32, and 32 to 64 bytes more for each. Lookups take no
 * lock, may run in any number of threads, and see one version each. It lives as long as its client.
 */
public final class TableCopy implements AutoCloseable {
  private final TableFollowers followers;

  /** What it had when it was closed. */
  private volatile @Nullable CopiedRows last;

  private volatile @Nullable Throwable failure;

  /** Copies the version that the others have, or the latest; waits for the first one. */
  TableCopy(TableFollowers followers, Table table) {
    this.followers = followers;
    followers.add(this, table);
  }

  private CopiedRows state() {
    CopiedRows now = followers.state(this);
    return now == null ? Objects.requireNonNull(last) : now;
  }

  void keep(CopiedRows state) {
    last = state;
  }

  void failed(@Nullable Throwable why) {
    failure = why;
  }

  /** The version that lookups are answered from. */
  public Version version() {
    return state().version();
  }

  /** Number of rows in it. */
  public int size() {
    return state().rows().size();
  }

  /** Why its last attempt to follow failed; null if it did not. It tries again. */
  public @Nullable Throwable failure() {
    return failure;
  }

  /**
   * Copies rows of one version.
   *
   * @param keys in any order; {@link Table#key} makes those of texts
   * @param values takes f32, row after row in the order of the keys. Those of missing rows are left
   *     as they are, so fill it with the defaults
   * @return positions of the keys that have no row
   */
  public BitSet lookup(long[] keys, float[] values) {
    return state().lookup(keys, values);
  }

  /** Stops following. It still answers. */
  @Override
  public void close() {
    followers.remove(this);
  }
}
