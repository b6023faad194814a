package io.tensorhold.server.app;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.sink.DiskClaims;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Whether the disk is too full for writes.
 *
 * <p>A replica whose log meets a full disk leaves its group until there is space. So writes are
 * refused while less than a reserve is free, and accepted again once a quarter more than the
 * reserve is free. Those that were accepted before may use half of the reserve.
 */
final class DiskSpaceMonitor implements BooleanSupplier, DiskClaims {
  private static final Logger log = LoggerFactory.getLogger(DiskSpaceMonitor.class);
  private static final long CHECK_NANOS = 200_000_000L;

  private final LongSupplier free;
  private final LongSupplier checkpoints;
  private final long reserve;
  private volatile boolean full;
  private final long checkNanos;
  private volatile long checkedAt;

  /** Bytes of all claims so far, and of those that have ended. */
  private final AtomicLong claimed = new AtomicLong();

  private final AtomicLong released = new AtomicLong();

  /** What {@link #claimed} may reach, as of the last check. */
  private volatile long claimable;

  /**
   * A monitor of a disk.
   *
   * @param free bytes that are left once all is flushed. A shard that can't flush applies no more
   *     entries when its memory is full, not even deletions
   * @param checkpoints bytes that acknowledged pushes will take which are not logged yet
   */
  DiskSpaceMonitor(LongSupplier free, LongSupplier checkpoints, long reserve) {
    this(free, checkpoints, reserve, CHECK_NANOS);
  }

  DiskSpaceMonitor(LongSupplier free, LongSupplier checkpoints, long reserve, long checkNanos) {
    this.free = free;
    this.checkpoints = checkpoints;
    this.reserve = reserve;
    this.checkNanos = checkNanos;
    this.checkedAt = System.nanoTime() - checkNanos;
  }

  @Override
  public boolean getAsBoolean() {
    if (System.nanoTime() - checkedAt >= checkNanos) {
      check();
    }
    return full;
  }

  /** An entry that is alone passes unless the disk is full: the reserve may be small. */
  @Override
  public void claim(long bytes) {
    long before = claimed.getAndAdd(bytes);
    if (before + bytes <= claimable) {
      return;
    }
    check();
    if (before + bytes > claimable && (full || before > released.get())) {
      release(bytes);
      throw new Refusal(
              Reason.DISK_FULL, "the server's disk has no space for more writes at this moment")
          .with("limit-name", "disk-reserve")
          .with("retry", true);
    }
  }

  @Override
  public void release(long bytes) {
    released.addAndGet(bytes);
  }

  private synchronized void check() {
    long ended = released.get(); // first: what ends later may be in `left`, and counts twice
    long left = free.getAsLong();
    claimable = ended + left - reserve / 2;
    long now = left - checkpoints.getAsLong();
    boolean was = full;
    full = was ? now < reserve + reserve / 4 : now < reserve;
    checkedAt = System.nanoTime();
    if (full != was) {
      log.warn(
          full
              ? "the disk is full: {} bytes free once all is flushed, reserve {}; writes go to"
                  + " servers that have space, or are refused"
              : "the disk has space again: {} bytes free, reserve {}; writes are taken",
          now,
          reserve);
    }
  }
}
