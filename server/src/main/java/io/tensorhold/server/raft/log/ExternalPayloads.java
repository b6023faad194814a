package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.RefCountedMemory;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.NavigableSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.function.Predicate;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.protocol.RaftClientRequest;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.RaftLog;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.apache.ratis.thirdparty.com.google.protobuf.UnsafeByteOperations;
import org.jspecify.annotations.Nullable;

/**
 * Ratis's interface to the external payload log of one shard: large entries go to a {@link
 * PayloadLog}, and Ratis's own log has a {@link PayloadReference} to each.
 *
 * <p>Ratis writes a payload and the entry that refers to it in parallel, and acknowledges both
 * together. Until an entry is applied, the leader's transaction holds the payload, and a follower
 * may have it in {@link ReceivedPayloads}. Otherwise it is read from its segment.
 *
 * <p>Entries that this server appends are backed by reference-counted memory outside the heap. It
 * is freed once they are applied here and written, so a later reader has to hold it.
 */
public final class ExternalPayloads implements StateMachine.DataApi, AutoCloseable {
  private final FsyncPolicy fsync;
  private final Duration interval;
  private final PayloadLog.Forcer forcer;
  private final boolean enabled;
  private final ReceivedPayloads received;

  /** Indexes that are not acknowledged before an fsync, under a policy that would allow it. */
  private final NavigableSet<Long> toSync = new ConcurrentSkipListSet<>();

  /** The term in which the log was last synced for a group's members, and their entry's index. */
  private volatile @Nullable TermIndex syncedMembers;

  private volatile @Nullable PayloadLog log;
  private volatile @Nullable GroupLog written;
  private volatile StateMachine.DataApi segments = StateMachine.DataApi.DEFAULT;

  /**
   * The payloads of a shard, not opened yet.
   *
   * @param interval longest time from a write to its fsync under {@link FsyncPolicy#INTERVAL}
   * @param enabled whether large entries are written to the payload log; those in it are read
   *     either way
   */
  public ExternalPayloads(FsyncPolicy fsync, Duration interval, boolean enabled, LogHeap heap) {
    this(fsync, interval, PayloadLog.Forcer.DISK, enabled, heap);
  }

  ExternalPayloads(
      FsyncPolicy fsync,
      Duration interval,
      PayloadLog.Forcer forcer,
      boolean enabled,
      LogHeap heap) {
    this.fsync = fsync;
    this.interval = interval;
    this.forcer = forcer;
    this.enabled = enabled;
    this.received = new ReceivedPayloads(heap);
  }

  /** Opens the payload log in a group's directory; does nothing if it is open. */
  public void open(RaftServer server, RaftGroupId group, Path directory) throws IOException {
    if (log == null) {
      GroupLog files = new GroupLog(directory);
      segments =
          fsync == FsyncPolicy.ALWAYS ? new SegmentNames(files) : StateMachine.DataApi.DEFAULT;
      log = PayloadLog.open(files, fsync, interval, forcer, () -> logStart(server, group, files));
      written = fsync == FsyncPolicy.ALWAYS ? null : files;
      toSync.add(0L); // what an earlier process has left to the system's cache
    }
  }

  /**
   * First index that may be read: what Ratis has in memory, and what its files still hold. Of a log
   * that a copy of the database has emptied, it is the next one.
   *
   * <p>It must not take the log's lock, as {@code getNextIndex} does: Ratis holds that while it
   * waits for space in its writer's queue, and the writer waits for payloads.
   */
  private static long logStart(RaftServer server, RaftGroupId group, GroupLog files) {
    try {
      RaftLog entries = server.getDivision(group).getRaftLog();
      long next = entries.getLastCommittedIndex() + 1;
      long start = entries.getStartIndex();
      return start == RaftLog.INVALID_LOG_INDEX && RatisSegment.list(files).isEmpty()
          ? next
          : Math.min(start, GroupLogs.firstIndex(files));
    } catch (IOException | IllegalStateException notOpen) {
      return 0;
    }
  }

  private PayloadLog log() {
    PayloadLog open = log;
    if (open == null) {
      throw new IllegalStateException("the payload log is not open");
    }
    return open;
  }

  /** The transaction of a request, with a large entry as external payload. */
  public TransactionContext start(StateMachine machine, RaftClientRequest request) {
    if (fsync != FsyncPolicy.ALWAYS) {
      toSync.add(0L); // a successor may commit it with this server's acknowledgement
    }
    ByteString entry = request.getMessage().getContent();
    TransactionContext.Builder transaction =
        TransactionContext.newBuilder().setStateMachine(machine).setClientRequest(request);
    EntryMessage own = request.getMessage() instanceof EntryMessage message ? message : null;
    if (enabled && entry.size() >= PayloadReference.MIN_BYTES) {
      transaction
          .setLogData(
              (own == null
                      ? PayloadReference.to(entry)
                      : new PayloadReference(entry.size(), own.checksum().getAsInt()))
                  .toByteString())
          .setStateMachineData(entry)
          .setStateMachineContext(own);
    } else if (own != null && !own.memory().isEmpty()) {
      transaction.setLogData(copy(entry)); // Ratis caches it for any time
    }
    return transaction.build();
  }

