package io.tensorhold.server.shard.command;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.wire.Crc32c;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * An encoded entry on its way to the log, of one or more commands. Large commands stay in the
 * off-heap memory that they were received in: gigabytes of gradients would otherwise keep the
 * garbage collector busy.
 *
 * <p>The owner calls {@link #release} when nobody reads the bytes any more. An owner that can't
 * know this does nothing: the memory is freed when the buffers of {@link #pieces} and all views of
 * them have become unreachable.
 */
public final class LogEntry {
  /** Smaller entries are cheaper to copy, on the heap, than to keep in separate pieces. */
  private static final int MIN_OFF_HEAP_BYTES = 64 << 10;

  private final List<Piece> pieces;
  private final int size;

  /**
   * Whole commands; the first piece of an entry begins with its format byte.
   *
   * @param memory that contains the bytes; null if they are on the heap
   */
  private record Piece(
      ByteBuffer bytes, @Nullable RefCountedMemory memory, AtomicBoolean released) {
    static Piece of(byte[] bytes) {
      return new Piece(ByteBuffer.wrap(bytes), null, new AtomicBoolean());
    }

    /** Takes over one reference to the memory. */
    @SuppressWarnings("restricted") // the memory is reference-counted, with a cleaner as a fallback
    static Piece of(RefCountedMemory memory, MemorySegment entry) {
      AtomicBoolean once = new AtomicBoolean(); // the cleaner must not reference the piece itself
      MemorySegment bytes = entry.reinterpret(Arena.ofAuto(), gone -> release(memory, once));
      return new Piece(bytes.asByteBuffer(), memory, once);
    }

    /** CRC-32C of the bytes before it and of its own. */
    int checksum(int before) {
      Integer known = memory == null ? null : memory.checksum();
      int content = known == null ? 0 : (int) memory.content().byteSize(); // at the end
      int head = bytes.remaining() - content;
      int crc = Crc32c.of(MemorySegment.ofBuffer(bytes.slice(bytes.position(), head)));
      int joined = Crc32c.combine(before, crc, head);
      return known == null ? joined : Crc32c.combine(joined, known, content);
    }

    Piece withoutFormat() {
      return new Piece(bytes.slice(1, bytes.remaining() - 1), memory, released);
    }

    void release() {
      if (memory != null) {
        release(memory, released);
      }
    }

    private static void release(RefCountedMemory memory, AtomicBoolean once) {
      if (once.compareAndSet(false, true)) {
        memory.release();
      }
    }
  }

  private LogEntry(List<Piece> pieces) {
    this.pieces = pieces;
    this.size = pieces.stream().mapToInt(piece -> piece.bytes.remaining()).sum();
  }

  /** An entry that {@link EntryFormat} has encoded. */
  public static LogEntry of(byte[] bytes) {
    return new LogEntry(List.of(Piece.of(bytes)));
  }

  private static LogEntry of(RefCountedMemory memory, MemorySegment entry) {
    return new LogEntry(List.of(Piece.of(memory, entry)));
  }

  /**
   * An entry of a push with the part of the training step that it is, if any. It is written around
   * the payload where that has free space in front of it.
   */
  public static LogEntry of(@Nullable StepPart step, Push push) {
    int head = EntryFormat.headBytes(step, push);
    RefCountedMemory memory = push.memory();
    MemorySegment inPlace = memory == null ? null : memory.withFront(head);
    if (memory != null && inPlace != null) {
      EntryFormat.writeHead(littleEndian(inPlace), step, push);
      return of(memory.retain(), inPlace);
    }
    int size = Math.toIntExact(head + push.payload().byteSize());
    if (size < MIN_OFF_HEAP_BYTES) {
      return of(EntryFormat.step(step, push));
    }
    RefCountedMemory copy = RefCountedMemory.allocate(0, size);
    MemorySegment entry = copy.content();
    EntryFormat.writeHead(littleEndian(entry), step, push);
    entry.asSlice(head).copyFrom(push.payload());
    return of(copy, entry);
  }

  /** An entry that puts a block with its optimizer state in place of an earlier one. */
  public static LogEntry put(BlockKey key, MemorySegment block) {
    int size = EntryFormat.putBytes(block);
    if (size < MIN_OFF_HEAP_BYTES) {
      byte[] entry = new byte[size];
      EntryFormat.writePut(MemorySegment.ofArray(entry), key, block);
      return of(entry);
    }
    RefCountedMemory memory = RefCountedMemory.allocate(0, size);
    EntryFormat.writePut(memory.content(), key, block);
    return of(memory, memory.content());
  }

  /** Joins entries into one, which takes them over. Small ones are copied. */
  public static LogEntry join(List<LogEntry> entries) {
    if (entries.size() == 1) {
      return entries.getFirst();
    }
    int size = 1;
    for (LogEntry entry : entries) {
      size = Math.addExact(size, entry.size() - 1);
    }
    if (size / entries.size() >= MIN_OFF_HEAP_BYTES) {
      List<Piece> pieces = new ArrayList<>(entries.getFirst().pieces);
      for (LogEntry entry : entries.subList(1, entries.size())) {
        pieces.add(entry.pieces.getFirst().withoutFormat());
        pieces.addAll(entry.pieces.subList(1, entry.pieces.size()));
      }
      return new LogEntry(List.copyOf(pieces));
    }
    if (size < MIN_OFF_HEAP_BYTES) {
      byte[] joined = new byte[size];
      copy(entries, ByteBuffer.wrap(joined));
      return of(joined);
    }
    RefCountedMemory joined = RefCountedMemory.allocate(0, size);
    copy(entries, joined.content().asByteBuffer());
    return of(joined, joined.content());
  }

  private static void copy(List<LogEntry> entries, ByteBuffer out) {
    out.put((byte) EntryFormat.FORMAT);
    for (LogEntry entry : entries) {
      List<ByteBuffer> pieces = entry.pieces();
      pieces.getFirst().position(1);
      pieces.forEach(out::put);
      entry.release();
    }
  }

  private static ByteBuffer littleEndian(MemorySegment memory) {
    return memory.asByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
  }

  /** Size in bytes. */
  public int size() {
    return size;
  }

  /** The bytes, which do not change, in buffers of whole commands. */
  public List<ByteBuffer> pieces() {
    return pieces.stream().map(piece -> piece.bytes.duplicate()).toList();
  }

  /** CRC-32C of the bytes. Payloads whose checksum the client has sent are not read for it. */
  public int checksum() {
    int crc = 0;
    for (Piece piece : pieces) {
      crc = piece.checksum(crc);
    }
    return crc;
  }

  /** Off-heap memory that contains the bytes. */
  public List<RefCountedMemory> memory() {
    return pieces.stream().map(Piece::memory).filter(Objects::nonNull).toList();
  }

  /** Releases the memory: nobody reads the bytes any more. */
  public void release() {
    pieces.forEach(Piece::release);
  }
}
