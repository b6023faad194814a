package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.store.ShardStore;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import org.jspecify.annotations.Nullable;

/**
 * Replicated state of a shard except its blocks and rows: applied index, applied pushes and steps,
 * parameters, versions, and the expiry of rows.
 *
 * <p>The parameters have records of their own; all else is one record. On disk: do not change.
 * Big-endian: u8 format, u64 term, u64 index, u64 pushes, dropped ranges (u32 n, n × (u64 first,
 * u64 last)), sessions (see {@link SessionTable#write}; formats before 6 have fewer of the
 * expired), steps (see {@link StepTable#write}; format 1 has none, format 2 no factors in them),
 * expiry of rows (see {@link RowExpiry#write}; formats before 4 have none), versions (see {@link
 * VersionTable#write}; formats before 5 have none). Earlier releases can read it as long as it has
 * nothing that they don't know: the first one format 5, which has plain sessions only, the next one
 * format 6. Format 7 has the content of each model's latest step.
 */
public final class ShardMetadata implements AutoCloseable {
  private static final int FORMAT = 7;
  private static final int WHOLE_STEPS_FORMAT = 6;
  private static final int PLAIN_FORMAT = 5;

  /** Term and index of the last applied entry. */
  public long term;

  public long index = -1;
  private long pushes;
  public final IdRanges dropped = new IdRanges();

  /** Since the last flush began. */
  private UnflushedEntries unflushed = new UnflushedEntries();

  public final ParameterTable parameters = new ParameterTable();
  public final SessionTable sessions = new SessionTable();
  public final StepTable steps = new StepTable();
  public final RowExpiry expiry = new RowExpiry();
  public final VersionTable versions = new VersionTable();

  /** Reads the state of a store; that of a new shard if it contains none. */
  public static ShardMetadata of(ShardStore store) {
    ShardMetadata metadata = new ShardMetadata();
    metadata.parameters.read(store);
    store.readState(metadata::read);
    return metadata;
  }

  /** Index of the state in a store; −1 if there is none. */
  public static long indexOf(ShardStore store) {
    try (ShardMetadata metadata = new ShardMetadata()) {
      store.readState(metadata::read);
      return metadata.index;
    }
  }

  /** The applied index in a record of {@link #toBytes}. */
  public static long indexOf(byte[] record) {
    return ByteBuffer.wrap(record).getLong(1 + Long.BYTES);
  }

  /** The outcome of a push that must not be applied; null if it is new. */
  public @Nullable Outcome rejection(Push push, @Nullable StepPart step) {
    for (Tag tag : push.tags()) {
      Outcome rejection = sessions.rejection(tag.session(), tag.seq());
      if (rejection != null) {
        return rejection;
      }
    }
    if (step == null) {
      return null;
    }
    return dropped.contains(step.model()) || step.messages().size() != push.tags().size()
        ? Outcome.INVALID
        : steps.rejection(step, push);
  }

  /** Records a push that was not rejected, with all that it has. */
  public void applied(Push push, @Nullable StepPart step) {
    pushes++;
    sessions.applied(push.tags(), pushes);
    if (step != null) {
      steps.applied(step, push);
    }
  }

  /** Records the pushes of a checkpoint. */
  public Outcome apply(Command.Pushes checkpoint) {
    checkpoint.applied().forEach(ofSession -> sessions.adopt(ofSession, ++pushes));
    return Outcome.APPLIED;
  }

  /** Continues from the steps of a checkpoint. */
  public Outcome apply(Command.Steps checkpoint) {
    if (dropped.contains(checkpoint.model())) {
      return Outcome.INVALID;
    }
    ModelSteps read;
    try {
      read = ModelSteps.of(checkpoint.steps());
    } catch (IllegalArgumentException e) {
      return Outcome.INVALID;
    }
    steps.adopt(checkpoint.model(), read);
    return Outcome.APPLIED;
  }

  public Outcome apply(Command.Claim claim) {
    return dropped.contains(claim.model()) ? Outcome.INVALID : steps.claim(claim);
  }

