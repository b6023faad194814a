package io.tensorhold.server.raft.statemachine;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.log.ExternalPayloads;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.HeldTransactions;
import io.tensorhold.server.raft.log.LogHeap;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.AheadMark;
import io.tensorhold.server.store.ClosedDatabase;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.server.store.StoreScan;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Predicate;
import java.util.function.ToLongFunction;
import java.util.stream.Stream;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftConfigurationProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftClientRequest;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftGroupMemberId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.thirdparty.com.google.protobuf.UnsafeByteOperations;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The state machine of a shard: applies log entries to its {@link ShardState}, flushes it, and
 * reports damage. A snapshot in Ratis's sense is the database as last flushed.
 */
public final class ShardStateMachine extends ReplicaStateMachine {
  private static final Logger log = LoggerFactory.getLogger(ShardStateMachine.class);

  /** How long a flush may wait for its turn before the log is bounded as if it had failed. */
  private static final Duration HANGING = Duration.ofSeconds(30);

  private final RocksDbResources rocks;
  private final MemoryBudget memory;
  private final LogHeap heap;
  private final HeldLog held;
  private final Predicate<String> onDamage;
  private final DatabaseReplacement replacement;
  private final ReplicaChecksums checksums;
  private final ExternalPayloads payloads;
  private final LogRetention retention = new LogRetention();
  private final FlushPolicy policy;
  private final FlushScheduler flushes;
  private final MergeScheduler merges;
  private volatile @Nullable ShardState state;
  private volatile @Nullable String damage;
  private volatile @Nullable ShardStore store;
  private volatile @Nullable HeldTransactions transactions;

  /**
   * A replica that is not opened yet.
   *
   * @param purgeLog purges the log up to {@link #purgeableIndex}
   * @param onDamage receives what is damaged; answers whether it will be repaired from another
   *     server
   */
  public ShardStateMachine(
      int shard,
      DataFiles.Replica files,
      ShardResources resources,
      Runnable purgeLog,
      Predicate<String> onDamage) {
    super(shard, files, resources.fetcher());
    this.rocks = resources.rocks();
    this.memory = resources.memory();
    this.heap = resources.heap();
    this.held = new HeldLog(heap);
    this.onDamage = onDamage;
    this.replacement = new DatabaseReplacement(files, rocks);
    this.checksums = new ReplicaChecksums(shard, resources.background());
    this.payloads = resources.payloads().get();
    this.policy = resources.flushPolicy();
    this.merges = resources.merges();
    this.flushes =
        new FlushScheduler(
            shard,
            resources,
            this::state,
            payloads::sync,
            purgeLog,
            payloads::deleteSpares,
            this::isClosing);
  }

  @Override
  void start(RaftServer server, RaftGroupId group, Path log) throws IOException {
    transactions = new HeldTransactions(server.getDivision(group));
    GroupLog files = new GroupLog(log);
    retention.open(GroupLogs.bytes(files), GroupLogs.firstIndex(files));
    payloads.open(server, group, log);
    getLifeCycle().startAndTransition(this::open);
  }

  private void open() throws IOException {
    if (store == null) {
      replacement.run();
      openStore();
    }
    ShardState opened = requireOpen();
    setLastAppliedTermIndex(
        opened.appliedIndex() < 0
            ? TermIndex.INITIAL_VALUE
            : TermIndex.valueOf(opened.appliedTerm(), opened.appliedIndex()));
  }

  private void openStore() {
    int shard = shard();
    ShardStore opened = null;
    try {
      opened = new ShardStore(files().database(), files().staging(), rocks, this::damageFound);
      state =
          new ShardState(
              shard,
              opened,
              () -> memory.of(shard),
              memory::mostBlocks,
              Kernels.best(),
              this::isOnlyReplica);
      state.overlay().onLoss(this::logLostOverlay);
      store = opened;
    } finally {
      if (store == null && opened != null) {
        opened.close();
      }
    }
  }

