package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.Arrays;

/**
 * Slots of a fixed size for rows, in pages outside the heap, with a free list.
 *
 * <p>A slot contains a row and its key, or, if it is free, the number of the next free one. All
 * pages have one size, except that the first one begins with {@value #FIRST_BYTES} bytes and
 * doubles until it has it: a model may have thousands of tables with a few rows each. Growing moves
 * its rows, so no page may be kept while slots are taken.
 */
final class RowPages {
  static final int NONE = -1;

  private static final int FIRST_BYTES = 512;
  private static final long SMALL_PAGE_BYTES = 256 << 10;
  private static final ValueLayout.OfLong LONG = ValueLayout.JAVA_LONG_UNALIGNED;

  private final int slotBytes;
  private final long pageBytes;
  private final int pageSlots;
  private MemorySegment[] pages = new MemorySegment[0];
  private int pageCount;
  private long bytes;
  private int firstFree = NONE;

  /** Number of slots of the first page, which grows. */
  private int firstSlots;

  /**
   * Pages for rows of one size: huge pages of the system if the budget has space for 32 of them;
   * otherwise they have 256 KiB, or a 16th of the budget if that is less.
   */
  RowPages(int rowBytes, long budget) {
    this.slotBytes = (rowBytes + Long.BYTES + 7) & ~7;
    boolean huge = budget / 32 >= OffHeap.HUGE_PAGE_BYTES && slotBytes <= SMALL_PAGE_BYTES;
    long most = huge ? OffHeap.HUGE_PAGE_BYTES : Math.min(SMALL_PAGE_BYTES, budget / 16);
    this.pageSlots = (int) Math.max(1, most / slotBytes);
    this.pageBytes = huge ? most : (long) pageSlots * slotBytes;
  }

  int slotBytes() {
    return slotBytes;
  }

  long pageBytes() {
    return pageBytes;
  }

  /** Memory of all pages. */
  long bytes() {
    return bytes;
  }

  /** Number of pages. */
  int count() {
    return pageCount;
  }

  /** Upper bound of the numbers of pages; some may be missing. */
  int end() {
    return pages.length;
  }

  boolean contains(int page) {
    return pages[page] != null;
  }

  /** Upper bound of the numbers of slots. */
  int slots() {
    return pages.length <= 1 ? firstSlots : Math.multiplyExact(pages.length, pageSlots);
  }

  /** Number of slots that are left if a page is dropped. */
  long slotsWithoutOnePage() {
    return (pageCount - 1L) * pageSlots;
  }

  int firstSlot(int page) {
    return page * pageSlots;
  }

  /** The slot after the last one of a page. */
  int endSlot(int page) {
    return page * pageSlots + (page == 0 ? firstSlots : pageSlots);
  }

  MemorySegment page(int slot) {
    return pages[slot / pageSlots];
  }

  long offset(int slot) {
    return (long) (slot % pageSlots) * slotBytes;
  }

  /** The key of a slot, or the next free slot. */
  long key(int slot) {
    return page(slot).get(LONG, offset(slot) + slotBytes - Long.BYTES);
  }

  private void setKey(int slot, long key) {
    page(slot).set(LONG, offset(slot) + slotBytes - Long.BYTES, key);
  }

  /** Whether there is no free slot. */
  boolean full() {
    return firstFree == NONE;
  }

  /** Takes a free slot, which there must be, for a key. Its content is undefined. */
  int take(long key) {
    int slot = firstFree;
    firstFree = (int) key(slot);
    setKey(slot, key);
    return slot;
  }

  void free(int slot) {
    setKey(slot, firstFree);
    firstFree = slot;
  }

  /** Memory that {@link #grow} would allocate now. */
  long growthBytes() {
    if (pageCount == 0) {
      return bytes(leastSlots());
    }
    return firstGrows() ? bytes(grownSlots()) - bytes(firstSlots) : pageBytes;
  }

  private boolean firstGrows() {
    return pageCount == 1 && pages[0] != null && firstSlots < pageSlots;
  }

  private int leastSlots() {
    return Math.clamp(FIRST_BYTES / slotBytes, 1, pageSlots);
  }

  private int grownSlots() {
    return (int) Math.min(pageSlots, 2L * firstSlots);
  }

  private long bytes(int slots) {
    return slots == pageSlots ? pageBytes : (long) slots * slotBytes;
  }

  /** Adds a page, or more slots to the first one. */
  void grow() {
    if (pageCount == 0) {
      firstSlots = leastSlots();
      allocate(0, 0, firstSlots);
    } else if (firstGrows()) {
      int before = firstSlots;
      MemorySegment small = pages[0];
      allocate(0, before, grownSlots());
      MemorySegment.copy(small, 0, pages[0], 0, (long) before * slotBytes);
      release(small);
      firstSlots = grownSlots();
    } else {
      int page = 0;
      while (page < pages.length && pages[page] != null) {
        page++;
      }
      allocate(page, 0, pageSlots);
      firstSlots = pageSlots; // which it has, or will begin with
    }
  }

  /** Allocates a page; its slots from the given one on are free. */
  private void allocate(int page, int firstNew, int slots) {
    if (page == pages.length) {
      pages = Arrays.copyOf(pages, page == 0 ? 1 : Math.max(4, 2 * page));
    }
    pages[page] = OffHeap.allocate(bytes(slots));
    pageCount += firstNew == 0 ? 1 : 0;
    bytes += bytes(slots);
    for (int slot = slots - 1; slot >= firstNew; slot--) {
      free(page * pageSlots + slot);
    }
  }

  private void release(MemorySegment page) {
    bytes -= page.byteSize();
    OffHeap.free(page);
  }

  /** Frees a page, all of whose slots must be free. */
  void drop(int page) {
    int slot = firstFree;
    firstFree = NONE;
    while (slot != NONE) {
      int next = (int) key(slot);
      if (slot < firstSlot(page) || slot >= endSlot(page)) {
        free(slot);
      }
      slot = next;
    }
    release(pages[page]);
    pages[page] = null;
    pageCount--;
  }

  /** Frees the memory. */
  void close() {
    for (MemorySegment page : pages) {
      if (page != null) {
        release(page);
      }
    }
    pages = new MemorySegment[0];
    pageCount = 0;
    firstSlots = 0;
    firstFree = NONE;
  }
}
