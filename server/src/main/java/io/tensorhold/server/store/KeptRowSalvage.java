package io.tensorhold.server.store;

import java.lang.foreign.MemorySegment;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import org.rocksdb.AbstractNativeReference;
import org.rocksdb.Options;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileReader;
import org.rocksdb.SstFileReaderIterator;

/**
 * Finds kept rows file by file, for one thread. The database's own search reads a part of every
 * file, and fails if one is damaged, whichever table that part is of.
 *
 * <p>A kept row never changes, and says itself which seals have it. So it is right in any file,
 * whatever the damaged ones hold.
 */
final class KeptRowSalvage implements AutoCloseable {
  private final ShardStore store;
  private final Map<String, SstFileReaderIterator> iterators = new HashMap<>();
  private final Deque<AbstractNativeReference> owned = new ArrayDeque<>();

  KeptRowSalvage(ShardStore store) {
    this.store = store;
  }

  /** The row that a seal has of a key; null if no sound part of a file has one. */
  @Nullable MemorySegment find(long table, long key, long seal) {
    byte[] from = StoreKeys.keptRow(table, key, seal);
    byte[] end = StoreKeys.keptRow(table, key, -1);
    try {
      while (true) {
        List<String> files = filesBetween(from, end);
        try {
          return findIn(files, from, end, seal);
        } catch (RocksDBException e) {
          if (filesBetween(from, end).containsAll(files)) { // else a compaction has replaced one
            throw e;
          }
        }
      }
    } catch (RocksDBException e) {
      throw store.failure("can't read rows of versions in " + store, e);
    }
  }

  private List<String> filesBetween(byte[] from, byte[] end) throws RocksDBException {
    return store.files().stream()
        .filter(file -> Arrays.compareUnsigned(file.smallestKey(), end) < 0)
        .filter(file -> Arrays.compareUnsigned(from, file.largestKey()) <= 0)
        .map(file -> file.path() + file.fileName())
        .toList();
  }

  private @Nullable MemorySegment findIn(List<String> files, byte[] from, byte[] end, long seal)
      throws RocksDBException {
    for (String file : files) {
      MemorySegment row = first(file, from, end);
      if (row != null && RowLayout.fault(row) == null && KeptRows.isOf(seal, row, 0)) {
        return row;
      }
    }
    return null;
  }

  private @Nullable MemorySegment first(String file, byte[] from, byte[] end)
      throws RocksDBException {
    try {
      SstFileReaderIterator at = iterator(file);
      at.seek(from);
      at.status();
      boolean found = at.isValid() && Arrays.compareUnsigned(at.key(), end) < 0;
      return found ? MemorySegment.ofArray(at.value()) : null;
    } catch (RocksDBException e) {
      if (!StoreException.isDamage(e) || StoreException.isMissing(e)) {
        throw e;
      }
      return null;
    }
  }

  private SstFileReaderIterator iterator(String file) throws RocksDBException {
    SstFileReaderIterator at = iterators.get(file);
    if (at == null) {
      SstFileReader reader = own(new SstFileReader(own(new Options())));
      reader.open(file);
      at = own(reader.newIterator(own(new ReadOptions().setFillCache(false))));
      iterators.put(file, at);
    }
    return at;
  }

  private <T extends AbstractNativeReference> T own(T resource) {
    owned.push(resource);
    return resource;
  }

  @Override
  public void close() {
    owned.forEach(AbstractNativeReference::close);
  }
}