  /**
   * Whether the group has no other member, as its log says; false if that is uncertain. A replica
   * that joins a group of one is not among the members yet.
   */
  private boolean isOnlyReplica() {
    try {
      RaftConfiguration members = getServer().join().getDivision(getGroupId()).getRaftConf();
      return members.getPreviousPeers().isEmpty()
          && members.getAllPeers().stream().map(RaftPeer::getId).toList().equals(List.of(getId()));
    } catch (IOException | CompletionException e) {
      return false;
    }
  }

  /**
   * Opens the database before its group starts, to find damage.
   *
   * @param logStart first index that the log has; −1 if there is no log
   * @return the entry up to which the database holds all; of index −1 if it holds none
   * @throws StoreException if it is damaged
   */
  public TermIndex inspect(long logStart) throws IOException {
    snapshots().clear();
    replacement.run();
    long found = logStart <= 0 ? -1 : storedIndex().orElse(logStart);
    if (logStart <= found + 1) { // opening one that ends early would delete table files
      openStore();
    }
    ShardState opened = state;
    long index = opened == null ? found : opened.appliedIndex();
    if (opened == null || logStart > index + 1) {
      String fault =
          "the database in %s ends at index %d, the log begins at %d"
              .formatted(files().database(), index, logStart);
      closeStore();
      markDamaged(fault);
      throw new StoreException(fault);
    }
    return TermIndex.valueOf(opened.appliedTerm(), index);
  }

  /** Index at which the closed database ends; empty if it can't be read. */
  private OptionalLong storedIndex() {
    return Files.notExists(files().database().resolve("CURRENT"))
        ? OptionalLong.of(-1)
        : ClosedDatabase.flushedIndex(files().database(), rocks, ShardMetadata::indexOf);
  }

  private boolean damageFound(String what) {
    boolean repairable = onDamage.test(what);
    if (repairable) {
      markDamaged(what);
    } else {
      log.error("shard {} is damaged, and no other replica can repair it: {}", shard(), what);
    }
    return repairable;
  }

  /** Stops serving this replica, which is then repaired. */
  public void markDamaged(String what) {
    if (damage == null) {
      damage = what;
      log.error("the replica of shard {} is damaged and not served any more: {}", shard(), what);
    }
  }

  /** The last entry that rows on disk may contain; null unless the flushed state lacks it. */
  public @Nullable TermIndex ahead() {
    ShardStore open = store;
    ShardState own = state;
    AheadMark.Entry last = open == null ? null : open.ahead().entry();
    return last == null || own == null || last.index() <= own.flushedIndex()
        ? null
        : TermIndex.valueOf(last.term(), last.index());
  }

  /** The last entries of the state on disk, of its rows and of the state in memory, if any. */
  public List<TermIndex> lastEntries() {
    return Stream.of(flushed(), ahead(), getLastAppliedTermIndex())
        .filter(Objects::nonNull)
        .toList();
  }

  /** What is damaged; null as long as nothing is known. */
  public @Nullable String damage() {
    return damage;
  }

  /** Whether all that is wrong is that the disk can't read a part: what it does read is right. */
  public boolean isUnreadable() {
    String what = damage;
    return what != null && StoreException.saysUnreadable(what);
  }

  /** Replaces the damaged database by a received snapshot; the replica is closed. */
  public void replaceDatabase() throws IOException {
    closeStore();
    replacement.runOnDamaged();
  }

  private void closeStore() {
    flushes.lock.lock();
    try {
      ShardState closing = state;
      state = null;
      if (closing != null) {
        closing.close();
      }
      if (store != null) {
        store.close();
        store = null;
      }
      flushes.clear();
    } finally {
      flushes.lock.unlock();
    }
  }

  /** The shard's state; null while it is being replaced by a leader's snapshot. */
  public @Nullable ShardState state() {
    return state;
  }

