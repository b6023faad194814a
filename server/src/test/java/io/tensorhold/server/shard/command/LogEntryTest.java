package io.tensorhold.server.shard.command;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.wire.Crc32c;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Entries in the memory of their payloads are the bytes that they would be anywhere else. */
class LogEntryTest {
  private static final int BYTES = 256 << 10;
  private static final StepPart MARK = StepParts.alone(7, 3, 0, 1, 0, 9);

  private static BlockPush push(boolean withRoom, int bytes) {
    List<Part> parts = List.of(new Part(7, 1, Codec.F32, bytes, new int[0]));
    RefCountedMemory memory =
        RefCountedMemory.allocate(withRoom ? EntryFormat.maxHeadBytes(1, parts, null) : 0, bytes);
    byte[] payload = new byte[bytes];
    new Random(bytes).nextBytes(payload);
    memory.content().asByteBuffer().put(payload);
    return new BlockPush(List.of(new Tag(1, 2, 1)), Operation.GRADIENT, parts, memory);
  }

  private static byte[] bytes(LogEntry entry) {
    byte[] bytes = new byte[entry.size()];
    ByteBuffer out = ByteBuffer.wrap(bytes);
    entry.pieces().forEach(out::put);
    return bytes;
  }

  private static void samePayloadSameEntry(@Nullable StepPart mark, boolean withRoom, int bytes) {
    long before = OffHeap.allocated();
    BlockPush push = push(withRoom, bytes);
    LogEntry entry = mark == null ? LogEntry.of(null, push) : LogEntry.of(mark, push);
    assertThat(bytes(entry))
        .isEqualTo(mark == null ? EntryFormat.push(push) : EntryFormat.step(mark, push));
    boolean inPlace = entry.memory().equals(List.of(push.memory()));
    assertThat(inPlace).isEqualTo(withRoom);
    push.release();
    assertThat(EntryFormat.read(entry.pieces())).hasSize(1); // the entry holds the memory
    entry.release();
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  @Test
  void entryIsWrittenInFrontOfItsPayload() {
    samePayloadSameEntry(null, true, BYTES);
    samePayloadSameEntry(MARK, true, BYTES);
    samePayloadSameEntry(MARK, true, 40);
  }

  @Test
  void rowsReachTheShardInTheMemoryThatReceivedThem() {
    long before = OffHeap.allocated();
    long[] keys = LongStream.range(0, 1024).toArray();
    RefCountedMemory memory = RefCountedMemory.allocate(EntryFormat.rowHeadroom(1024), BYTES);
    List<Tag> tags = List.of(new Tag(1, 2, 1));
    RowPush push =
        new RowPush(tags, Operation.GRADIENT, 9, Codec.F32, keys, memory.content(), memory)
            .with(Map.of("lr", 0.5));
    LogEntry entry = LogEntry.of(null, push);
    push.release();
    RowPush read = ((Command.PushRows) EntryFormat.read(entry.pieces()).getFirst()).push();
    assertThat(read.keys()).isEqualTo(keys);
    assertThat(read.hyper()).isEqualTo(push.hyper());
    assertThat(read.values().address()).isEqualTo(push.values().address());
    assertThat(read.values().byteSize()).isEqualTo(BYTES);
    entry.release();
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  @Test
  void checksumIsThatOfAllBytesWhicheverPayloadsHaveTheirs() {
    for (boolean known : List.of(false, true)) {
      List<LogEntry> entries = new ArrayList<>();
      for (int bytes : List.of(BYTES, 40, 3 * BYTES)) {
        BlockPush push = push(true, bytes);
        if (known && bytes != 40) {
          push.memory().checksum(Crc32c.of(push.payload()));
        }
        LogEntry entry = LogEntry.of(null, push);
        push.release();
        assertThat(entry.checksum()).isEqualTo(Crc32c.of(MemorySegment.ofArray(bytes(entry))));
        entries.add(entry);
      }
      LogEntry joined = LogEntry.join(entries);
      assertThat(joined.checksum()).isEqualTo(Crc32c.of(MemorySegment.ofArray(bytes(joined))));
      joined.release();
    }
  }

  @Test
  void payloadIsCopiedWithoutHeadroom() {
    samePayloadSameEntry(null, false, BYTES);
    samePayloadSameEntry(MARK, false, BYTES);
    samePayloadSameEntry(MARK, false, 40);
  }

  @Test
  void changedHyperParametersAreReadBackAndOtherEntriesStayAsTheyWere() {
    Map<String, Double> decayed = Map.of("lr", 0.5, "weight_decay", 0.1);
    Map<String, Double> plain = Map.of("lr", 0.25);
    List<Part> parts = new ArrayList<>();
    for (Map<String, Double> hyper : List.of(plain, Map.<String, Double>of(), decayed, plain)) {
      parts.add(new Part(7, parts.size(), Codec.F32, 4, new int[0]).with(hyper));
    }
    MemorySegment payload =
        MemorySegment.ofArray(new byte[] {1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 1, 2, 3, 4, 5, 6});
    List<Tag> tags = List.of(new Tag(1, 2, 1));
    for (boolean changed : new boolean[] {true, false}) {
      if (!changed) {
        parts.replaceAll(part -> part.with(Map.of()));
      }
      BlockPush push = new BlockPush(tags, Operation.GRADIENT, parts, payload);
      byte[] entry = EntryFormat.push(push);
      Command.PushBlocks read =
          (Command.PushBlocks) EntryFormat.read(List.of(ByteBuffer.wrap(entry))).getFirst();
      assertThat(read.push().parts()).isEqualTo(parts);
      assertThat(read.push().payload().mismatch(payload)).isEqualTo(-1);
      // Format, length, type, tags, operation, parts, payload
      int without = 1 + 4 + 1 + 2 + 24 + 1 + 4 + 4 * 21 + 16;
      int groups = 2 + (1 + 1 + 2 + 8) + (1 + 1 + 2 + 8 + 1 + 12 + 8) + 4 * 2;
      assertThat(entry).hasSize(changed ? without + groups : without);
      assertThat(entry[32]).isEqualTo((byte) (changed ? 0x23 : 3));
      RowPush rows =
          new RowPush(tags.getFirst(), Operation.GRADIENT, 9, Codec.F32, new long[] {3}, payload)
              .with(parts.getFirst().hyper());
      byte[] ofRows = EntryFormat.step(null, rows);
      RowPush readRows =
          ((Command.PushRows) EntryFormat.read(List.of(ByteBuffer.wrap(ofRows))).getFirst()).push();
      assertThat(readRows.hyper()).isEqualTo(rows.hyper());
      assertThat(readRows.values().mismatch(payload)).isEqualTo(-1);
      assertThat(ofRows).hasSize(6 + 24 + 1 + 8 + 1 + 4 + 8 + 16 + (changed ? 12 : 0));
    }
  }

  @Test
  void headroomIsUsedOnce() {
    BlockPush push = push(true, BYTES);
    LogEntry first = LogEntry.of(null, push);
    LogEntry second = LogEntry.of(MARK, push);
    assertThat(bytes(first)).isEqualTo(EntryFormat.push(push));
    assertThat(bytes(second)).isEqualTo(EntryFormat.step(MARK, push));
    push.release();
    first.release();
    second.release();
  }

  @Test
  void smallEntriesAreCopiedIntoOneAndReleased() {
    long before = OffHeap.allocated();
    BlockPush large = push(true, BYTES);
    BlockPush small = push(true, 40);
    byte[] drop = EntryFormat.drop(1, 2);
    byte[] expected =
        EntryFormat.of(List.of(drop, EntryFormat.push(large), EntryFormat.push(small)));
    LogEntry joined =
        LogEntry.join(
            List.of(LogEntry.of(drop), LogEntry.of(null, large), LogEntry.of(null, small)));
    large.release();
    small.release();
    assertThat(bytes(joined)).isEqualTo(expected);
    joined.release();
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  @Test
  void largeEntriesAreJoinedInPlace() {
    long before = OffHeap.allocated();
    BlockPush first = push(true, BYTES);
    BlockPush second = push(true, 2 * BYTES);
    byte[] drop = EntryFormat.drop(1, 2);
    byte[] expected =
        EntryFormat.of(List.of(drop, EntryFormat.push(first), EntryFormat.push(second)));
    LogEntry joined =
        LogEntry.join(
            List.of(LogEntry.of(drop), LogEntry.of(null, first), LogEntry.of(null, second)));
    first.release();
    second.release();
    assertThat(joined.memory()).containsExactly(first.memory(), second.memory());
    assertThat(bytes(joined)).isEqualTo(expected);
    assertThat(EntryFormat.read(joined.pieces())).hasSize(3);
    joined.release();
    assertThat(OffHeap.allocated()).isEqualTo(before);
  }

  @Test
  @Timeout(60)
  @org.junit.jupiter.api.Tag("long")
  void garbageCollectorFreesUnreleasedEntries() {
    BlockPush push = push(true, BYTES);
    RefCountedMemory memory = push.memory();
    var reader = LogEntry.of(null, push).pieces().getFirst();
    push.release();
    System.gc();
    assertThat(memory.tryRetain()).as("it is read").isTrue();
    assertThat(reader.get(0)).isEqualTo((byte) EntryFormat.FORMAT);
    memory.release();
    reader = null;
    while (memory.tryRetain()) { // or the time limit ends it
      memory.release();
      System.gc();
      Thread.onSpinWait();
    }
  }
}
