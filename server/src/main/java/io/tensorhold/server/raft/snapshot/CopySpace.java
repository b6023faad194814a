package io.tensorhold.server.raft.snapshot;

import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.function.LongSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Disk space for snapshots that are being downloaded: what is free beyond the reserve for the logs.
 * Each copy reserves what it has yet to write, so that it does not begin if it can't end. The
 * catalog is small, and no server can do without it: it may use the reserve.
 */
final class CopySpace {
  private static final Logger log = LoggerFactory.getLogger(CopySpace.class);

  /** Time after which the other server is asked again how large the copy is now. */
  private static final long ASK_NANOS = Duration.ofSeconds(30).toNanos();

  /** Time after which nobody wants a copy any more that was refused. */
  private static final long WANTED_NANOS = 4 * ASK_NANOS;

  /** What even an empty database may take more than another. */
  private static final long SLACK_BYTES = 1 << 20;

  /** Thrown if a copy does not fit. */
  static final class NoSpaceException extends IOException {
    private static final long serialVersionUID = 1;

    NoSpaceException(String message) {
      super(message);
    }
  }

  /**
   * A copy that does not fit.
   *
   * @param former bytes that are free once the replica's present database is deleted
   */
  private record Refused(long bytes, long former, long at) {
    boolean isRecent() {
      return System.nanoTime() - at < ASK_NANOS;
    }
  }

  /** A copy that is being written, with what a broken transfer left of it. */
  private record Copy(long bytes, long written) {
    long left() {
      return Math.max(0, bytes - written);
    }
  }

  private final LongSupplier available;

  /** By shard. */
  private final Map<Integer, Copy> copies = new HashMap<>();

  private final Map<Integer, Refused> refused = new HashMap<>();

  /**
   * The space of a disk.
   *
   * @param available bytes that are free beyond the reserve
   */
  CopySpace(LongSupplier available) {
    this.available = available;
  }

  /** Whether a copy has failed for lack of space. */
  static boolean causes(Throwable failure) {
    return failure instanceof NoSpaceException
        || (failure.getCause() != null && causes(failure.getCause()));
  }

  /** Whether a copy takes no more than the database that it replaces: it needs no reserve then. */
  static boolean fitsInPlace(long bytes, long former) {
    return bytes <= former + SLACK_BYTES;
  }

  /** Bytes for more copies. */
  synchronized long free() {
    return Math.max(0, unreserved());
  }

  /** Bytes that the copies lack which were refused. */
  synchronized long missing() {
    long now = System.nanoTime();
    refused.values().removeIf(copy -> now - copy.at > WANTED_NANOS);
    long wanted = refused.values().stream().mapToLong(Refused::bytes).sum();
    return Math.max(0, wanted - free());
  }

  /** Whether a copy is needed, and was refused. */
  synchronized boolean refuses(int shard) {
    return missing() > 0 && refused.containsKey(shard);
  }

  /** Whether a copy was refused lately that fits in the place of the replica's database alone. */
  synchronized boolean hasPlace(int shard) {
    Refused copy = refused.get(shard);
    long free = unreserved();
    return copy != null
        && copy.isRecent()
        && copy.bytes > free
        && (copy.bytes <= free + copy.former || fitsInPlace(copy.bytes, copy.former));
  }

  /**
   * Fails if a copy was refused lately, and would be again.
   *
   * @param replaces as for {@link #reserve}
   */
  synchronized void requireFor(int shard, boolean replaces) throws NoSpaceException {
    Refused copy = refused.get(shard);
    if (copy != null && copy.isRecent() && copy.bytes > free() && !(replaces && hasPlace(shard))) {
      throw noSpace(shard, copy.bytes, free());
    }
  }

  /**
   * Reserves what a copy has yet to write.
   *
   * @param bytes that it takes in all
   * @param written how many of them are on the disk
   * @param former bytes that are free once the replica's present database is deleted
   * @param replaces whether that may be deleted first
   * @return whether it has to be
   * @throws NoSpaceException if the copy does not fit: what is written is to be deleted
   */
  synchronized boolean reserve(int shard, long bytes, long written, long former, boolean replaces)
      throws NoSpaceException {
    return reserve(shard, new Copy(bytes, written), former, replaces);
  }

  private boolean reserve(int shard, Copy copy, long former, boolean replaces)
      throws NoSpaceException {
    copies.remove(shard);
    long free = unreserved();
    boolean fits = shard == ReplicaSnapshot.CATALOG || copy.left() <= free;
    if (!fits && replaces && fitsInPlace(copy.left(), former)) {
      refused.remove(shard);
      return true;
    }
    if (!fits && !(replaces && copy.left() <= free + former)) {
      NoSpaceException failure = noSpace(shard, copy.bytes, Math.max(0, free + copy.written));
      if (refused.put(shard, new Refused(copy.bytes, former, System.nanoTime())) == null) {
        log.warn(failure.getMessage());
      }
      throw failure;
    }
    refused.remove(shard);
    copies.put(shard, copy);
    return !fits;
  }

  /** Notes that a copy has written some of its bytes; others may have taken space meanwhile. */
  synchronized void written(int shard, int bytes) throws NoSpaceException {
    Copy copy = copies.get(shard);
    if (copy != null) {
      var _ = reserve(shard, new Copy(copy.bytes, copy.written + bytes), 0, false);
    }
  }

  /** Gives back what a copy has reserved, at its end. */
  synchronized void release(int shard) {
    copies.remove(shard);
  }

  /** Forgets that a copy was refused. */
  synchronized void forget(int shard) {
    refused.remove(shard);
  }

  private long unreserved() {
    return available.getAsLong() - copies.values().stream().mapToLong(Copy::left).sum();
  }

  private NoSpaceException noSpace(int shard, long bytes, long free) {
    return new NoSpaceException(
        "shard %d can't be copied to this server: it needs %d MiB, and its disk has %d MiB free beyond disk.reserve; make space there"
            .formatted(shard, (bytes >> 20) + 1, free >> 20));
  }
}
