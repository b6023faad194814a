package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;

/** A byte for each slot of a {@link RowCache}, outside the heap; zero at first. */
final class SlotFlags {
  private MemorySegment bytes = OffHeap.allocate(0);

  /** The same memory, with fewer checks at each access: every pulled row has one. */
  private ByteBuffer view = bytes.asByteBuffer();

  private int size;

  int size() {
    return size;
  }

  int get(int slot) {
    return view.get(slot);
  }

  void set(int slot, int flags) {
    view.put(slot, (byte) flags);
  }

  void growTo(int slots) {
    if (slots > bytes.byteSize()) {
      MemorySegment larger = OffHeap.allocate(slots + slots / 4L).fill((byte) 0).copyFrom(bytes);
      OffHeap.free(bytes);
      bytes = larger;
      view = bytes.asByteBuffer();
    }
    size = Math.max(size, slots);
  }

  void close() {
    OffHeap.free(bytes);
    bytes = MemorySegment.NULL;
    view = bytes.asByteBuffer();
    size = 0;
  }
}
