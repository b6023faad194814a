package io.tensorhold.server.raft.statemachine;

import com.google.protobuf.InvalidProtocolBufferException;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.raft.log.SegmentNames;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Supplier;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.jspecify.annotations.Nullable;

/**
 * The state machine of the catalog. Its snapshot is one file that is replaced atomically. It is
 * written when about as many bytes were logged since the last one as it has, so that a large
 * catalog is not written again for every few entries.
 */
public final class CatalogStateMachine extends ReplicaStateMachine {
  /** The cost of replaying an entry besides its bytes, in bytes of a snapshot. */
  private static final int ENTRY_COST = 1024;

  /** Least replay cost at which a snapshot is written. */
  private static final long MIN_COST = 256 * ENTRY_COST;

  private final CatalogSnapshotFile file;
  private final CatalogState state;
  private final Runnable onChange;
  private volatile @Nullable TermIndex saved;
  private volatile DataApi log = DataApi.DEFAULT;
  private volatile boolean halfChanged;

  /** Cost of replaying the log after the last snapshot. */
  private final AtomicLong replayCost = new AtomicLong();

  /**
   * A replica that is not opened yet.
   *
   * @param onChange runs after each change of the state
   */
  public CatalogStateMachine(
      DataFiles.Replica files, CatalogState state, SnapshotFetcher fetcher, Runnable onChange) {
    super(ReplicaSnapshot.CATALOG, files, fetcher);
    this.file = new CatalogSnapshotFile(files.snapshot());
    this.state = state;
    this.onChange = onChange;
  }

  @Override
  void start(RaftServer server, RaftGroupId group, Path logFiles) throws IOException {
    log = new SegmentNames(new DataFiles.GroupLog(logFiles));
    snapshots().clear();
    getLifeCycle().startAndTransition(this::load);
  }

  @Override
  DataApi logFiles() {
    return log;
  }

  /**
   * Prepares and verifies the snapshot before the group starts, so that the log can be made to fit
   * it.
   *
   * @return the entry up to which it holds all; of index −1 without a snapshot
   */
  public TermIndex inspect() throws IOException {
    adoptReceived();
    if (file.exists()) {
      file.verify();
    }
    return file.end();
  }

  /** Ids of the cluster's servers as of the last snapshot; empty without one. */
  public List<String> savedServers() throws IOException {
    return file.exists()
        ? file.read().getServersList().stream().map(Server::getId).toList()
        : List.of();
  }

  /** Replaces the snapshot by a received one that is newer. */
  private void adoptReceived() throws IOException {
    var received = new CatalogSnapshotFile(files().received().resolve(file.path().getFileName()));
    if (received.end().getIndex() > file.end().getIndex()) {
      FileUtil.move(received.path(), file.path());
    }
    FileUtil.delete(files().received());
  }

  /** Not during a {@link #save}, which would put the former state over the received snapshot. */
  @Override
  synchronized void reload() throws IOException {
    adoptReceived();
    load();
  }

  private void load() throws IOException {
    if (file.exists()) {
      CatalogSnapshot snapshot = file.read();
      var _ =
          change(
              () -> {
                state.restore(snapshot);
                return state;
              });
      TermIndex at = TermIndex.valueOf(snapshot.getTerm(), snapshot.getIndex());
      setLastAppliedTermIndex(at);
      saved = at;
      onChange.run();
    }
  }

  @Override
  public CompletableFuture<Message> applyTransaction(TransactionContext transaction) {
    boolean own = transaction.getClientRequest() != null; // of this server, as the leader
    LogEntryProto entry = transaction.getLogEntry();
    ByteString data = entry.getStateMachineLogEntry().getLogData();
    CatalogReply reply = change(() -> state.apply(entry.getTerm(), entry.getIndex(), parse(entry)));
    // A short command may have decoded or built the specification of a large model.
    replayCost.addAndGet(ENTRY_COST + Math.max(data.size(), reply.getModel().getSpec().size()));
    updateLastAppliedTermIndex(entry.getTerm(), entry.getIndex());
    onChange.run();
    return CompletableFuture.completedFuture(own ? new CatalogReplyMessage(reply) : Message.EMPTY);
  }

  private static CatalogCommand parse(LogEntryProto entry) {
    try {
      ByteString data = entry.getStateMachineLogEntry().getLogData();
      return CatalogCommand.parseFrom(data.asReadOnlyByteBuffer());
    } catch (InvalidProtocolBufferException e) {
      throw new IllegalStateException(
          "entry %d of the catalog's log is damaged".formatted(entry.getIndex()), e);
    }
  }

  private <T> T change(Supplier<T> change) {
    try {
      return change.get();
    } catch (RuntimeException | Error e) {
      halfChanged = true;
      throw e;
    }
  }

  /** Whether a change of the state has failed midway. Only another process has a sound one. */
  public boolean isHalfChanged() {
    return halfChanged;
  }

  @Override
  public void notifyTermIndexUpdated(long term, long index) {
    super.notifyTermIndexUpdated(term, index);
    state.advance(term, index);
  }

  /** Writes a snapshot first if one is due. */
  @Override
  public long purgeableIndex() throws IOException {
    if (replayCost.get() >= Math.max(MIN_COST, file.exists() ? Files.size(file.path()) : 0)) {
      var _ = save();
    }
    snapshots().expire();
    return super.purgeableIndex();
  }

  /**
   * Writes a snapshot of the state as it is now, for the next start. A later one stays: it was
   * received and is not loaded yet, and the log may already begin behind it.
   *
   * @return the entry that the snapshot on disk ends with
   */
  public synchronized TermIndex save() throws IOException {
    long cost = replayCost.get();
    CatalogSnapshot snapshot = state.snapshot();
    if (halfChanged) {
      throw new IOException("an entry of its log could not be applied");
    }
    if (snapshot.getIndex() < 0 || file.endsAfter(snapshot.getIndex())) {
      return file.end();
    }
    FileUtil.createDirectories(files().directory());
    file.write(snapshot);
    TermIndex at = TermIndex.valueOf(snapshot.getTerm(), snapshot.getIndex());
    saved = at;
    replayCost.addAndGet(-cost);
    return at;
  }

  @Override
  synchronized TermIndex writeSnapshot(Path directory) throws IOException {
    TermIndex at = save();
    if (at.getIndex() >= 0) {
      Files.createDirectory(directory);
      Files.createLink(directory.resolve(file.path().getFileName()), file.path());
    }
    return at;
  }

  @Override
  @Nullable TermIndex flushed() {
    return saved;
  }
}
