package io.tensorhold.server.shard.command;

import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.wire.WireLimits;
import java.lang.foreign.MemorySegment;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** A decoded command of a shard's log; {@link EntryFormat} specifies its bytes. */
@SuppressWarnings("ArrayRecordComponent") // arrays are read in loops, and never changed
public sealed interface Command {
  /** Updates blocks; {@code step} is null if the push belongs to no training step. */
  record PushBlocks(BlockPush push, @Nullable StepPart step) implements Command {}

  /** Updates rows; {@code step} is null if the push belongs to no training step. */
  record PushRows(RowPush push, @Nullable StepPart step) implements Command {}

  /** Makes a session the holder of a rank. */
  record Claim(long model, int rank, long session, boolean together, long base)
      implements Command {}

  /** Sets the progress of a CHECKPOINTED model's ranks to that of the checkpoint. */
  record Steps(long model, byte[] steps) implements Command {}

  /** Changes nothing: every replica computes its checksum at this index. */
  record Compare() implements Command {}

  /** Adds a parameter, which later pushes may name. */
  record Register(ParameterRecord parameter) implements Command {}

  /** Removes the parameters with the ids from first to last. */
  record Drop(long first, long last) implements Command {}

  /** Writes a whole block of a checkpoint. */
  record Put(long parameter, int block, MemorySegment bytes) implements Command {}

  /** Marks pushes as applied that a checkpoint contains. */
  record Pushes(List<AppliedPushes> applied) implements Command {}

  /** Copies a range of blocks that a fork still reads from a version of its parent. */
  record Take(long parameter, long version, int from, int to) implements Command {}

  /**
   * Copies rows that a fork inherits to the fork.
   *
   * @param keys in strictly ascending order
   */
  record TakeRows(long table, long[] keys) implements Command {}

  /** Expires sessions that have ended, or that the leader's overlay has expired. */
  record Forget(List<SessionRange> sessions) implements Command {}

  /** Records the time at which the leader made the entry. */
  record Time(long millis) implements Command {}

  /**
   * Writes whole rows of a checkpoint.
   *
   * @param keys in strictly ascending order
   * @param rows in the layout of {@code RowLayout}, one after another
   */
  record PutRows(long table, long[] keys, MemorySegment rows) implements Command {}

  /**
   * Evicts rows that the leader has selected. A row that has changed since is skipped; a live row
   * becomes a tombstone, and a tombstone is removed.
   *
   * @param forgotten tombstones of the table up to this log index may be missing from now on
   * @param keys in strictly ascending order
   * @param indexes log index of each row's last update when it was selected
   */
  record EvictRows(long table, long forgotten, long[] keys, long[] indexes) implements Command {
    /** Maximum number of rows in one command. */
    public static final int MOST = WireLimits.MESSAGE_ROWS / 4;
  }

  /**
   * Seals or deletes a version of a model on one shard.
   *
   * @param version number, ascending in the cluster
   * @param first parameter of the model
   * @param last parameter of the model
   */
  record VersionChange(Kind kind, long version, long first, long last) implements Command {
    /** Kinds of changes; ids are in the log: do not change them. */
    public enum Kind {
      /** As releases up to 0.2 seal: whatever is assigned afterwards counts as a change. */
      SEAL(1),
      /** Deletes the version, with all that only this version reaches. */
      DELETE(2),
      /**
       * Assigning a block or row the weights that it has does not change it, until the next seal.
       */
      SEAL_COMPARING(3),
      /** As {@link #SEAL}, but of the model's steps the version keeps only the counters. */
      SEAL_COUNTERS(4),
      /** The same for {@link #SEAL_COMPARING}. */
      SEAL_COUNTERS_COMPARING(5);

      final int id;

      Kind(int id) {
        this.id = id;
      }

      static Kind ofId(int id) {
        for (Kind kind : values()) {
          if (kind.id == id) {
            return kind;
          }
        }
        throw new IllegalArgumentException("version change: value=%d known=1..5".formatted(id));
      }
    }

    /** Makes the current state of the model the version. */
    public static VersionChange seal(long version, long first, long last) {
      return new VersionChange(Kind.SEAL_COMPARING, version, first, last);
    }

    /** Deletes the version. */
    public static VersionChange delete(long version, long first, long last) {
      return new VersionChange(Kind.DELETE, version, first, last);
    }

    /** Whether it makes a version. */
    public boolean seals() {
      return kind != Kind.DELETE;
    }

    /** Whether assigning the weights that a block or row has is no change after this seal. */
    public boolean comparing() {
      return kind == Kind.SEAL_COMPARING || kind == Kind.SEAL_COUNTERS_COMPARING;
    }

    /** Whether the version keeps only the counters of the model's steps. */
    public boolean countersOnly() {
      return kind == Kind.SEAL_COUNTERS || kind == Kind.SEAL_COUNTERS_COMPARING;
    }

    /** Whether a parameter belongs to the model. */
    public boolean covers(long parameter) {
      return Long.compareUnsigned(first, parameter) <= 0
          && Long.compareUnsigned(parameter, last) <= 0;
    }
  }

  /**
   * Applied pushes of one session.
   *
   * @param low low-water mark: all pushes with smaller numbers were acknowledged or abandoned
   * @param seqs numbers of the applied pushes at or above the mark
   */
  record AppliedPushes(long session, long low, long[] seqs) {
    /** Size in the log. */
    public int bytes() {
      return 8 + 8 + 4 + 8 * seqs.length;
    }
  }

  /** Consecutive sessions of one group, by {@link SessionNumber#place}; both ends included. */
  record SessionRange(long first, long last) {
    /** A single session, which must not be plain. */
    public static SessionRange of(long session) {
      long place = SessionNumber.place(session);
      return new SessionRange(place, place);
    }
  }
}
