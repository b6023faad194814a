package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.List;
import java.util.function.LongConsumer;
import java.util.stream.IntStream;

/**
 * Cache of one table's rows: slots, their flags and an index over them, all outside the heap. Runs
 * under the shard's lock.
 *
 * <p>A row is clean, dirty or being flushed; only clean rows, which equal those on disk, are
 * evicted. The victim is chosen by generalized CLOCK: a use raises a row's counter up to {@value
 * #MAX_USES}, the hand lowers it, and evicts the row whose counter is 0. New rows start at 0, so
 * that rows that are used once do not displace those that are used again.
 */
final class RowCache {
  /** With fewer clean rows, each eviction would walk a large part of the slots. */
  private static final long SLOTS_FOR_A_CLEAN_ROW = 1024;

  static final int ABSENT = RowIndex.ABSENT;

  private static final int MAX_USES = 3;
  private static final int USES = 3;
  private static final int USED = 4;
  private static final int DIRTY = 8;
  private static final int FLUSHING = 16;
  private static final int AHEAD = 32;

  private final int rowBytes;
  private final RowMemory total;
  private final RowPages pages;
  private final RowIndex index = new RowIndex();
  private final SlotFlags flags = new SlotFlags();
  private int rows;
  private int hand;
  private long dirtyRows;
  private long flushingRows;

  /** What {@link #total} has of {@link #bytes}. */
  private long measured;

  private boolean closed;

  /** Makes the reads of {@link #touch} observable, so that they are not optimized away. */
  @SuppressWarnings("UnusedVariable")
  private long touched;

  /** Whether there may be rows of the table on disk. */
  boolean onDisk;

  /**
   * A cache of rows of one size.
   *
   * @param budget see {@link RowPages}
   * @param total of all caches to which this one belongs
   */
  RowCache(int rowBytes, long budget, RowMemory total) {
    this.rowBytes = rowBytes;
    this.total = total;
    this.pages = new RowPages(rowBytes, budget);
    measure();
  }

  private void measure() {
    total.bytes += bytes() - measured;
    measured = bytes();
  }

  private void count(long dirty, long flushing) {
    dirtyRows += dirty;
    flushingRows += flushing;
    total.dirtyBytes += dirty * pages.slotBytes();
    total.flushingBytes += flushing * pages.slotBytes();
  }

  int rowBytes() {
    return rowBytes;
  }

  int rows() {
    return rows;
  }

  long bytes() {
    return pages.bytes() + index.bytes();
  }

  long pageBytes() {
    return pages.pageBytes();
  }

  /** Memory that {@link #addPage} would allocate now. */
  long growthBytes() {
    return pages.growthBytes();
  }

  long dirtyBytes() {
    return dirtyRows * pages.slotBytes();
  }

  boolean closed() {
    return closed;
  }

  boolean full() {
    return pages.full();
  }

  /** The slot of a key, or {@link #ABSENT}. */
  int find(long key) {
    return index.find(key);
  }

  /** Looks up keys: the slot of the i-th, or {@link #ABSENT}, is written to {@code slots[i]}. */
  void find(long[] wanted, int from, int to, int[] slots) {
    touched += index.find(wanted, from, to, slots);
  }

  /**
   * Prefetches the flags and up to {@code bytes} first bytes of some rows. The processor loads
   * several of them at once, where one after another would cost the memory's latency each.
   */
  void touch(int[] slots, int from, int to, long bytes) {
    long[] addresses = new long[to - from];
    int count = 0;
    long sum = 0;
    for (int i = from; i < to; i++) {
      if (slots[i] != ABSENT) {
        addresses[count++] = page(slots[i]).address() + offset(slots[i]);
        sum += flags.get(slots[i]);
      }
    }
    touched += sum + OffHeap.touch(addresses, count, bytes);
  }

  /** Records a use of a row, for eviction. */
  void use(int slot) {
    int flag = flags.get(slot);
    if ((flag & USES) < MAX_USES) {
      flags.set(slot, flag + 1);
    }
  }

  MemorySegment page(int slot) {
    return pages.page(slot);
  }

  long offset(int slot) {
    return pages.offset(slot);
  }

  /**
   * Inserts a new key and returns its slot, which is clean and has undefined content; there must be
   * a free one.
   */
  int insert(long key) {
    int slot = pages.take(key);
    flags.set(slot, USED);
    index.put(key, slot);
    measure();
    rows++;
    return slot;
  }

  /** A slot for a new key, for which the cache may grow. */
  int append(long key) {
    if (full()) {
      addPage();
    }
    return insert(key);
  }

  /** Adds a copy of a row under a new key. */
  void append(long key, MemorySegment memory, long row) {
    int slot = append(key);
    MemorySegment.copy(memory, row, page(slot), offset(slot), rowBytes);
  }

  /** Removes a row. */
  void remove(int slot) {
    int flag = flags.get(slot);
    count((flag & DIRTY) != 0 ? -1 : 0, (flag & FLUSHING) != 0 ? -1 : 0);
    flags.set(slot, 0);
    rows--;
    index.remove(pages.key(slot));
    pages.free(slot);
  }

  void markDirty(int slot) {
    if ((flags.get(slot) & DIRTY) == 0) {
      flags.set(slot, flags.get(slot) | DIRTY);
      count(1, 0);
    }
  }

  boolean dirty(int slot) {
    return (flags.get(slot) & DIRTY) != 0;
  }

  /** Marks a row that was read from disk with updates which the replay has yet to reach. */
  void markAhead(int slot) {
    flags.set(slot, flags.get(slot) | AHEAD);
  }

