package io.tensorhold.server.shard;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.block.BlockOverlay;
import io.tensorhold.server.shard.block.ShardBlocks;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.metadata.SealedVersion;
import io.tensorhold.server.shard.metadata.ShardLock;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.row.ShardRows;
import io.tensorhold.server.store.AheadMark;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.ShardStore;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The state of one replica of a shard: its blocks, rows and {@link ShardMetadata}. Only entries of
 * the shard's log change it.
 *
 * <p>The result of {@link #apply} depends only on the state and the entry, so that all replicas
 * have the same bytes; {@link #checksum} compares them. It has no thread and no clock. Its methods
 * are atomic to each other; readers keep blocks beyond a call by reference, see {@link
 * BlockBuffer}.
 *
 * <p>Disk has the state of some log index, written by an atomic flush, and the log has all later
 * entries. In addition, blocks and rows contain the index of their last update: a replay skips the
 * entries that a block or row already contains.
 */
public final class ShardState implements ShardLock, AutoCloseable {
  /** Records that wait for a flush may take a quarter of the heap that cached blocks do. */
  private static final int RECORD_BYTES_PER_BLOCK = 64;

  private final int shard;
  private final ShardStore store;
  private final ShardMetadata metadata;
  private final ShardBlocks blocks;
  private final ShardRows rows;
  private final LongSupplier mostBlocks;
  private final BlockOverlay blockOverlay;
  private final Overlay overlay;
  private volatile Flushed flushed;
  private volatile long dirtyBytes;

  /** Why the state can't be used any more; null if it can. */
  private @Nullable String unusable;

  private boolean applying;
  private boolean closed;

  /** A state that fails when it reads damaged data; see the last constructor. */
  public ShardState(int shard, ShardStore store, LongSupplier memory, Kernels kernels) {
    this(shard, store, memory, kernels, () -> false);
  }

  /** A state that caches any number of blocks. */
  public ShardState(
      int shard, ShardStore store, LongSupplier memory, Kernels kernels, BooleanSupplier alone) {
    this(shard, store, memory, () -> Long.MAX_VALUE, kernels, alone);
  }

  /**
   * The state that a store contains.
   *
   * @param memory budget in bytes, which may change
   * @param mostBlocks number of cached blocks that the heap has space for, which may change
   * @param alone whether there is no other replica. Then a block or row that is damaged on disk is
   *     lost, and the shard continues without it: an entry that updates it updates everything else
   *     as usual, so that a replay has the same result. Otherwise applying fails, and the replica
   *     is repaired from another one
   */
  @SuppressWarnings("this-escape") // as a lock
  public ShardState(
      int shard,
      ShardStore store,
      LongSupplier memory,
      LongSupplier mostBlocks,
      Kernels kernels,
      BooleanSupplier alone) {
    this.shard = shard;
    this.store = store;
    this.metadata = ShardMetadata.of(store);
    store.freeIfPossible(metadata.dropped); // a kill may have followed their flush
    LongSupplier half = () -> memory.getAsLong() / 2;
    BooleanSupplier losesDamaged = () -> applying && alone.getAsBoolean();
    this.mostBlocks = mostBlocks;
    this.rows = new ShardRows(this, store, metadata, half, mostBlocks, kernels, losesDamaged);
    this.blocks =
        new ShardBlocks(
            store,
            metadata,
            () -> memory.getAsLong() - Math.min(half.getAsLong(), rows.bytes()),
            mostBlocks,
            kernels,
            losesDamaged);
    this.blockOverlay = new BlockOverlay(blocks, half, mostBlocks);
    this.overlay = new Overlay(this, metadata, blockOverlay, rows.overlay());
    flushed = new Flushed(metadata.term, metadata.index);
  }

  /**
   * Whether an entry deletes rows: then it must not be applied during a flush. That writes rows
   * which are newer than its state, and what a version has of them; after a kill, the log is
   * replayed from there, and forks may have taken rows over just before they were deleted. So is
   * the end of a table's inheritance, after which tombstones can go that hid rows of the parent.
   */
  public boolean deletesRows(List<ByteBuffer> entry) {
    IdRanges deleted = EntryFormat.deletions(entry);
    if (deleted.isEmpty()) { // of nearly all entries, which need no lock for this
      return false;
    }
    synchronized (this) {
      return metadata.parameters.all().stream()
          .anyMatch(one -> one.isTable() && deleted.contains(one.id()));
    }
  }

  /**
   * Applies a log entry; one at or before {@link #appliedIndex} has no effect.
   *
   * @param entry in buffers of whole commands
   * @return the {@link Outcome} of each command, by ordinal
   * @throws IllegalArgumentException if the bytes are not an entry: the log is damaged
   * @throws RuntimeException if the store can't be read; the state is unusable from then on
   */
  public synchronized byte[] apply(long term, long index, List<ByteBuffer> entry) {
    requireOpen();
    List<Command> commands = EntryFormat.read(entry);
    byte[] outcomes = new byte[commands.size()];
    if (index <= metadata.index) {
      Arrays.fill(outcomes, Outcome.DUPLICATE.id);
      return outcomes;
    }
    applying = true;
    try {
      for (int i = 0; i < outcomes.length; i++) {
        outcomes[i] = apply(index, commands.get(i)).id;
      }
      applying = false;
    } finally {
      if (applying) {
        unusable = "holds a part of log entry %d".formatted(index);
      }
    }
    advance(term, index);
    countDirty();
    return outcomes;
  }

  /**
   * Reserves space for a table's admission sketch, before the leader logs a gradient of it. What is
   * in the log is applied whatever the limit.
   *
   * @throws Refusal LIMIT if there is none
   */
  public void reserveSketch(ParameterRecord table) {
    if (metadata.expiry.lacksSketch(table)) {
      synchronized (this) {
        requireOpen();
        if (!metadata.dropped.contains(table.id())) {
          metadata.expiry.reserveSketch(table);
        }
      }
    }
  }

  private void countDirty() {
    dirtyBytes = closed ? 0 : blocks.cache().unflushedBytes() + rows.unflushedBytes();
    overlay.count();
  }

  private Outcome apply(long index, Command command) {
    metadata.note(command);
    return switch (command) {
      case Command.PushBlocks push -> blocks.push(index, push.push(), push.step());
      case Command.PushRows push -> rows.commands().push(index, push.push(), push.step());
      case Command.Claim claim -> {
        overlay.claim(claim);
        yield metadata.apply(claim);
      }
      case Command.Steps steps -> metadata.apply(steps);
      case Command.Pushes pushes -> metadata.apply(pushes);
      case Command.Compare() -> Outcome.APPLIED;
      case Command.Register register -> metadata.apply(register);
      case Command.Drop(long first, long last) -> drop(first, last);
      case Command.Put put -> blocks.put(index, put);
      case Command.PutRows put -> rows.commands().put(index, put);
      case Command.EvictRows selected -> rows.commands().evict(index, selected);
      case Command.VersionChange change -> {
        if (!change.seals()) {
          rows.versionDeleted(change.first(), change.last());
        }
        yield blocks.versions().apply(index, change);
      }
      case Command.Take take -> blocks.take(take);
      case Command.TakeRows take -> rows.commands().take(take);
      case Command.Time(long millis) -> {
        metadata.expiry.clock.add(index, millis);
        yield Outcome.APPLIED;
      }
      case Command.Forget ended -> {
        ended.sessions().forEach(overlay::remove);
        yield metadata.apply(ended);
      }
    };
  }

  private Outcome drop(long first, long last) {
    overlay.drop(first, last);
    metadata.drop(first, last);
    blocks.drop(first, last);
    rows.drop(first, last);
    return Outcome.APPLIED;
  }

  @Override
  public void requireOpen() {
    if (unusable != null) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this server's replica of shard %d %s: try again".formatted(shard, unusable));
    }
  }

  /** Records a log entry without commands, such as those of Raft itself. */
  public synchronized void advance(long term, long index) {
    if (index > metadata.index && unusable == null) {
      metadata.term = term;
      metadata.index = index;
    }
  }

  /**
   * The entry that expires sessions which have ended; null if no pushes of them are recorded. Plain
   * sessions are left out: others would expire with them.
   */
  public synchronized byte @Nullable [] end(List<Long> sessions) {
    requireOpen();
    List<SessionRange> known =
        sessions.stream()
            .filter(one -> !SessionNumber.plain(one))
            .filter(this::knows)
            .map(SessionRange::of)
            .toList();
    return known.isEmpty() ? null : EntryFormat.forget(known);
  }

  /** Whether pushes of a session are recorded. */
  public synchronized boolean knows(long session) {
    requireOpen();
    return metadata.sessions.contains(session) || overlay.contains(session);
  }

  /** Sessions that take space which others may need, and have been idle since the last call. */
  public synchronized List<Long> abandonedSessions() {
    requireOpen();
    return overlay.abandonedSessions();
  }

  /** The recorded sessions of workers, if there are at least so many sessions; otherwise none. */
  public synchronized List<Long> workerSessions(int many) {
    requireOpen();
    return metadata.sessions.size() < many ? List.of() : metadata.sessions.workers();
  }

  /**
   * A block for reading, which the caller releases. A block that no push has reached is zero.
   *
   * @throws Refusal MODEL_UNKNOWN if the parameter was dropped
   * @throws io.tensorhold.server.store.StoreException if it can't be read or is damaged
   */
  public synchronized BlockBuffer read(ParameterRecord parameter, int block) {
    requireOpen();
    metadata.requireNotDropped(parameter.id());
    BlockBuffer changed = blockOverlay.get(new BlockKey(parameter.id(), block));
    return changed != null ? changed.retain() : blocks.read(parameter, block);
  }

  /**
   * The same as it was in a version.
   *
   * @throws Refusal VERSION_UNKNOWN if the version does not exist
   */
  public synchronized BlockBuffer read(ParameterRecord parameter, int block, long version) {
    requireOpen();
    return blocks.read(parameter, block, version);
  }

  /**
   * The last write of a block in a version, or with 0 at present; null if that is not in the log.
   *
   * @throws Refusal as {@link #read} does
   */
  public synchronized ShardBlocks.@Nullable LastWrite lastWrite(
      ParameterRecord parameter, int block, long version) {
    requireOpen();
    if (version != 0) {
      var _ = metadata.versions.require(parameter.id(), version);
      return blocks.lastWrite(parameter, block, version);
    }
    metadata.requireNotDropped(parameter.id());
    boolean logged = blockOverlay.get(new BlockKey(parameter.id(), block)) == null;
    return logged ? blocks.lastWrite(parameter, block, 0) : null;
  }

  /**
   * Whether a block is the same in two versions; 0 as the second is the present state.
   *
   * @throws Refusal VERSION_UNKNOWN if the first does not exist
   */
  public synchronized boolean unchanged(
      ParameterRecord parameter, int block, long since, long version) {
    requireOpen();
    BlockKey key = new BlockKey(parameter.id(), block);
    return blocks.versions().unchanged(key, since, version)
        && (version != 0 || blockOverlay.get(key) == null);
  }

  /**
   * A sealed version of a model.
   *
   * @param first parameter of the model
   * @throws Refusal VERSION_UNKNOWN if it does not exist
   */
  public synchronized SealedVersion seal(long first, long version) {
    requireOpen();
    return metadata.versions.require(first, version);
  }

  /** Log indexes at which the versions of a parameter's model were sealed, by version. */
  public synchronized Map<Long, Long> seals(long parameter) {
    requireOpen();
    return metadata.versions.byNumber(parameter);
  }

  /** Whether the log has deleted a version. */
  public synchronized boolean versionGone(long version) {
    requireOpen();
    return metadata.versions.deleted(version);
  }

  /** Computes the sums for a push's scale factors, part by part, without applying the push. */
  public synchronized List<SquaredNorms> measure(BlockPush push, Map<Long, ParameterRecord> known) {
    requireOpen();
    return blocks.update().measure(push, known, this::read);
  }

  /** The outcome of a push that would not be applied now; null if it would be. */
  public synchronized @Nullable Outcome rejection(Push push, @Nullable StepPart step) {
    requireOpen();
    return metadata.rejection(push, step);
  }

  /** Whether a push was applied, so that a repetition of it changes nothing. */
  public synchronized boolean applied(long session, long seq) {
    requireOpen();
    return metadata.sessions.rejection(session, seq) == Outcome.DUPLICATE;
  }

  /** Size of a table's rows: of those on disk, with what is not compacted yet, or in memory. */
  public long rowBytes(long table) {
    long inMemory;
    synchronized (this) {
      requireOpen();
      inMemory = rows.bytes(table);
    }
    return Math.max(inMemory, store.liveRows().bytes(table));
  }

  /** The same with the rows that are kept for versions: no version has more. */
  public long rowBytesWithKept(long table) {
    long inMemory;
    synchronized (this) {
      requireOpen();
      inMemory = rows.bytesWithKept(table);
    }
    return Math.max(inMemory, store.liveRows().bytesWithKept(table));
  }

  /** A parameter; null before its first push and after it was dropped. */
  public synchronized @Nullable ParameterRecord parameter(long id) {
    requireOpen();
    return metadata.parameters.get(id);
  }

  /** The parameters that pushes have named. */
  public synchronized List<ParameterRecord> parameters() {
    requireOpen();
    return List.copyOf(metadata.parameters.all());
  }

  /** Whether the log has dropped the parameters with these ids. */
  public synchronized boolean dropped(long first, long last) {
    requireOpen();
    return metadata.dropped.contains(first) && metadata.dropped.contains(last);
  }

  /** Changes to CHECKPOINTED models since their last checkpoint. */
  public Overlay overlay() {
    return overlay;
  }

  /**
   * Drops the overlay unless it belongs to this term: leadership has changed. Every pull asks for
   * it, on event loops too, so it does not wait for the lock if there is nothing to drop.
   *
   * @param unlessTerm negative if another server leads
   * @throws Refusal UNAVAILABLE if the overlay belongs to a later term
   */
  public void dropOverlay(long unlessTerm) {
    if (overlay.isOf(unlessTerm)) {
      return;
    }
    synchronized (this) {
      if (unusable == null) {
        overlay.enter(unlessTerm);
      }
    }
  }

  /** The rows of tables. */
  public ShardRows rows() {
    return rows;
  }

  /** How urgently {@link #beginFlush} should be called. */
  public synchronized FlushPressure pressure() {
    if (unusable != null) {
      return FlushPressure.NONE;
    }
    if (metadata.parameters.changedBytes() / RECORD_BYTES_PER_BLOCK > mostBlocks.getAsLong()) {
      return FlushPressure.NOW;
    }
    FlushPressure ofRows = rows.pressure();
    FlushPressure ofBlocks = blocks.cache().pressure();
    return ofRows.compareTo(ofBlocks) > 0 ? ofRows : ofBlocks;
  }

  /**
   * Starts a flush of the current state; null if it is on disk already. The shard continues while
   * {@link ShardFlush#run} writes; one flush at a time.
   */
  public synchronized @Nullable ShardFlush beginFlush() {
    return unusable != null || flushed.index == metadata.index
        ? null
        : ShardFlush.begin(store, metadata, blocks, rows, this::applied);
  }

  private synchronized AheadMark.Entry applied() {
    return new AheadMark.Entry(metadata.term, metadata.index);
  }

  /** Ends a flush. After a failed one, the state is as dirty as before. */
  public synchronized void endFlush(ShardFlush flush, boolean written) {
    flush.end(written, metadata, blocks, rows);
    countDirty();
    if (written) {
      flushed = new Flushed(flush.term(), flush.index());
    }
  }

  /** Index of the last applied entry; −1 before the first. */
  public synchronized long appliedIndex() {
    return metadata.index;
  }

  /** Term of the last applied entry. */
  public synchronized long appliedTerm() {
    return metadata.term;
  }

  /** Index of the state on disk; −1 before the first flush. */
  public long flushedIndex() {
    return flushed.index;
  }

  /** The last log entry of the state on disk; of index −1 before the first flush. */
  public record Flushed(long term, long index) {}

  /** Where the state on disk ends; needs no lock. */
  public Flushed flushed() {
    return flushed;
  }

  /** Index of the state in a store, without loading it; −1 if there is none. */
  public static long flushedIndexOf(ShardStore store) {
    return ShardMetadata.indexOf(store);
  }

  /** A checksum that is equal on replicas with equal state. Reads every block. */
  public synchronized long checksum() {
    requireOpen();
    return StateChecksum.of(metadata, blocks, rows, parameter -> stored(parameter, 64).rest());
  }

  /** A scan of the storage that parameters use, by ascending ids. */
  public StorageUsageScan count(List<Long> ids) {
    return new StorageUsageScan(this, blocks.cache(), rows, store, ids);
  }

  /** A cursor over the stored blocks of a parameter, which holds some so many at a time. */
  public StoredBlocks stored(ParameterRecord parameter, int pageBlocks) {
    return new StoredBlocks(this, blocks, parameter, pageBlocks);
  }

  /** Memory of blocks and rows, clean and dirty, overlay included. */
  public synchronized long memoryBytes() {
    return blocks.cache().bytes() + blockOverlay.bytes() + rows.bytes();
  }

  /** Frees memory above the budget, as far as disk has its content. */
  public synchronized void giveMemoryBack() {
    if (unusable == null) {
      blocks.cache().shrink();
      rows.shrink();
    }
  }

  /** Size of the blocks and rows that no flush has written yet; needs no lock. */
  public long dirtyBytes() {
    return dirtyBytes;
  }

  /** The same with the admission counts, which each flush writes whole. */
  public long nextFlushBytes() {
    return dirtyBytes + metadata.expiry.bytes();
  }

  /** Number of the shard. */
  public int shard() {
    return shard;
  }

  /**
   * Frees the memory; the store stays open. All later reads of the state are refused. A flush in
   * progress fails if it still has rows to copy, and {@link #endFlush} frees its blocks.
   */
  @Override
  public synchronized void close() {
    if (!closed) {
      closed = true;
      unusable = "was closed";
      overlay.clear();
      blocks.close();
      rows.close();
      metadata.close();
      countDirty();
    }
  }
}
