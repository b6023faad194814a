package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Codec;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.BlockPush.Contribution;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.AppliedPushes;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.IntPredicate;
import org.jspecify.annotations.Nullable;

/**
 * Encoding of the entries of a shard's log: commands, one after another. In the log: do not change.
 *
 * <pre>
 * entry     u8 format 1, commands to the end
 * command   u32 bytes that follow, u8 type, body
 * 1 PUSH      u16 t, t × (u64 session, u64 seq, u64 acked below), u8 operation, u32 n,
 *             n × (u64 parameter, u32 block, u8 codec, u32 payload bytes, u32 r, r × u32 run),
 *             if bit 7 of the operation is set: f32 gradient scale, n × f32 trust ratio;
 *             if bit 6 is set: n × i64 step of the block that the part was computed at (−1: not
 *             given); if bit 5 is set: changed hyper-parameters of the parts (HyperFormat); if bit
 *             4 is set: u32 rank, f64 weight of a contribution to rounds; payloads
 * 2 REGISTER  a parameter record (ParameterRecord)
 * 3 DROP      u64 first, u64 last: deleted parameters, both ends included
 * 4 PUT       u64 parameter, u32 block, a whole block (BlockLayout)
 * 5 STEP      u64 model, u64 step, u32 part, u32 parts, u8 flags (1 together, 2 factors),
 *             u16 n, n × (u32 rank, u32 crc); if flagged: f32 gradient scale, u32 m, m × f32 trust
 *             ratio by parameter id from the model's first; then the body of a PUSH with n tags
 * 6 CLAIM     u64 model, u32 rank, u64 session, u8 together, u64 base
 * 7 COMPARE   nothing: every replica computes its checksum at this index
 * 8 ROWS      one tag: u64 session, u64 seq, u64 acked below; u8 operation, u64 table, u8 codec, if
 *             bit 5 of the operation is set: changed hyper-parameters (HyperFormat); u32 n, n × i64
 *             key, ascending; n × values of a row
 * 9 PUT_ROWS  u64 table, u32 n, n × i64 key, ascending; n × row (RowLayout)
 * 10 STEPS    u64 model, progress of its ranks at a checkpoint (ModelSteps)
 * 11 STEP_ROWS u64 model, u64 step, u32 part, u32 parts, u8 flags (1 together, 2 factors), u16 n,
 *             n × (u32 rank, u32 crc), factors if flagged; then the body of a ROWS with n tags
 * 12 PUSHES   of a checkpoint, to the end: u64 session, u64 acked below, u32 n, n × u64 seq
 * 13 EVICT    u64 table, u64 forgotten, u32 n, n × i64 key, ascending; n × u64 log index
 * 14 TIME     i64 milliseconds since 1970, at which the entry was made
 * 15 VERSION  u8 kind (Command.VersionChange), u64 version, u64 first parameter of the model, u64 last
 * 16 TAKE     u64 parameter of a fork, u64 version that it is based on, u32 from, u32 to: the blocks
 *             from..to−1 that it reads there are copied; with the last one it is independent of it
 * 17 FORGET   to the end: u64 first, u64 last: ranges of expired sessions, by their places in their
 *             group (SessionNumber)
 * 18 TAKE_ROWS u64 table of a fork, u32 n, n × i64 key: the rows that it inherits are copied
 * 19 STEP_BLOCKS u64 model, u64 step, u8 flags (1 together, 2 factors), u16 m, m × (u32 rank, u64
 *             session) whose gradients it is made of if together, u16 n, n × (u32 rank, u32 part,
 *             u32 parts, u32 crc) messages that end with it, u32 a, a × (u64 parameter, u32 block)
 *             without gradient, factors if flagged; then the body of a PUSH with n tags
 * 20 STEP_ROW_RANGE as 19 up to the blocks without gradient; if flagged (4): u64 id that the keys are
 *             hashed with, u64 least hash, u64 greatest; factors if flagged; then the body of a ROWS
 *             with n tags
 * </pre>
 *
 * All numbers except those inside a parameter record are little-endian.
 */