  boolean ahead(int slot) {
    return (flags.get(slot) & AHEAD) != 0;
  }

  void clearAhead(int slot) {
    flags.set(slot, flags.get(slot) & ~AHEAD);
  }

  /** Adds a page, or more slots to the first one. */
  void addPage() {
    pages.grow();
    measure();
    flags.growTo(pages.slots());
  }

  /** Whether enough rows are clean for {@link #evict} to find one soon. */
  boolean evictsQuickly() {
    return (rows - unflushedRows()) * SLOTS_FOR_A_CLEAN_ROW >= flags.size();
  }

  /** Evicts a clean row that was not used lately; false if there is none. */
  boolean evict() {
    if (dirtyRows + flushingRows >= rows) {
      return false;
    }
    for (long steps = (MAX_USES + 2L) * flags.size(); steps > 0; steps--) {
      int slot = hand;
      hand = hand + 1 == flags.size() ? 0 : hand + 1;
      int flag = flags.get(slot);
      if ((flag & USED) != 0 && (flag & (DIRTY | FLUSHING)) == 0) {
        if ((flag & USES) == 0) {
          remove(slot);
          return true;
        }
        flags.set(slot, flag - 1);
      }
    }
    return false;
  }

  /**
   * Frees a page and evicts its clean rows; false if none can be spared. Rows that are not flushed
   * get other slots, since a table that is being trained has some in every page.
   */
  boolean dropPage() {
    int last = RowPages.NONE;
    for (int page = 0; page < pages.end(); page++) {
      if (pages.contains(page)) {
        if (unflushedSlots(page).findAny().isEmpty()) {
          drop(page);
          return true;
        }
        last = page;
      }
    }
    // With less room than twice what they take, the table would soon want the page back.
    if (last == RowPages.NONE || 2 * unflushedRows() > pages.slotsWithoutOnePage()) {
      return false;
    }
    drop(last);
    return true;
  }

  /** An unflushed row between two slots. */
  private record Moved(long key, int flag, MemorySegment row) {}

  private void drop(int page) {
    List<Moved> moved = unflushedSlots(page).mapToObj(this::copyOf).toList();
    for (int slot = pages.firstSlot(page); slot < pages.endSlot(page); slot++) {
      if ((flags.get(slot) & USED) != 0) {
        remove(slot);
      }
    }
    pages.drop(page);
    for (Moved one : moved) {
      if (full()) {
        evict();
      }
      int slot = append(one.key);
      MemorySegment.copy(one.row, 0, page(slot), offset(slot), rowBytes);
      flags.set(slot, one.flag);
      count((one.flag & DIRTY) != 0 ? 1 : 0, (one.flag & FLUSHING) != 0 ? 1 : 0);
    }
    index.shrink();
    measure();
  }

  private Moved copyOf(int slot) {
    byte[] row = page(slot).asSlice(offset(slot), rowBytes).toArray(ValueLayout.JAVA_BYTE);
    return new Moved(pages.key(slot), flags.get(slot), MemorySegment.ofArray(row));
  }

  private IntStream unflushedSlots(int page) {
    return IntStream.range(pages.firstSlot(page), pages.endSlot(page))
        .filter(slot -> (flags.get(slot) & (DIRTY | FLUSHING)) != 0);
  }

  int pages() {
    return pages.count();
  }

  /** Calls back with the keys of all rows, in no order. */
  void forEachKey(LongConsumer keys) {
    forEachKey(USED, keys);
  }

  private void forEachKey(int flag, LongConsumer keys) {
    for (int slot = 0; slot < flags.size(); slot++) {
      if ((flags.get(slot) & flag) != 0) {
        keys.accept(pages.key(slot));
      }
    }
  }

  /** The same of the rows that are not flushed. */
  void forEachUnflushedKey(LongConsumer keys) {
    if (unflushedRows() > 0) {
      forEachKey(DIRTY | FLUSHING, keys);
    }
  }

  /** Upper bound of their number. */
  long unflushedRows() {
    return dirtyRows + flushingRows;
  }

  /** The lowest keys of all rows, from one on. */
  KeyWindow keys(long from, int most) {
    return window(USED, from, Math.min(most, rows));
  }

  /** The same of the rows that a flush is writing. */
  KeyWindow flushingKeys(long from, int most) {
    return window(FLUSHING, from, Math.min(most, flushingRows));
  }

  private KeyWindow window(int flag, long from, long most) {
    KeyWindow.Builder window = new KeyWindow.Builder(from, most);
    forEachKey(flag, window);
    return window.build();
  }

  /** Begins a flush of all dirty rows. */
  void beginFlush() {
    for (int slot = 0; slot < flags.size(); slot++) {
      if ((flags.get(slot) & DIRTY) != 0) {
        flags.set(slot, (flags.get(slot) & ~DIRTY) | FLUSHING);
      }
    }
    count(-dirtyRows, dirtyRows - flushingRows);
  }

  /** Ends a flush: its rows are clean, or dirty again if it failed. */
  void endFlush(boolean written) {
    for (int slot = 0; slot < flags.size(); slot++) {
      if ((flags.get(slot) & FLUSHING) != 0) {
        flags.set(slot, flags.get(slot) & ~FLUSHING);
        if (!written) {
          markDirty(slot);
        }
      }
    }
    count(0, -flushingRows);
    onDisk |= written;
  }

  /** Frees the memory. */
  void close() {
    closed = true;
    pages.close();
    rows = 0;
    index.close();
    flags.close();
    measure();
    count(-dirtyRows, -flushingRows);
  }
}
