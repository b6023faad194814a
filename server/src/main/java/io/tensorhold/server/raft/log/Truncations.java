package io.tensorhold.server.raft.log;

import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.function.Supplier;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.server.raftlog.RaftLog;
import org.apache.ratis.statemachine.StateMachine.DataApi;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.jspecify.annotations.Nullable;

/**
 * The truncations of a log that Ratis has made in memory, and not yet on disk. Thread-safe.
 *
 * <p>Until then its flush index counts the discarded entries, whose indexes unwritten ones have
 * taken. Ratis announces a truncation as it queues it. Its writer asks for the result right before
 * it lowers that index, and calls {@link #flush} before it acknowledges the next entry.
 */
public final class Truncations implements DataApi {
  private static final class Truncation extends CompletableFuture<Void> {
    final long from;
    volatile boolean written;

    Truncation(long from) {
      this.from = from;
      complete(null);
    }

    @Override
    public Void get() throws InterruptedException, ExecutionException {
      written = true;
      return super.get();
    }
  }

  private final Supplier<DataApi> files;
  private final Queue<Truncation> pending = new ConcurrentLinkedQueue<>();

  /** Passes reads, writes and flushes on to the files beside a log. */
  public Truncations(Supplier<DataApi> files) {
    this.files = files;
  }

  /** Index up to which the entries that a log has in memory are those in its files. */
  public long lastWritten(RaftLog log) {
    long last = Long.MAX_VALUE;
    for (Truncation one : pending) { // first: the flush index is right once they are gone
      last = Math.min(last, one.from - 1);
    }
    return Math.min(last, log.getFlushIndex());
  }

  /** Forgets them all: Ratis empties its writer's queue when it installs a snapshot. */
  public void clear() {
    pending.clear();
  }

  @Override
  public CompletableFuture<Void> truncate(long index) {
    Truncation truncation = new Truncation(index);
    pending.add(truncation);
    return truncation;
  }

  @Override
  public CompletableFuture<Void> flush(long index) {
    pending.removeIf(one -> one.written);
    return files.get().flush(index);
  }

  @Override
  public CompletableFuture<ByteString> read(
      LogEntryProto entry, @Nullable TransactionContext transaction) {
    return files.get().read(entry, transaction);
  }

  @Override
  public CompletableFuture<?> write(LogEntryProto entry, @Nullable TransactionContext transaction) {
    return files.get().write(entry, transaction);
  }
}