@SuppressWarnings("ByteBufferBackingArray") // the buffers come from command(), a method away
public final class EntryFormat {
  static final int FORMAT = 1;
  private static final int PUSH = 1;
  private static final int REGISTER = 2;
  private static final int DROP = 3;
  private static final int PUT = 4;
  private static final int STEP = 5;
  private static final int CLAIM = 6;
  private static final int COMPARE = 7;
  private static final int ROWS = 8;
  private static final int PUT_ROWS = 9;
  private static final int STEPS = 10;
  private static final int STEP_ROWS = 11;
  private static final int PUSHES = 12;
  private static final int EVICT = 13;
  private static final int TIME = 14;
  private static final int VERSION = 15;
  private static final int TAKE = 16;
  private static final int FORGET = 17;
  private static final int TAKE_ROWS = 18;
  private static final int STEP_BLOCKS = 19;
  private static final int STEP_ROW_RANGE = 20;

  /** The format of an entry, and length and type of its first command. */
  private static final int HEADER_BYTES = 6;

  /** Flag of a push's operation: scale factors follow its parts. */
  private static final int WITH_FACTORS = 0x80;

  /** Flag of a push's operation: the steps at which its parts were computed follow. */
  private static final int WITH_STEPS = 0x40;

  /** Flag of a push's operation: changed hyper-parameters follow. */
  static final int WITH_HYPER = 0x20;

  /** Flag of a push's operation: it is a contribution to rounds, whose rank and weight follow. */
  private static final int WITH_CONTRIBUTION = 0x10;

  private EntryFormat() {}

  /** Encodes a push that belongs to no training step. */
  public static byte[] push(BlockPush push) {
    return step(null, push);
  }

  /**
   * Encodes a push with the part of the training step that it is, if any. Scale factors of the step
   * become those of the push when it is decoded.
   */
  public static byte[] step(@Nullable StepPart step, Push push) {
    int head = headBytes(step, push);
    byte[] entry = new byte[Math.toIntExact(head + push.payload().byteSize())];
    writeHead(ByteBuffer.wrap(entry).order(ByteOrder.LITTLE_ENDIAN), step, push);
    MemorySegment.ofArray(entry).asSlice(head).copyFrom(push.payload());
    return entry;
  }

  /** Size of an entry of a push up to its payload. */
  static int headBytes(@Nullable StepPart step, Push push) {
    int own =
        switch (push) {
          case BlockPush blocks -> headBytes(blocks);
          case RowPush rows -> HEADER_BYTES + rows.headBytes();
        };
    return own + (step == null ? 0 : step.bytes());
  }

  private static int headBytes(BlockPush push) {
    return headBytes(push.tags().size(), push.parts(), push.factors() != null, push.saysSteps())
        + (push.changesHyper() ? HyperFormat.bytes(push.parts()) : 0)
        + (push.contribution() == null ? 0 : Contribution.BYTES);
  }

  private static int headBytes(int tags, List<Part> parts, boolean withFactors, boolean withSteps) {
    long bytes = HEADER_BYTES + 2 + 24L * tags + 1 + 4;
    for (Part part : parts) {
      bytes += 21 + 4L * part.runs().length;
    }
    bytes += (withFactors ? 4 + 4L * parts.size() : 0) + (withSteps ? 8L * parts.size() : 0);
    return Math.toIntExact(bytes);
  }

  /**
   * Upper bound of {@link #headBytes}.
   *
   * @param step null: the push may become a part of one worker's step
   */
  public static int maxHeadBytes(int tags, List<Part> parts, @Nullable StepPart step) {
    return headBytes(tags, parts, true, true)
        + HyperFormat.bytes(parts)
        + (step == null ? StepPart.ALONE_BYTES + Contribution.BYTES : step.bytes());
  }

  /** Space for the usual head of an entry of rows. A longer head costs a copy of the values. */
  public static long rowHeadroom(int keys) {
    return 512 + 8L * keys;
  }