  private ShardState requireOpen() {
    ShardState open = state;
    if (open == null) {
      throw new IllegalStateException("the shard is being replaced by its leader's snapshot");
    }
    return open;
  }

  @Override
  public TransactionContext startTransaction(RaftClientRequest request) {
    return payloads.start(this, request);
  }

  @Override
  public TransactionContext startTransaction(LogEntryProto entry, RaftPeerRole role) {
    Objects.requireNonNull(transactions).remove(entry);
    payloads.follow(entry, ShardStateMachine::isRecordedInCatalog);
    return super.startTransaction(entry, role);
  }

  private static boolean isRecordedInCatalog(List<ByteBuffer> entry) {
    try {
      return EntryFormat.isRecordedInCatalog(entry);
    } catch (IllegalArgumentException reportedWhenApplied) {
      return false;
    }
  }

  /**
   * Fsyncs a follower's log if the catalog is to record an entry up to an index. The leader does so
   * before it applies one, so a majority has it: see {@link FlushScheduler#apply}.
   */
  public void beforeAcknowledging(long index) throws IOException {
    payloads.beforeAcknowledging(index);
  }

  /** See {@link ExternalPayloads#syncMembers}. */
  public void syncMembers(RaftServer.Division member, long index) throws IOException {
    long named = member.getRaftConf().getLogEntryIndex();
    payloads.syncMembers(TermIndex.valueOf(member.getInfo().getCurrentTerm(), named), index);
  }

  /** The file with the members is written now, and must not be ahead of the log. */
  @Override
  public void notifyConfigurationChanged(long term, long index, RaftConfigurationProto members) {
    try {
      payloads.sync();
    } catch (UncheckedIOException e) {
      if (!isClosing()) { // see applyTransaction
        throw e;
      }
    }
  }

  @Override
  DataApi logFiles() {
    return payloads;
  }

  /**
   * Ratis closes the group if this fails. If it is closing it already, it would wait for ever for
   * the entry: then the state is closed, and the rest of the log is left to the next start.
   */
  @Override
  public CompletableFuture<Message> applyTransaction(TransactionContext transaction) {
    try {
      return apply(transaction);
    } catch (RuntimeException e) {
      if (!isClosing()) {
        throw e;
      }
      if (state != null) {
        long index = transaction.getLogEntry().getIndex();
        log.warn("shard {} stops before index {} of its log: {}", shard(), index, e.toString());
        closeStore();
      }
      return transaction.getClientRequest() == null // nobody waits; Ratis logs each failure
          ? CompletableFuture.completedFuture(Message.EMPTY)
          : CompletableFuture.failedFuture(e);
    }
  }

  private CompletableFuture<Message> apply(TransactionContext transaction) {
    LogEntryProto entry = transaction.getLogEntry();
    List<ByteBuffer> data = payloads.entryOf(transaction);
    ShardState target = requireOpen();
    byte[] outcomes = flushes.apply(target, entry.getTerm(), entry.getIndex(), data);
    updateLastAppliedTermIndex(entry.getTerm(), entry.getIndex());
    if (EntryFormat.isCompare(data)) {
      checksums.begin(
          entry.getIndex(), () -> flushes.scanPresent(() -> Objects.requireNonNull(store).scan()));
    }
    long bytes = data.stream().mapToLong(ByteBuffer::remaining).sum();
    retention.add(bytes);
    flushes.afterEntry(target, bytes);
    return CompletableFuture.completedFuture(
        Message.valueOf(UnsafeByteOperations.unsafeWrap(outcomes)));
  }

  @Override
  public void notifyTermIndexUpdated(long term, long index) {
    super.notifyTermIndexUpdated(term, index);
    ShardState target = state;
    if (target != null) {
      target.advance(term, index);
    }
  }

  @Override
  public void notifyLeaderChanged(RaftGroupMemberId group, RaftPeerId leader) {
    log.debug("shard {} is led by server {}", shard(), leader);
    ShardState target = state;
    if (target != null && !leader.equals(group.getPeerId())) {
      target.dropOverlay(-1);
    }
  }

