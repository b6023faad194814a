package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.SealedVersion;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;
import java.util.function.Function;

/**
 * Rows that a fork's table has from its parents, in their versions. Runs under the shard's lock.
 *
 * <p>To the fork they are like rows of its own that were last updated before it began: the first
 * change copies one to the fork, and a version of the fork keeps it as it would any other. A row or
 * tombstone of the fork, or of a nearer parent, hides those of the parents behind.
 */
final class InheritedRows {
  /** Is told which rows of a parent are about to be read, so that it can cache them. */
  interface Loader {
    Loader NONE = (parent, keys) -> {};

    void load(ParameterRecord parent, long[] keys);
  }

  private final ShardMetadata metadata;
  private final VersionedRows versions;
  private final RowUpdate update;
  private final Function<ParameterRecord, RowCache> caches;
  private MemorySegment scratch = OffHeap.allocate(0);

  InheritedRows(
      ShardMetadata metadata,
      VersionedRows versions,
      RowUpdate update,
      Function<ParameterRecord, RowCache> caches) {
    this.metadata = metadata;
    this.versions = versions;
    this.update = update;
    this.caches = caches;
  }

  /** The tables that a table inherits from, as far as this shard has rows of them. */
  List<ParameterRecord> sources(ParameterRecord table) {
    List<ParameterRecord> sources = new ArrayList<>();
    for (ForkParent parent : table.parents()) {
      ParameterRecord source = metadata.parameters.get(parent.parameter());
      if (source != null) {
        sources.add(source);
      }
    }
    return sources;
  }

  /**
   * Finds rows that a table does not have itself. Keys without any are left out.
   *
   * @param keys ascending up to {@code count}
   */
  void find(ParameterRecord table, long[] keys, int count, VersionedRows.Visitor visitor) {
    find(table, keys, count, false, visitor);
  }

  /**
   * The same.
   *
   * @param tombstones whether those of parents are passed on, too
   */
  void find(
      ParameterRecord table,
      long[] keys,
      int count,
      boolean tombstones,
      VersionedRows.Visitor visitor) {
    find(table, keys, count, tombstones, Loader.NONE, visitor);
  }

  private void find(
      ParameterRecord table,
      long[] keys,
      int count,
      boolean tombstones,
      Loader loader,
      VersionedRows.Visitor visitor) {
    BitSet left = new BitSet(count);
    left.set(0, count);
    for (ForkParent parent : table.parents()) {
      ParameterRecord source = metadata.parameters.get(parent.parameter());
      SealedVersion version =
          source == null ? null : metadata.versions.get(source.id(), parent.version());
      if (source == null || version == null || left.isEmpty()) {
        continue;
      }
      int[] positions = left.stream().toArray();
      long[] wanted = new long[positions.length];
      for (int i = 0; i < wanted.length; i++) {
        wanted[i] = keys[positions[i]];
      }
      loader.load(source, wanted);
      versions.read(
          caches.apply(source),
          source,
          version.index(),
          wanted,
          0,
          wanted.length,
          new RowCachePool.RowVisitor() {
            @Override
            public void row(int i, MemorySegment memory, long row) {
              if (RowLayout.absent(memory, row)) {
                return;
              }
              left.clear(positions[i]);
              if (RowLayout.live(memory, row) && parent.weightsOnly()) {
                scratch = OffHeap.atLeast(table.rowBytes(), scratch);
                update.copyWeights(table, memory, row, scratch);
                visitor.row(positions[i], scratch, 0);
              } else if (tombstones || !RowLayout.evicted(memory, row)) {
                visitor.row(positions[i], memory, row);
              }
            }

            @Override
            public void absent(int i) {}
          });
    }
  }

  /**
   * Passes on the rows of keys that a table does not have itself: inherited, or absent.
   *
   * @param positions of the keys among {@code keys}, ascending up to {@code count}
   */
  void pass(
      ParameterRecord table,
      long[] keys,
      int[] positions,
      int count,
      Loader loader,
      RowCachePool.RowVisitor visitor) {
    BitSet left = new BitSet(count);
    left.set(0, count);
    if (!table.parents().isEmpty()) {
      long[] wanted = new long[count];
      for (int i = 0; i < count; i++) {
        wanted[i] = keys[positions[i]];
      }
      find(
          table,
          wanted,
          count,
          false,
          loader,
          (i, memory, row) -> {
            left.clear(i);
            visitor.row(positions[i], memory, row);
          });
    }
    left.stream().forEach(i -> visitor.absent(positions[i]));
  }

  void close() {
    OffHeap.free(scratch);
  }
}