  /** Writes an entry of a push up to its payload. */
  static void writeHead(ByteBuffer out, @Nullable StepPart step, Push push) {
    long bytes = headBytes(step, push) + push.payload().byteSize();
    out.put((byte) FORMAT).putInt(Math.toIntExact(bytes - 5));
    switch (push) {
      case BlockPush blocks -> writeBlocksHead(out, step, blocks);
      case RowPush rows -> writeRowsHead(out, step, rows);
    }
  }

  private static void writeBlocksHead(ByteBuffer out, @Nullable StepPart step, BlockPush push) {
    out.put((byte) (step == null ? PUSH : step.numbered() ? STEP : STEP_BLOCKS));
    if (step != null) {
      step.write(out);
    }
    BlockPush.Factors factors = push.factors();
    boolean withHyper = push.changesHyper();
    Contribution contribution = push.contribution();
    int flags =
        (factors == null ? 0 : WITH_FACTORS)
            | (push.saysSteps() ? WITH_STEPS : 0)
            | (withHyper ? WITH_HYPER : 0)
            | (contribution == null ? 0 : WITH_CONTRIBUTION);
    out.putShort((short) push.tags().size());
    Tag.write(out, push.tags());
    out.put((byte) (push.operation().id | flags)).putInt(push.parts().size());
    for (Part part : push.parts()) {
      out.putLong(part.parameter()).putInt(part.block()).put((byte) part.codec().id());
      out.putInt(part.payloadBytes()).putInt(part.runs().length);
      for (int run : part.runs()) {
        out.putInt(run);
      }
    }
    if (factors != null) {
      out.putFloat(factors.gradientScale());
      for (float ratio : factors.trust()) {
        out.putFloat(ratio);
      }
    }
    if (push.saysSteps()) {
      push.parts().forEach(part -> out.putLong(part.computedAt()));
    }
    if (withHyper) {
      HyperFormat.write(out, push.parts());
    }
    if (contribution != null) {
      out.putInt(contribution.rank()).putDouble(contribution.weight());
    }
  }

  private static void writeRowsHead(ByteBuffer out, @Nullable StepPart step, RowPush push) {
    out.put((byte) (step == null ? ROWS : step.numbered() ? STEP_ROWS : STEP_ROW_RANGE));
    if (step != null) {
      step.write(out);
    }
    push.writeHead(out);
  }

  /** Encodes a {@link Command.PutRows}. */
  public static byte[] putRows(Command.PutRows put) {
    long bytes = 8 + 4 + 8L * put.keys().length + put.rows().byteSize();
    ByteBuffer out = command(PUT_ROWS, bytes).putLong(put.table());
    RowPush.writeKeys(out, put.keys());
    return append(out, put.rows());
  }

  /** Encodes a {@link Command.EvictRows}. */
  public static byte[] evict(Command.EvictRows rows) {
    ByteBuffer out = command(EVICT, 8 + 8 + 4 + 16L * rows.keys().length);
    out.putLong(rows.table()).putLong(rows.forgotten());
    RowPush.writeKeys(out, rows.keys());
    Arrays.stream(rows.indexes()).forEach(out::putLong);
    return out.array();
  }

  /** Encodes a {@link Command.Time}, in milliseconds since 1970. */
  public static byte[] time(long millis) {
    return command(TIME, 8).putLong(millis).array();
  }

  /** Encodes a {@link Command.VersionChange}. */
  public static byte[] version(Command.VersionChange change) {
    return command(VERSION, 25)
        .put((byte) change.kind().id)
        .putLong(change.version())
        .putLong(change.first())
        .putLong(change.last())
        .array();
  }

  /** Encodes a {@link Command.Take}. */
  public static byte[] take(long parameter, long version, int from, int to) {
    return command(TAKE, 24).putLong(parameter).putLong(version).putInt(from).putInt(to).array();
  }