  private void logLostOverlay(long bytes) {
    log.warn(
        "shard {} has a new leader or term: CHECKPOINTED models lose what was pushed to it since their last checkpoints, {} bytes of blocks and rows",
        shard(),
        bytes);
  }

  /** Flushes the state, and returns a scan of it as it is now, which goes on during pushes. */
  public StoreScan scan() {
    flushes.lock.lock();
    try {
      flush();
      return Objects.requireNonNull(store).scan();
    } finally {
      flushes.lock.unlock();
    }
  }

  /** See {@link ShardStore#verifyFiles}. */
  public void verifyFiles() {
    ShardStore open = store;
    if (open == null) {
      throw new Refusal(
          Reason.UNAVAILABLE, "this server's replica of shard %d is not ready".formatted(shard()));
    }
    open.verifyFiles();
  }

  /** See {@link ShardStore#damagedFiles}. */
  public List<String> damagedFiles() {
    ShardStore open = store;
    return open == null ? List.of() : open.damagedFiles();
  }

  /** The checksums of the state at COMPARE entries. */
  public ReplicaChecksums checksums() {
    return checksums;
  }

  /** Flushes the state as it is now, and purges the log before it. */
  public void flush() {
    flushes.flush();
  }

  @Override
  @Nullable TermIndex flushed() {
    ShardState target = state;
    ShardState.Flushed end = target == null ? null : target.flushed();
    return end == null || end.index() < 0 ? null : TermIndex.valueOf(end.term(), end.index());
  }

  /** Without the log that is kept for servers that were away, as far as the heap allows that. */
  @Override
  public long purgeableIndex() throws IOException {
    TermIndex at = flushed();
    long leased = snapshots().heldIndex();
    if (at == null || leased < 0) {
      return -1;
    }
    long last = getLastAppliedTermIndex().getIndex();
    long flushed =
        Math.min(at.getIndex(), held.index(leased, awaitedFollowers(), last, System.nanoTime()));
    long kept = hasOthers() ? policy.keptLogBytes(measure(ShardStore::bytes)) : 0;
    retention.releaseUpTo(last - heap.entries());
    return retention.purgeable(flushed, kept);
  }

  /** The last indexes of a leader's followers; none if its disk has no space for their log. */
  private long[] awaitedFollowers() throws IOException {
    long[] all = getServer().join().getDivision(getGroupId()).getInfo().getFollowerMatchIndices();
    return all == null || lacksSpace() ? new long[0] : all;
  }

  /** How long a leader is to wait after each entry; see {@link HeldLog}. */
  public long pauseNanos() {
    return held.pauseNanos();
  }

  @Override
  public boolean lacksSpace() {
    return retention.isScarce();
  }

  /** Whether other servers have the shard, which may be away. */
  private boolean hasOthers() throws IOException {
    RaftConfiguration members = getServer().join().getDivision(getGroupId()).getRaftConf();
    return members.getCurrentPeers().size() > 1;
  }

  @Override
  public long takeSnapshot() throws IOException {
    return super.purgeableIndex();
  }

  @Override
  TermIndex writeSnapshot(Path directory) throws IOException {
    flushes.lock.lock();
    try {
      flush();
      ShardState.Flushed end = requireOpen().flushed();
      ShardStore source = store;
      if (source == null || damage != null) {
        throw new Refusal(
            Reason.UNAVAILABLE,
            "this server's replica of shard %d is not ready".formatted(shard()));
      }
      source.checkpoint(directory);
      return TermIndex.valueOf(end.term(), end.index());
    } finally {
      flushes.lock.unlock();
    }
  }

  @Override
  void reload() throws IOException {
    closeStore();
    open();
  }

  @Override
  void snapshotLost(String what) {
    markDamaged(what);
  }

  /** What the logs of this server may take of its heap. */
  public LogHeap heap() {
    return heap;
  }

