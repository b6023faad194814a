package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.base.RefCountedMemory;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.LongPredicate;
import org.jspecify.annotations.Nullable;

/**
 * Push to rows of one table, which is applied as a whole, and once.
 *
 * @param tags pushes of sessions that it consists of: several if gradients of several ranks were
 *     averaged
 * @param keys in strictly ascending order
 * @param values of the rows, each encoded by the codec on its own, one after another
 * @param memory buffer that backs the values, for retaining them beyond a call; null if they belong
 *     to the push alone
 * @param hyper hyper-parameters of the optimizer that differ from those in the table's record
 */
@SuppressWarnings("ArrayRecordComponent") // read in a loop, and never changed
public record RowPush(
    List<Tag> tags,
    Operation operation,
    long table,
    Codec codec,
    long[] keys,
    MemorySegment values,
    @Nullable RefCountedMemory memory,
    Map<String, Double> hyper)
    implements Push {

  /** A push with the hyper-parameters that the table was created with. */
  public RowPush(
      List<Tag> tags,
      Operation operation,
      long table,
      Codec codec,
      long[] keys,
      MemorySegment values,
      @Nullable RefCountedMemory memory) {
    this(tags, operation, table, codec, keys, values, memory, Map.of());
  }

  /** A push of one session that owns its values. */
  public RowPush(
      Tag tag, Operation operation, long table, Codec codec, long[] keys, MemorySegment values) {
    this(List.of(tag), operation, table, codec, keys, values, null);
  }

  /** The same push with changed hyper-parameters. */
  public RowPush with(Map<String, Double> changes) {
    return changes.isEmpty() && hyper.isEmpty()
        ? this
        : new RowPush(tags, operation, table, codec, keys, values, memory, changes);
  }

  /** The same push without some of its rows, and with values of its own if there are any. */
  public RowPush without(LongPredicate removed) {
    long rowBytes = keys.length == 0 ? 0 : values.byteSize() / keys.length;
    long[] kept = new long[keys.length];
    int count = 0;
    for (long key : keys) {
      if (!removed.test(key)) {
        kept[count++] = key;
      }
    }
    if (count == keys.length) {
      return this;
    }
    MemorySegment left = MemorySegment.ofArray(new byte[Math.toIntExact(count * rowBytes)]);
    for (int i = 0, at = 0; i < keys.length; i++) {
      if (at < count && keys[i] == kept[at]) {
        MemorySegment.copy(values, i * rowBytes, left, at * rowBytes, rowBytes);
        at++;
      }
    }
    return new RowPush(
        tags, operation, table, codec, Arrays.copyOf(kept, count), left, null, hyper);
  }

  @Override
  public RowPush withTags(List<Tag> others) {
    return new RowPush(others, operation, table, codec, keys, values, memory, hyper);
  }

  @Override
  public long heldBytes() {
    return 8L * keys.length + values.byteSize();
  }

  @Override
  public void retain() {
    Objects.requireNonNull(memory).retain();
  }

  @Override
  public void release() {
    Objects.requireNonNull(memory).release();
  }

  /** Size of the values of one row. */
  public long valueBytes(ParameterRecord ofTable) {
    return switch (operation) {
      case RESTORE -> ofTable.restoredRowBytes();
      case EVICT -> 0;
      default -> codec.bytes(DType.F32, ofTable.settings().dim());
    };
  }

  @Override
  public MemorySegment payload() {
    return values;
  }

  /** Size in the log, up to the values. */
  int headBytes() {
    int head = 24 * tags.size() + 1 + 8 + 1 + (hyper.isEmpty() ? 0 : HyperFormat.bytes(hyper));
    return head + 4 + 8 * keys.length;
  }

  void writeHead(ByteBuffer out) {
    Tag.write(out, tags);
    int flags = hyper.isEmpty() ? 0 : EntryFormat.WITH_HYPER;
    out.put((byte) (operation.id | flags)).putLong(table).put((byte) codec.id());
    if (!hyper.isEmpty()) {
      HyperFormat.write(out, hyper);
    }
    writeKeys(out, keys);
  }

  static RowPush read(ByteBuffer in, int tagCount) {
    List<Tag> tags = Tag.read(in, tagCount);
    int flags = in.get();
    Operation operation = Operation.ofId(flags & ~EntryFormat.WITH_HYPER);
    long table = in.getLong();
    Codec codec = Codec.ofId(in.get());
    Map<String, Double> hyper =
        (flags & EntryFormat.WITH_HYPER) == 0 ? Map.of() : HyperFormat.read(in);
    long[] keys = readKeys(in);
    MemorySegment values = MemorySegment.ofBuffer(in);
    return new RowPush(tags, operation, table, codec, keys, values, null, hyper);
  }

  /** Writes a list of keys with its length. */
  static void writeKeys(ByteBuffer out, long[] keys) {
    out.putInt(keys.length);
    out.asLongBuffer().put(keys);
    out.position(out.position() + 8 * keys.length);
  }

  static long[] readKeys(ByteBuffer in) {
    return EntryFormat.readLongs(in, in.getInt());
  }
}