  /** Encodes a {@link Command.TakeRows}. */
  public static byte[] takeRows(Command.TakeRows take) {
    ByteBuffer out = command(TAKE_ROWS, 12 + 8L * take.keys().length).putLong(take.table());
    out.putInt(take.keys().length);
    for (long key : take.keys()) {
      out.putLong(key);
    }
    return out.array();
  }

  /** Encodes a {@link Command.Forget}. */
  public static byte[] forget(List<SessionRange> sessions) {
    ByteBuffer out = command(FORGET, 16L * sessions.size());
    sessions.forEach(range -> out.putLong(range.first()).putLong(range.last()));
    return out.array();
  }

  /** Encodes a {@link Command.Pushes}. */
  public static byte[] pushes(List<AppliedPushes> applied) {
    ByteBuffer out = command(PUSHES, applied.stream().mapToLong(AppliedPushes::bytes).sum());
    for (AppliedPushes one : applied) {
      out.putLong(one.session()).putLong(one.low()).putInt(one.seqs().length);
      Arrays.stream(one.seqs()).forEach(out::putLong);
    }
    return out.array();
  }

  /** Encodes a {@link Command.Claim}; the model is that of {@link StepPart}. */
  public static byte[] claim(long model, int rank, long session, boolean together, long base) {
    return command(CLAIM, 29)
        .putLong(model)
        .putInt(rank)
        .putLong(session)
        .put((byte) (together ? 1 : 0))
        .putLong(base)
        .array();
  }

  /** Encodes a {@link Command.Steps}. */
  public static byte[] steps(long model, byte[] steps) {
    return command(STEPS, 8 + steps.length).putLong(model).put(steps).array();
  }

  /** Encodes a {@link Command.Compare}, which is alone in its entry. */
  public static byte[] compare() {
    return command(COMPARE, 0).array();
  }

  /** Whether an entry is a {@link Command.Compare}. */
  public static boolean isCompare(List<ByteBuffer> entry) {
    ByteBuffer in = entry.getFirst();
    return entry.size() == 1
        && in.remaining() == HEADER_BYTES
        && in.get(in.position() + HEADER_BYTES - 1) == COMPARE;
  }

  /** Whether an entry begins with a {@link Command.VersionChange}. */
  public static boolean isVersion(LogEntry entry) {
    ByteBuffer in = entry.pieces().getFirst();
    return in.remaining() >= HEADER_BYTES && in.get(HEADER_BYTES - 1) == VERSION;
  }

  /** Encodes a {@link Command.Register}. */
  public static byte[] register(ParameterRecord parameter) {
    byte[] record = parameter.toBytes();
    return command(REGISTER, record.length).put(record).array();
  }

  /** Encodes a {@link Command.Drop}. */
  public static byte[] drop(long first, long last) {
    return command(DROP, 16).putLong(first).putLong(last).array();
  }

  /** Size of an entry of a {@link Command.Put}. */
  static int putBytes(MemorySegment block) {
    return Math.toIntExact(HEADER_BYTES + 12 + block.byteSize());
  }

  /** Writes an entry of a {@link Command.Put}. */
  static void writePut(MemorySegment entry, BlockKey key, MemorySegment block) {
    ByteBuffer out = entry.asByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
    begin(out, PUT, 12 + block.byteSize()).putLong(key.parameter()).putInt(key.block());
    entry.asSlice(out.position()).copyFrom(block);
  }

  /** Begins an entry of one command with a body of so many bytes. */
  private static ByteBuffer command(int type, long bodyBytes) {
    ByteBuffer out = ByteBuffer.allocate(Math.toIntExact(HEADER_BYTES + bodyBytes));
    return begin(out.order(ByteOrder.LITTLE_ENDIAN), type, bodyBytes);
  }

  private static ByteBuffer begin(ByteBuffer out, int type, long bodyBytes) {
    return out.put((byte) FORMAT).putInt((int) bodyBytes + 1).put((byte) type);
  }

