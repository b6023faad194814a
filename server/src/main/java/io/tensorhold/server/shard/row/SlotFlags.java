package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;

/** A byte for each slot of a {@link RowCache}, outside the heap; zero at first. */
final class SlotFlags {
  private MemorySegment bytes = MemorySegment.NULL;
  private int size;

  int size() {
    return size;
  }

  int get(int slot) {
    return bytes.get(ValueLayout.JAVA_BYTE, slot);
  }

  void set(int slot, int flags) {
    bytes.set(ValueLayout.JAVA_BYTE, slot, (byte) flags);
  }

  void growTo(int slots) {
    if (slots > bytes.byteSize()) {
      MemorySegment larger = OffHeap.allocate(slots + slots / 4L).fill((byte) 0).copyFrom(bytes);
      OffHeap.free(bytes);
      bytes = larger;
    }
    size = Math.max(size, slots);
  }

  void close() {
    OffHeap.free(bytes);
    bytes = MemorySegment.NULL;
    size = 0;
  }
}
