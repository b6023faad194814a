package io.tensorhold.server.base;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.store.BlockLayout;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;

class OffHeapTest {
  /** Its owner goes on with it, and frees it once. */
  @Test
  void bufferThatCannotGrowIsKept() {
    long before = OffHeap.allocated();
    MemorySegment buffer = OffHeap.allocate(64);
    buffer.set(ValueLayout.JAVA_LONG, 0, 5);
    assertThatThrownBy(() -> OffHeap.atLeast(1L << 60, buffer))
        .isInstanceOf(OutOfMemoryError.class);
    assertThat(buffer.get(ValueLayout.JAVA_LONG, 0)).isEqualTo(5);
    assertThat(OffHeap.atLeast(64, buffer)).isSameAs(buffer);
    MemorySegment larger = OffHeap.atLeast(65, buffer);
    assertThat(OffHeap.allocated()).isEqualTo(before + 65);
    OffHeap.free(larger);
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  @Test
  void weightsOfALargeBlockBeginWithACacheLine() {
    MemorySegment block = OffHeap.allocate(BlockLayout.bytes(65 << 20, 0)); // too large to be kept
    assertThat((block.address() + BlockLayout.HEADER_BYTES) % 64).isZero();
    OffHeap.free(block.fill((byte) 1));
  }

  @Test
  void lazyBufferBeginsWithAPageOfZeros() {
    long before = OffHeap.allocated();
    ByteBuffer buffer = OffHeap.lazyBuffer((8 << 20) + 64);

    assertThat(MemorySegment.ofBuffer(buffer).address() % 4096).isZero();
    assertThat(buffer.isDirect()).isTrue();
    assertThat(buffer.capacity()).isEqualTo((8 << 20) + 64);
    assertThat(buffer.get(buffer.capacity() - 1)).isZero();
    assertThat(buffer.putLong(8 << 20, 5).getLong(8 << 20)).isEqualTo(5);
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  /** The log of each group has one, with space for the largest entry. */
  @Test
  @EnabledOnOs(value = OS.LINUX, architectures = "amd64") // for the size of pages
  void lazyBufferTakesMemoryOnlyWhereItWasWritten() throws IOException {
    ByteBuffer buffer = OffHeap.lazyBuffer((8 << 20) + 64);
    buffer.put(new byte[100_000]);

    assertThat(resident(MemorySegment.ofBuffer(buffer.rewind()))).isBetween(100_000L, 200_000L);
  }

  @Test
  @EnabledOnOs(value = OS.LINUX, architectures = "amd64")
  void freedSmallBlocksGoBackToTheSystemThoughOthersLieBetween() throws IOException {
    List<MemorySegment> freed = new ArrayList<>();
    List<MemorySegment> staying = new ArrayList<>();
    for (int i = 0; i < 4000; i++) {
      (i % 100 == 99 ? staying : freed).add(OffHeap.allocate(60 << 10).fill((byte) 1));
    }

    freed.forEach(OffHeap::free);

    long kept = 0;
    for (MemorySegment block : freed) {
      kept += resident(block);
    }
    staying.forEach(OffHeap::free);
    assertThat(kept).as("of 232 MiB").isLessThan(128 << 20);
  }

  /** Bytes of the pages that the system has for some memory of this process. */
  private static long resident(MemorySegment memory) throws IOException {
    long page = 4096;
    long bytes = 0;
    try (RandomAccessFile pages = new RandomAccessFile("/proc/self/pagemap", "r")) {
      pages.seek(memory.address() / page * Long.BYTES);
      for (long at = 0; at < memory.byteSize(); at += page) {
        boolean present = Long.reverseBytes(pages.readLong()) < 0; // its highest bit
        bytes += present ? page : 0;
      }
    }
    return bytes;
  }

  /** It reads raw addresses: a byte too far may lie in a page that is not mapped. */
  @Test
  void touchReadsEachLineOfAPieceAndNothingBesideIt() {
    MemorySegment memory = OffHeap.allocate(4096);
    long[] addresses = {memory.address() + 1000, -1};
    for (int bytes = 1; bytes <= 1024; bytes++) {
      memory.fill((byte) 1).asSlice(1000, bytes).fill((byte) 0);
      assertThat(OffHeap.touch(addresses, 1, bytes)).as("beside %d bytes", bytes).isZero();
      memory.asSlice(1000, bytes).fill((byte) 1);
      assertThat(OffHeap.touch(addresses, 1, bytes)).isEqualTo(Math.ceilDiv(bytes - 1, 64) + 1);
    }
    OffHeap.free(memory);
  }
}