  private static byte[] append(ByteBuffer out, MemorySegment last) {
    MemorySegment.ofBuffer(out).copyFrom(last);
    return out.array();
  }

  /** Concatenates the commands of several entries into one. */
  public static byte[] of(List<byte[]> entries) {
    int bytes = 1;
    for (byte[] entry : entries) {
      bytes = Math.addExact(bytes, entry.length - 1);
    }
    ByteBuffer out = ByteBuffer.allocate(bytes).put((byte) FORMAT);
    for (byte[] entry : entries) {
      out.put(entry, 1, entry.length - 1);
    }
    return out.array();
  }

  /**
   * Decodes an entry that consists of several buffers, each with whole commands. Payloads are views
   * of the buffers.
   *
   * @throws IllegalArgumentException if the bytes are not an entry, or have a newer format
   */
  public static List<Command> read(List<ByteBuffer> entry) {
    return read(entry, type -> true);
  }

  /** Whether an entry seals or deletes a version, flattens a fork, or deletes a model. */
  public static boolean isRecordedInCatalog(List<ByteBuffer> entry) {
    return !read(entry, EntryFormat::isRecordedInCatalog).isEmpty();
  }

  private static boolean isRecordedInCatalog(int type) {
    return type == DROP || type == VERSION || type == TAKE;
  }

  /**
   * The parameters that an entry deletes, wholly or in a version, and the tables that it separates
   * from a parent.
   */
  public static IdRanges deletions(List<ByteBuffer> entry) {
    IdRanges deleted = new IdRanges();
    for (Command command : read(entry, EntryFormat::isRecordedInCatalog)) {
      if (command instanceof Command.Drop(long first, long last)) {
        deleted.add(first, last);
      } else if (command instanceof Command.VersionChange version && !version.seals()) {
        deleted.add(version.first(), version.last());
      } else if (command instanceof Command.Take take && take.from() == take.to()) { // of a table
        deleted.add(take.parameter(), take.parameter());
      }
    }
    return deleted;
  }

  private static List<Command> read(List<ByteBuffer> entry, IntPredicate types) {
    List<Command> commands = new ArrayList<>();
    for (int i = 0; i < entry.size(); i++) {
      ByteBuffer in = entry.get(i).duplicate().order(ByteOrder.LITTLE_ENDIAN);
      int format = i == 0 ? in.get() : FORMAT;
      if (format != FORMAT) {
        throw new IllegalArgumentException(
            "log entry format: value=%d known=%d".formatted(format, FORMAT));
      }
      while (in.hasRemaining()) {
        int bytes = in.getInt();
        if (types.test(in.get(in.position()))) {
          commands.add(readCommand(in.slice(in.position(), bytes).order(ByteOrder.LITTLE_ENDIAN)));
        }
        in.position(in.position() + bytes);
      }
    }
    return commands;
  }