  public Outcome apply(Command.Forget ended) {
    for (SessionRange range : ended.sessions()) {
      sessions.expire(range);
    }
    return Outcome.APPLIED;
  }

  public Outcome apply(Command.Register register) {
    if (dropped.contains(register.parameter().id())) {
      return Outcome.INVALID;
    }
    return parameters.add(register.parameter()) ? Outcome.APPLIED : Outcome.DUPLICATE;
  }

  /** Removes the parameters with the ids from first to last. */
  public void drop(long first, long last) {
    dropped.add(first, last);
    steps.drop(first, last);
    expiry.drop(first, last);
    versions.drop(first, last);
    parameters.drop(first, last);
  }

  /**
   * Refuses to read a parameter that was dropped: all of it would read as if nobody had written it.
   *
   * @throws Refusal MODEL_UNKNOWN
   */
  public void requireNotDropped(long parameter) {
    if (dropped.contains(parameter)) {
      throw new Refusal(Reason.MODEL_UNKNOWN, "the model was deleted while it was read");
    }
  }

  /** Notes a command of the log for the next flush, before it is applied. */
  public void note(Command command) {
    unflushed.add(command, parameters);
  }

  /** Begins a flush, and returns what was noted since the one before. */
  public UnflushedEntries beginFlush() {
    UnflushedEntries flushing = unflushed;
    unflushed = new UnflushedEntries();
    return flushing;
  }

  /** Takes back what {@link #beginFlush} returned, if the flush has failed. */
  public void undoFlush(UnflushedEntries flushing) {
    unflushed.addAll(flushing);
  }

  /**
   * The state record, in memory from {@link OffHeap} that the caller frees: with the sketches of
   * tables it may be larger than the heap.
   */
  public MemorySegment toRecord() {
    MemorySegment record = OffHeap.allocate(write(OutputStream.nullOutputStream()));
    try {
      var _ = write(BufferStreams.to(record.asByteBuffer()));
      return record;
    } catch (RuntimeException tooLarge) {
      OffHeap.free(record);
      throw tooLarge;
    }
  }

  /** The same on the heap. */
  public byte[] toBytes() {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    var _ = write(bytes);
    return bytes.toByteArray();
  }

  /** Writes the state record, and returns its size. */
  private int write(OutputStream bytes) {
    try (DataOutputStream out = new DataOutputStream(bytes)) {
      boolean extended = steps.extended();
      boolean plain = !extended && sessions.allPlain();
      out.writeByte(plain ? PLAIN_FORMAT : extended ? FORMAT : WHOLE_STEPS_FORMAT);
      out.writeLong(term);
      out.writeLong(index);
      out.writeLong(pushes);
      dropped.write(out);
      sessions.write(out, !plain);
      steps.write(out, extended);
      expiry.write(out);
      versions.write(out);
      return out.size();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Reads into a new state what {@link #toBytes} wrote. */
  public void read(byte[] bytes) {
    read(MemorySegment.ofArray(bytes));
  }

  /** The same from any memory, which is not kept. */
  public void read(MemorySegment record) {
    try (DataInputStream in = new DataInputStream(BufferStreams.from(record.asByteBuffer()))) {
      int format = in.readByte();
      if (format < 1 || format > FORMAT) {
        throw new IllegalStateException(
            "state record of a shard: format=%d known=1..%d; a newer Tensorhold wrote it"
                .formatted(format, FORMAT));
      }
      term = in.readLong();
      index = in.readLong();
      pushes = in.readLong();
      dropped.read(in);
      sessions.read(in, format > PLAIN_FORMAT);
      if (format > 1) {
        steps.read(in, format > 2, format > WHOLE_STEPS_FORMAT);
      }
      if (format > 3) {
        expiry.read(in);
      }
      if (format > 4) {
        versions.read(in);
      }
    } catch (IOException e) {
      throw new UncheckedIOException("the state record of a shard is cut short", e);
    }
  }

  /** Frees the memory outside the heap. */
  @Override
  public void close() {
    expiry.drop(0, -1);
  }
}
