package io.tensorhold.server.store;

import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RowKey;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.rocksdb.ByteBufferGetStatus;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;

/** Reader for up to {@value #MOST} rows at a time, into memory that it reuses. Not thread-safe. */
public final class RowReads implements AutoCloseable {
  /** Maximum number of rows of one lookup. */
  public static final int MOST = 256;

  private final ShardStore store;
  private final Database database;
  private final ReadOptions options = new ReadOptions().setFillCache(false);
  private final ByteBuffer keys = ByteBuffer.allocateDirect(MOST * StoreKeys.ROW_BYTES);
  private final boolean[] found = new boolean[MOST];
  private MemorySegment memory = OffHeap.allocate(0);
  private final BooleanSupplier losesDamaged;
  private int rowBytes;

  RowReads(ShardStore store, Database database, BooleanSupplier losesDamaged) {
    this.losesDamaged = losesDamaged;
    this.store = store;
    this.database = database;
  }

  /**
   * Looks up the first {@code count} keys of a table; see {@link #found} and {@link #offset}.
   *
   * @throws StoreException if a row can't be read, is damaged, or has another size than {@code
   *     bytes}
   */
  public void read(long table, long[] ofRows, int count, int bytes) {
    rowBytes = bytes;
    memory = OffHeap.atLeast((long) MOST * bytes, memory);
    try {
      List<ByteBufferGetStatus> answers = lookUp(table, ofRows, count);
      for (ByteBufferGetStatus answer : answers) {
        if (answer.status.getCode() == Status.Code.Corruption
            && store.readsAgain(new RocksDBException(answer.status))) {
          answers = lookUp(table, ofRows, count);
          break;
        }
      }
      for (int i = 0; i < count; i++) {
        found[i] = foundOrLost(table, ofRows[i], i, answers.get(i));
      }
    } catch (RocksDBException e) {
      throw store.failure("can't read rows of a table in " + store, e);
    }
  }

  private List<ByteBufferGetStatus> lookUp(long table, long[] ofRows, int count)
      throws RocksDBException {
    List<ByteBuffer> asked = new ArrayList<>(count);
    List<ByteBuffer> values = new ArrayList<>(count);
    keys.clear();
    for (int i = 0; i < count; i++) {
      StoreKeys.putRow(keys, table, ofRows[i]);
      asked.add(keys.slice(i * StoreKeys.ROW_BYTES, StoreKeys.ROW_BYTES));
      values.add(memory.asSlice(offset(i), rowBytes).asByteBuffer());
    }
    return database.read(rocks -> rocks.multiGetByteBuffers(options, asked, values));
  }

  private boolean foundOrLost(long table, long key, int i, ByteBufferGetStatus answer) {
    StoreException failure;
    try {
      return found(table, key, i, answer);
    } catch (RocksDBException e) {
      failure = store.failure("can't read rows of a table in " + store, e);
    } catch (StoreException e) {
      failure = e;
    }
    if (!failure.damagedForGood() || !losesDamaged.getAsBoolean()) {
      throw failure;
    }
    RowLayout.lose(memory, offset(i));
    return true;
  }

  private boolean found(long table, long key, int i, ByteBufferGetStatus answer)
      throws RocksDBException {
    Status.Code code = answer.status.getCode();
    if (code == Status.Code.NotFound) {
      return false;
    }
    if (code != Status.Code.Ok) {
      throw new RocksDBException(answer.status);
    }
    int bytes = answer.requiredSize;
    boolean whole =
        bytes == rowBytes
            || (bytes == RowLayout.HEADER_BYTES
                && (RowLayout.evicted(memory, offset(i)) || RowLayout.lost(memory, offset(i))));
    String fault =
        whole
            ? RowLayout.fault(memory.asSlice(offset(i), bytes))
            : "it has %d bytes instead of %d".formatted(bytes, rowBytes);
    if (fault != null) {
      throw store.damaged(new RowKey(table, key), fault);
    }
    return true;
  }

  /** Whether the i-th key has a row or a tombstone. */
  public boolean found(int i) {
    return found[i];
  }

  /** Memory of the rows, valid until the next lookup. */
  public MemorySegment memory() {
    return memory;
  }

  /** Offset of the i-th row in {@link #memory}. */
  public long offset(int i) {
    return (long) i * rowBytes;
  }

  @Override
  public void close() {
    OffHeap.free(memory);
    options.close();
  }
}
