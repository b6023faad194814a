package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.RefCountedMemory;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.apache.ratis.thirdparty.com.google.protobuf.UnsafeByteOperations;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The external payload log of one shard: large entries, outside of Ratis's own log. It consists of
 * segments of records ({@link PayloadRecord}), written by one thread. Thread-safe.
 *
 * <p>A write completes when the record is as durable as the {@link FsyncPolicy} says. Writes that
 * arrive during an fsync share the next one. Ratis may write the entry that refers to a payload
 * first, so a killed process can leave an entry without its payload: see {@link PayloadRecovery}.
 *
 * <p>The file of a segment whose records are all before the log's first entry is reused: its blocks
 * are allocated, and the disk has no metadata to write. Each start begins a new segment, so nothing
 * is ever appended behind a torn record.
 */
final class PayloadLog implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(PayloadLog.class);

  /** Size at which the next segment begins; the largest record is less. */
  static final int SEGMENT_BYTES = 32 << 20;

  /**
   * Files kept for new segments: as many as the longest log has. An fsync takes a quarter longer
   * where the file grows.
   */
  private static final int MAX_SPARES = 64;

  /** Time without a write after which they are deleted. */
  private static final Duration IDLE = Duration.ofMinutes(5);

  /** Fsyncs a file. */
  interface Forcer {
    Forcer DISK = channel -> channel.force(false);

    void force(FileChannel channel) throws IOException;
  }

  private record Write(
      long term,
      long index,
      PayloadReference reference,
      ByteString payload,
      List<RefCountedMemory> memory,
      CompletableFuture<Void> done) {
    /** Ends the thread. */
    private static final Write END = task();

    /** Deletes files that are not needed. */
    private static final Write CLEAN = task();

    private static Write task() {
      return new Write(
          0, 0, new PayloadReference(0, 0), ByteString.EMPTY, List.of(), new CompletableFuture<>());
    }

    boolean hold() {
      return RefCountedMemory.tryRetain(memory);
    }

    void release() {
      memory.forEach(RefCountedMemory::release);
    }
  }

  private final GroupLog files;
  private final FsyncPolicy fsync;
  private final Duration interval;
  private final Duration idle;
  private final LongSupplier logStart;
  private final PayloadIndex index;
  private final LinkedBlockingQueue<Write> queue = new LinkedBlockingQueue<>();
  private final PayloadSegmentWriter segment;
  private final SyncMark.Writer mark;

  /** Incomplete writes by log index: a leader sends payloads before they are on its disk. */
  private final ConcurrentSkipListMap<Long, Write> unfinished = new ConcurrentSkipListMap<>();

  private final Thread thread;

  /** The last logged reason why spare files could not be deleted. */
  private String keptFor = "";

  private long epoch;
  private volatile @Nullable IOException failure;

  /** The last log index written, and the one up to which all payloads were fsynced. */
  private long last;

  private long fsynced;
  private boolean closed;

  /** The last record since the last fsync; null if there is none. */
  private PayloadIndex.@Nullable Location unsynced;

  private PayloadLog(
      GroupLog files,
      FsyncPolicy fsync,
      Duration interval,
      Duration idle,
      Forcer forcer,
      LongSupplier logStart,
      PayloadIndex index) {
    this.files = files;
    this.fsync = fsync;
    this.interval = interval;
    this.idle = idle;
    this.logStart = logStart;
    this.index = index;
    this.last = index.last();
    this.fsynced = last;
    this.segment = new PayloadSegmentWriter(fsync, forcer);
    this.mark = new SyncMark.Writer(files);
    this.thread =
        Thread.ofPlatform().name("payloads-" + files.directory()).daemon().unstarted(this::run);
  }

  /**
   * Opens the payload log of a group.
   *
   * @param interval longest time from a write to its fsync under {@link FsyncPolicy#INTERVAL}
   * @param logStart first index that Ratis's log still has; payloads before it may be deleted
   */
  static PayloadLog open(
      GroupLog files, FsyncPolicy fsync, Duration interval, Forcer forcer, LongSupplier logStart)
      throws IOException {
    return open(files, fsync, interval, IDLE, forcer, logStart);
  }

  static PayloadLog open(
      GroupLog files,
      FsyncPolicy fsync,
      Duration interval,
      Duration idle,
      Forcer forcer,
      LongSupplier logStart)
      throws IOException {
    FileUtil.createDirectories(files.payloads());
    PayloadLog opened =
        new PayloadLog(files, fsync, interval, idle, forcer, logStart, PayloadIndex.scan(files));
    opened.thread.start();
    return opened;
  }

  /**
   * Writes the payload of an entry; completes when it is as durable as the policy says.
   *
   * @param memory outside the heap that backs the payload; retained until it is written
   */
  CompletableFuture<Void> write(
      long term,
      long index,
      PayloadReference reference,
      ByteString payload,
      List<RefCountedMemory> memory) {
    Write write = new Write(term, index, reference, payload, memory, new CompletableFuture<>());
    synchronized (queue) {
      if (closed) {
        return CompletableFuture.failedFuture(new IOException("the payload log is closed"));
      }
      if (!write.hold()) {
        throw new IllegalStateException("the payload of index %d was freed".formatted(index));
      }
      unfinished.put(index, write);
      queue.add(write);
    }
    return write.done;
  }

  /** Completes once the payloads up to a log index are as durable as the policy says. */
  CompletableFuture<Void> flush(long index) {
    Map.Entry<Long, Write> latest = unfinished.floorEntry(index);
    if (latest != null) {
      return latest.getValue().done; // They complete in order.
    }
    IOException lost = failure;
    return lost == null
        ? CompletableFuture.completedFuture(null)
        : CompletableFuture.failedFuture(lost);
  }

  /**
   * Reads the payload of an entry.
   *
   * @throws IOException if it is missing or damaged
   */
  ByteString read(long term, long index, PayloadReference reference) throws IOException {
    Write write = unfinished.get(index);
    if (write != null && write.term == term && write.reference.equals(reference) && write.hold()) {
      try {
        return write.memory.isEmpty()
            ? write.payload
            : UnsafeByteOperations.unsafeWrap(write.payload.toByteArray());
      } finally {
        write.release();
      }
    }
    return this.index.read(term, index, reference);
  }

  private void run() {
    List<Write> batch = new ArrayList<>();
    for (boolean open = true; open; ) {
      batch.clear();
      take(batch);
      open = !batch.remove(Write.END);
      if (batch.removeAll(List.of(Write.CLEAN))) {
        clean();
      }
      try {
        write(batch);
        batch.forEach(write -> write.done.complete(null));
      } catch (IOException | RuntimeException e) {
        fail(batch, e);
      }
    }
    try (segment;
        mark) {
      if (fsync != FsyncPolicy.NEVER && failure == null) {
        force();
      }
    } catch (IOException e) {
      logger.warn("a payload segment could not be closed", e);
    }
  }

  private void clean() {
    try {
      for (Path spare : recycle()) {
        Files.delete(spare);
      }
      keptFor = "";
    } catch (IOException | RuntimeException e) {
      if (!e.toString().equals(keptFor)) { // each flush that fails asks for their space
        keptFor = e.toString();
        logger.warn("spare files in {} are kept: {}", files.payloads(), keptFor);
      }
    }
  }

  /** Waits for writes; under INTERVAL until the next fsync is due. */
  private void take(List<Write> batch) {
    try {
      Write first;
      if (fsync == FsyncPolicy.INTERVAL && segment.dirty() && failure == null) {
        long due = segment.dirtySince() + interval.toNanos() - System.nanoTime();
        first = queue.poll(Math.max(due, 0), TimeUnit.NANOSECONDS);
      } else {
        first =
            Objects.requireNonNullElse(
                queue.poll(idle.toNanos(), TimeUnit.NANOSECONDS), Write.CLEAN);
      }
      if (first != null) {
        batch.add(first);
        queue.drainTo(batch);
      }
    } catch (InterruptedException e) {
      throw new IllegalStateException("the thread of a payload log is never interrupted", e);
    }
  }

  private void fail(List<Write> batch, Exception e) {
    if (failure == null) {
      failure = e instanceof IOException io ? io : new IOException(e);
      logger.error("{} can't be written; the log refuses all writes now", files.payloads(), e);
    }
    IOException cause = failure;
    batch.forEach(this::finish);
    batch.forEach(write -> write.done.completeExceptionally(cause));
  }

  private void write(List<Write> batch) throws IOException {
    if (failure != null) {
      throw failure;
    }
    for (Write write : batch) {
      append(write);
    }
    segment.flush();
    boolean due =
        switch (fsync) {
          case ALWAYS -> true;
          case INTERVAL -> System.nanoTime() - segment.dirtySince() >= interval.toNanos();
          case NEVER -> false;
        };
    if (due) {
      force();
    }
    batch.forEach(this::finish);
  }

  private void finish(Write write) {
    unfinished.remove(write.index, write);
    write.release();
  }

  private void append(Write write) throws IOException {
    if (!segment.fits(PayloadRecord.length(write.reference))) {
      roll();
    }
    PayloadRecord head =
        new PayloadRecord(
            epoch, write.term, write.index, write.reference, completeIndex(write.index));
    last = write.index;
    // At once, or a later roll of this batch would take the segment for empty, and reuse it. Until
    // the write is finished, readers get the payload from memory.
    unsynced = new PayloadIndex.Location(files.payloadSegment(epoch), segment.position(), head);
    index.add(unsynced);
    segment.append(head, write.payload);
  }

  /**
   * Index up to which payloads are on disk if that of an index is: no more than were fsynced.
   * Others reach the disk in any order, and a loss of power must not look like damage.
   */
  private long completeIndex(long index) {
    fsynced = Math.min(fsynced, index - 1); // The log may have been truncated.
    return fsynced;
  }

  private void force() throws IOException {
    segment.force();
    fsynced = last;
    if (unsynced != null) {
      mark.set(unsynced);
      unsynced = null;
    }
  }

  /** Begins the next segment, in a spare file if there is one. */
  private void roll() throws IOException {
    segment.flush();
    if (fsync != FsyncPolicy.NEVER) {
      force();
    }
    segment.close();
    List<Path> spares = recycle();
    epoch = index.nextEpoch();
    Path file = files.payloadSegment(epoch);
    if (!spares.isEmpty()) {
      Files.move(spares.getFirst(), file);
    }
    segment.begin(file);
    index.begin(epoch);
    if (fsync != FsyncPolicy.NEVER) {
      FileUtil.force(files.payloads());
    }
  }

  /** Keeps the files of segments that the log no longer needs, up to a limit; all that are kept. */
  private List<Path> recycle() throws IOException {
    List<Path> spares = new ArrayList<>();
    for (Path file : FileUtil.list(files.payloads())) {
      if (GroupLog.SPARE.matcher(String.valueOf(file.getFileName())).matches()) {
        spares.add(file);
      }
    }
    for (long old : index.removeBefore(logStart.getAsLong())) {
      Path segment = files.payloadSegment(old);
      if (spares.size() < MAX_SPARES && Files.exists(segment)) {
        spares.add(Files.move(segment, files.spare(old)));
      } else {
        Files.deleteIfExists(segment);
      }
      index.forget(old);
    }
    return spares;
  }

  /** Deletes the files that are kept for new segments, soon: others need their space. */
  void deleteSpares() {
    synchronized (queue) {
      if (!closed) {
        queue.add(Write.CLEAN);
      }
    }
  }

  /** Writes what is queued, and closes the files. */
  @Override
  public void close() {
    synchronized (queue) {
      if (closed) {
        return;
      }
      closed = true;
      queue.add(Write.END);
    }
    try {
      thread.join();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