  private static Command readCommand(ByteBuffer in) {
    int type = in.get();
    return switch (type) {
      case PUSH -> new Command.PushBlocks(readPush(in), null);
      case STEP, STEP_BLOCKS -> {
        StepPart step = type == STEP ? StepPart.readNumbered(in) : StepPart.read(in);
        BlockPush push = readPush(in);
        ScaleFactors factors = step.factors();
        yield new Command.PushBlocks(
            factors == null ? push : push.with(factors.of(step.model(), push.parts())), step);
      }
      case ROWS -> new Command.PushRows(RowPush.read(in, 1), null);
      case STEP_ROWS, STEP_ROW_RANGE -> {
        StepPart step = type == STEP_ROWS ? StepPart.readNumbered(in) : StepPart.read(in);
        yield new Command.PushRows(RowPush.read(in, step.messages().size()), step);
      }
      case CLAIM ->
          new Command.Claim(in.getLong(), in.getInt(), in.getLong(), in.get() != 0, in.getLong());
      case COMPARE -> new Command.Compare();
      case STEPS -> new Command.Steps(in.getLong(), remaining(in));
      case REGISTER -> new Command.Register(ParameterRecord.of(remaining(in)));
      case DROP -> new Command.Drop(in.getLong(), in.getLong());
      case PUT -> new Command.Put(in.getLong(), in.getInt(), MemorySegment.ofBuffer(in));
      case PUSHES -> {
        List<AppliedPushes> applied = new ArrayList<>();
        while (in.hasRemaining()) {
          applied.add(new AppliedPushes(in.getLong(), in.getLong(), readLongs(in, in.getInt())));
        }
        yield new Command.Pushes(applied);
      }
      case VERSION ->
          new Command.VersionChange(
              Command.VersionChange.Kind.ofId(in.get()), in.getLong(), in.getLong(), in.getLong());
      case TAKE -> new Command.Take(in.getLong(), in.getLong(), in.getInt(), in.getInt());
      case TAKE_ROWS -> new Command.TakeRows(in.getLong(), RowPush.readKeys(in));
      case PUT_ROWS ->
          new Command.PutRows(in.getLong(), RowPush.readKeys(in), MemorySegment.ofBuffer(in));
      case EVICT -> {
        long table = in.getLong();
        long forgotten = in.getLong();
        long[] keys = RowPush.readKeys(in);
        yield new Command.EvictRows(table, forgotten, keys, readLongs(in, keys.length));
      }
      case TIME -> new Command.Time(in.getLong());
      case FORGET -> {
        List<SessionRange> sessions = new ArrayList<>();
        while (in.hasRemaining()) {
          sessions.add(new SessionRange(in.getLong(), in.getLong()));
        }
        yield new Command.Forget(sessions);
      }
      default ->
          throw new IllegalArgumentException(
              "command type in the log: value=%d known=1..20".formatted(type));
    };
  }

  private static byte[] remaining(ByteBuffer in) {
    byte[] bytes = new byte[in.remaining()];
    in.get(bytes);
    return bytes;
  }

  /** Reads so many numbers, after a check that the buffer can hold them. */
  static long[] readLongs(ByteBuffer in, int count) {
    if (count < 0 || count > in.remaining() / Long.BYTES) {
      throw new IllegalArgumentException(
          "length of a list in the log: value=%d allowed=0..%d"
              .formatted(count, in.remaining() / Long.BYTES));
    }
    long[] values = new long[count];
    in.asLongBuffer().get(values);
    in.position(in.position() + Long.BYTES * count);
    return values;
  }

  private static BlockPush readPush(ByteBuffer in) {
    List<Tag> tags = Tag.read(in, Short.toUnsignedInt(in.getShort()));
    int flags = in.get();
    Operation operation =
        Operation.ofId(
            flags & ~(WITH_FACTORS | WITH_STEPS | WITH_HYPER | WITH_CONTRIBUTION) & 0xff);
    int count = in.getInt();
    List<Part> parts = new ArrayList<>();
    for (int i = 0; i < count; i++) {
      long parameter = in.getLong();
      int block = in.getInt();
      Codec codec = Codec.ofId(in.get());
      int payloadBytes = in.getInt();
      int[] runs = new int[in.getInt()];
      Arrays.setAll(runs, run -> in.getInt());
      parts.add(new Part(parameter, block, codec, payloadBytes, runs));
    }
    BlockPush.Factors factors = null;
    if ((flags & WITH_FACTORS) != 0) {
      factors = new BlockPush.Factors(in.getFloat(), ScaleFactors.readFloats(in, count));
    }
    if ((flags & WITH_STEPS) != 0) {
      parts.replaceAll(part -> part.at(in.getLong()));
    }
    if ((flags & WITH_HYPER) != 0) {
      HyperFormat.read(in, parts);
    }
    Contribution contribution =
        (flags & WITH_CONTRIBUTION) == 0 ? null : new Contribution(in.getInt(), in.getDouble());
    return new BlockPush(
        tags, operation, parts, MemorySegment.ofBuffer(in), factors, List.of(), null, contribution);
  }
}