  /** Bytes of blocks and rows in memory. */
  public long memoryBytes() {
    ShardState own = state;
    return own == null ? 0 : own.memoryBytes();
  }

  /**
   * Opens a database that a fault has closed, frees what exceeds the shard's share of the memory,
   * as far as it is flushed, and starts a flush that an idle shard wants.
   */
  public void tend() {
    ShardStore database = store;
    if (database != null) {
      database.openIfClosed();
    }
    ShardState own = state;
    if (own != null && own.memoryBytes() > memory.of(shard())) {
      own.giveMemoryBack();
    }
    if (own != null) {
      flushes.flushIfWanted(own);
    }
  }

  /** A figure of the database; 0 while it is closed or can't be read. */
  public long measure(ToLongFunction<ShardStore> figure) {
    ShardStore open = store;
    try {
      return open == null ? 0 : figure.applyAsLong(open);
    } catch (Refusal | StoreException unreadable) {
      return 0;
    }
  }

  /** Frees the disk space that is kept for the log to come, and that of deleted data, soon. */
  public void deleteSpares() {
    retention.release();
    payloads.deleteSpares();
    ShardStore open = store;
    if (open != null && open.compactions().wantSpace()) {
      var _ = merges.schedule(open);
    } else if (open != null) {
      merges.reclaim(open);
    }
  }

  /** Gives up the scan for a checksum, and with it the deleted files that it keeps. */
  public void endScan() {
    checksums.giveUp();
  }

  /** Flushes the state as it is now within some seconds, in the background. */
  public void flushSoon() {
    ShardState own = state;
    if (own != null) {
      flushes.flushSoon(own.appliedIndex());
    }
  }

  /** Disk space that the next flush will take, less what a running flush has written. */
  public long unwrittenBytes() {
    ShardState own = state;
    long bytes = own == null ? 0 : own.nextFlushBytes();
    if (bytes > 0 && flushes.lock.isLocked()) {
      try {
        for (Path file : FileUtil.list(files().staging())) {
          bytes -= file.toFile().length(); // 0 if it is ingested meanwhile
        }
      } catch (IOException unreadable) {
        // All of it counts.
      }
    }
    return Math.max(0, bytes);
  }

  /** Whether no entry was applied for so long, because the memory is full and flushes fail. */
  public boolean isStalledFor(Duration time) {
    return flushes.isStalledFor(time);
  }

  /** Whether the last flush failed; it is retried. */
  public boolean isFlushFailing() {
    return flushes.isFailing();
  }

  /** Whether the last flush has not fitted the disk. */
  public boolean flushLacksSpace() {
    return flushes.lacksSpace();
  }

  /** Whether flushes have failed for some seconds. */
  public boolean flushKeepsFailing() {
    return flushes.keepsFailing();
  }

  /** Whether failing or hanging flushes keep so many entries that a leader takes no pushes. */
  public boolean isLogFull() {
    return flushes.isBehind(HANGING)
        && hasUnflushed(getLastAppliedTermIndex(), 3 * heap.entries() / 2);
  }

  /**
   * Whether a follower takes no further entries for that reason, or since it applies them too
   * slowly. Its limit is above the leader's, so that deletions and elections go on if all replicas
   * have the fault. Entries that are not committed don't make it slow: that may take another one.
   */
  public boolean refusesEntries(RaftServer.Division member) {
    long unapplied =
        member.getRaftLog().getLastCommittedIndex() - member.getInfo().getLastAppliedIndex();
    return (flushes.isBehind(HANGING) || unapplied > heap.entries())
        && hasUnflushed(member.getRaftLog().getLastEntryTermIndex(), 3 * heap.entries());
  }

  private boolean hasUnflushed(@Nullable TermIndex last, long moreThan) {
    ShardState own = state;
    return own != null && last != null && last.getIndex() - own.flushedIndex() > moreThan;
  }

  @Override
  public void close() {
    held.close();
    super.close();
    payloads.close();
    closeStore();
  }
}