  private static ByteString copy(ByteString bytes) {
    return UnsafeByteOperations.unsafeWrap(bytes.toByteArray());
  }

  /** The memory outside the heap that backs a transaction's payload. */
  private static List<RefCountedMemory> memory(@Nullable TransactionContext transaction) {
    return transaction != null && transaction.getStateMachineContext() instanceof EntryMessage own
        ? own.memory()
        : List.of();
  }

  /** The bytes of a committed entry; each buffer has whole commands. */
  public List<ByteBuffer> entryOf(TransactionContext transaction) {
    if (transaction.getStateMachineContext() instanceof EntryMessage own) {
      return own.content().asReadOnlyByteBufferList();
    }
    LogEntryProto entry = transaction.getLogEntry();
    ByteString cached = received.take(entry.getTerm(), entry.getIndex());
    ByteString bytes = entry.getStateMachineLogEntry().getLogData();
    PayloadReference reference = PayloadReference.of(bytes);
    if (reference != null) {
      try {
        bytes = cached != null ? cached : log().read(entry.getTerm(), entry.getIndex(), reference);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }
    return List.of(bytes.asReadOnlyByteBuffer());
  }

  /** The payload that came with an entry; empty if there is none, or it was dropped since. */
  private static ByteString payload(LogEntryProto entry) {
    StateMachineLogEntryProto body = entry.getStateMachineLogEntry();
    return body.getStateMachineEntry().getStateMachineData();
  }

  private static PayloadReference reference(LogEntryProto entry) {
    PayloadReference reference = PayloadReference.of(entry.getStateMachineLogEntry().getLogData());
    if (reference == null) {
      throw new IllegalArgumentException(
          "log index %d has a payload and no reference to it".formatted(entry.getIndex()));
    }
    return reference;
  }

  @Override
  public CompletableFuture<ByteString> read(
      LogEntryProto entry, @Nullable TransactionContext transaction) {
    if (transaction != null && transaction.getLogEntry() != null) {
      ByteString payload = payload(transaction.getLogEntry());
      List<RefCountedMemory> memory = memory(transaction);
      if (!payload.isEmpty() && RefCountedMemory.tryRetain(memory)) {
        try {
          return CompletableFuture.completedFuture(memory.isEmpty() ? payload : copy(payload));
        } finally {
          memory.forEach(RefCountedMemory::release);
        }
      }
    }
    try {
      return CompletableFuture.completedFuture(
          log().read(entry.getTerm(), entry.getIndex(), reference(entry)));
    } catch (IOException | RuntimeException e) {
      return CompletableFuture.failedFuture(e);
    }
  }

  @Override
  public CompletableFuture<?> write(LogEntryProto entry, @Nullable TransactionContext transaction) {
    if (transaction == null || transaction.getClientRequest() == null) {
      received.add(entry.getTerm(), entry.getIndex(), payload(entry));
    }
    return log()
        .write(
            entry.getTerm(),
            entry.getIndex(),
            reference(entry),
            payload(entry),
            memory(transaction));
  }

  @Override
  public CompletableFuture<Void> flush(long index) {
    CompletableFuture<Void> named = segments.flush(index);
    return named.isCompletedExceptionally() ? named : log().flush(index);
  }

  /**
   * Notes an entry that a follower logs.
   *
   * @param mustLast whether an entry has to outlast a loss of power, whatever the policy says
   */
  public void follow(LogEntryProto entry, Predicate<List<ByteBuffer>> mustLast) {
    if (fsync != FsyncPolicy.ALWAYS) {
      ByteString inside = entry.getStateMachineLogEntry().getLogData();
      ByteString bytes = PayloadReference.of(inside) == null ? inside : payload(entry);
      if (!bytes.isEmpty() && mustLast.test(List.of(bytes.asReadOnlyByteBuffer()))) {
        toSync.add(entry.getIndex());
      }
    }
  }

  /** Makes the log durable if it has such an entry up to an index that is written. */
  public void beforeAcknowledging(long index) throws IOException {
    GroupLog later = written;
    if (later != null && toSync.floor(index) != null) {
      List<Long> due = List.copyOf(toSync.headSet(index, true));
      GroupLogs.sync(later);
      due.forEach(toSync::remove);
    }
  }

  /**
   * Makes the log durable until that has included the latest entry that names members. A new
   * member's log stands for data that others have flushed long ago, and are about to delete.
   *
   * @param members the present term, and the index of that entry
   * @param index up to which the log is written
   */
  public void syncMembers(TermIndex members, long index) throws IOException {
    GroupLog later = written;
    if (later != null && !members.equals(syncedMembers)) {
      GroupLogs.sync(later);
      syncedMembers = members.getIndex() <= index ? members : null;
    }
  }

  /** Makes all entries durable that were applied so far, whatever the policy says. */
  public void sync() {
    GroupLog later = written;
    if (later != null) {
      try {
        GroupLogs.sync(later);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }
  }

  /** Frees the disk space that is kept for payloads to come, soon. */
  public void deleteSpares() {
    PayloadLog open = log;
    if (open != null) {
      open.deleteSpares();
    }
  }

  // truncate: records are found by term and index, so that truncated ones are not asked for.

  @Override
  public void close() {
    received.close();
    PayloadLog closing = log;
    if (closing != null) {
      closing.close();
    }
  }
}
