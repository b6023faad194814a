package io.tensorhold.client.archive;

import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Who is at work in an archive: any number who write checkpoints, or one who deletes them.
 *
 * <p>Each writes an object of its own and then looks for those of others: of two who come at once
 * one at least sees the other. Who lives writes a new one every minute. One that is ten minutes
 * older than the looker's own, by the store's clock, was left behind by a killed process, and is
 * deleted. Who was only asleep finds out by that, in {@link #requireHeld}, before its work counts.
 */
final class ArchiveLock implements Closeable {
  static final String FOLDER = "locks/";
  private static final String DELETE = FOLDER + "delete-";
  private static final String WRITE = FOLDER + "write-";
  private static final Pattern NAME =
      Pattern.compile("(" + WRITE + "|" + DELETE + ")[0-9a-f]+-\\d+");
  private static final Duration LEFT_BEHIND = Duration.ofMinutes(10);
  private static final long RENEWAL_SECONDS = 60;
  private static final long PAUSE_MILLIS = 500;
  private static final long LISTED_MILLIS = 30_000;
  private static final long RECHECK_MILLIS = 1000;
  private static final Logger logger = LoggerFactory.getLogger(ArchiveLock.class);

  private final ObjectStore store;
  private final boolean alone;
  private final String mine;
  private final ScheduledExecutorService renewals =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().daemon().name("archive-lock").factory());
  private int number;
  private boolean lost;
  private boolean closed;

  /** When {@link #deleteWhileHeld} last checked, by the wall clock, which counts a suspension. */
  private long checkedMillis;

  private ArchiveLock(ObjectStore store, boolean alone) throws IOException {
    this.store = store;
    this.alone = alone;
    long id = ThreadLocalRandom.current().nextLong();
    this.mine = "%s%016x-".formatted(alone ? DELETE : WRITE, id);
    create(number);
    var _ =
        renewals.scheduleWithFixedDelay(
            this::renew, RENEWAL_SECONDS, RENEWAL_SECONDS, TimeUnit.SECONDS);
  }

  /** Of one who writes a checkpoint; waits for one who deletes. */
  static ArchiveLock write(ObjectStore store) throws IOException {
    ArchiveLock lock = new ArchiveLock(store, false);
    try {
      while (lock.other() != null) {
        Thread.sleep(PAUSE_MILLIS);
      }
      return lock;
    } catch (InterruptedException e) {
      lock.close();
      Thread.currentThread().interrupt();
      throw new IOException("interrupted", e);
    } catch (Throwable e) {
      lock.close();
      throw e;
    }
  }

  /**
   * Of one who deletes.
   *
   * @throws ArchiveException if others are at work
   */
  static ArchiveLock delete(ObjectStore store) throws IOException {
    ArchiveLock lock = new ArchiveLock(store, true);
    try {
      String other = lock.other();
      if (other != null) {
        throw new ArchiveException(
            store.toString(),
            "%s there (%s): try again later"
                .formatted(
                    other.startsWith(WRITE)
                        ? "a checkpoint is being written"
                        : "checkpoints are being deleted",
                    other));
      }
      return lock;
    } catch (Throwable e) {
      lock.close();
      throw e;
    }
  }

  /** Writes an object of this lock, and waits for a store that lists objects late. */
  private void create(int next) throws IOException {
    store.create(mine + next, owner());
    for (long pause = 50; pause < LISTED_MILLIS && store.list(mine + next).isEmpty(); pause *= 2) {
      LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(pause));
    }
  }

  private static ByteBuffer owner() {
    String text = "pid " + ProcessHandle.current().pid();
    return ByteBuffer.wrap(text.getBytes(StandardCharsets.UTF_8));
  }

  /** The lock of another that this one can't be beside; those left behind are deleted first. */
  private synchronized @Nullable String other() throws IOException {
    List<ObjectStore.Entry> all =
        store.list(FOLDER).stream().filter(entry -> NAME.matcher(entry.name()).matches()).toList();
    Instant now =
        all.stream()
            .filter(entry -> entry.name().startsWith(mine))
            .map(ObjectStore.Entry::written)
            .max(Instant::compareTo)
            .orElse(Instant.EPOCH); // without the store's time, nobody is taken for dead
    boolean deleted = false;
    for (ObjectStore.Entry entry : all) {
      if (!entry.name().startsWith(mine) && (alone || entry.name().startsWith(DELETE))) {
        if (entry.written().isAfter(now.minus(LEFT_BEHIND))) {
          return entry.name();
        }
        store.delete(entry.name());
        deleted = true;
      }
    }
    return deleted ? other() : null; // one that woke up has written another
  }

  private synchronized void renew() {
    if (closed || lost) {
      return;
    }
    try {
      create(number + 1);
      lost = store.list(mine + number).isEmpty();
      store.delete(mine + number++);
    } catch (IOException | RuntimeException e) { // which would end the renewals
      logger.warn("{}: {}", this, e.getMessage()); // the next time is soon enough
    }
  }

  /**
   * Makes sure that nobody has taken this one for dead.
   *
   * @throws ArchiveException if one has, and may have deleted what is counted on
   */
  synchronized void requireHeld() throws IOException {
    if (lost || store.list(mine + number).isEmpty()) {
      throw new ArchiveException(
          store.toString(),
          "this process was silent for so long that its work was taken for given up: try again");
    }
  }

  /**
   * Deletes an object, after {@link #requireHeld} unless that passed within the last second.
   *
   * @throws ArchiveException if the lock is lost: a new checkpoint may use the object
   */
  void deleteWhileHeld(String name) throws IOException {
    synchronized (this) {
      long now = System.currentTimeMillis();
      if (Math.abs(now - checkedMillis) > RECHECK_MILLIS) {
        requireHeld();
        checkedMillis = now;
      }
    }
    store.delete(name);
  }

  @Override
  public synchronized void close() {
    closed = true;
    renewals.shutdown();
    try {
      store.delete(mine + number);
    } catch (IOException e) {
      logger.warn("{} holds up others for ten minutes: {}", this, e.getMessage());
    }
  }

  @Override
  public String toString() {
    return store + "/" + mine + number;
  }
}
