package io.tensorhold.client.archive;

import com.google.protobuf.ByteString;
import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.concurrent.atomic.AtomicLong;

/** Fills packs with blocks, and writes each when it is full. For one thread. */
final class PackWriter implements Closeable {
  private static final int PACK_BYTES = 16 << 20;
  private static final int COMPARED_BYTES = 2 << 20;

  private final ObjectStore store;
  private final AtomicLong written;
  private final Arena arena = Arena.ofShared();
  private final MemorySegment memory = arena.allocate(PACK_BYTES);
  private final ByteArrayOutputStream digests = new ByteArrayOutputStream();
  private Pack pack = new Pack();
  private int used;

  /**
   * A writer.
   *
   * @param written counts the bytes of its packs
   */
  PackWriter(ObjectStore store, AtomicLong written) {
    this.store = store;
    this.written = written;
  }

  /** Adds a block; its pack has an id when this is flushed. */
  Pack.Place add(Sha256 sha, MemorySegment block) throws IOException {
    if (used + block.byteSize() > PACK_BYTES) {
      flush();
    }
    memory.asSlice(used, block.byteSize()).copyFrom(block);
    Pack.Place place = new Pack.Place(pack, used, (int) block.byteSize());
    digests.writeBytes(sha.toBytes());
    used += place.length();
    return place;
  }

  void flush() throws IOException {
    if (used == 0) {
      return;
    }
    while (!store(Pack.name(id()))) {
      digests.write(0); // another name: earlier checkpoints may use what is whole of that pack
    }
    pack.written(id(), used);
    pack = new Pack();
    digests.reset();
    used = 0;
  }

  private ByteString id() {
    return ByteString.copyFrom(Sha256.of(ByteBuffer.wrap(digests.toByteArray())).toBytes());
  }

  /** Writes the pack unless it is there; false if an object of that name is of no use. */
  private boolean store(String name) throws IOException {
    if (store.create(name, memory.asSlice(0, used).asByteBuffer())) {
      written.addAndGet(used);
      return true;
    }
    if (store.list(name).stream().anyMatch(ObjectStore.Entry::cold)) {
      return false;
    }
    ByteBuffer part = ByteBuffer.allocate(Math.min(used, COMPARED_BYTES));
    try {
      for (int at = 0; at < used; at += part.limit()) {
        store.read(name, at, part.clear().limit(Math.min(part.capacity(), used - at)));
        if (!part.flip().equals(memory.asSlice(at, part.limit()).asByteBuffer())) {
          return false;
        }
      }
      return true;
    } catch (EOFException | ArchiveException e) { // cut, damaged, or not encrypted with this key
      return false;
    }
  }

  @Override
  public void close() {
    arena.close();
  }
}
