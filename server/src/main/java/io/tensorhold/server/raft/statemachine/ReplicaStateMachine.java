package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.log.MembershipFile;
import io.tensorhold.server.raft.log.SafeFlush;
import io.tensorhold.server.raft.log.Truncations;
import io.tensorhold.server.raft.log.WriteBuffer;
import io.tensorhold.server.raft.snapshot.ApiAddress;
import io.tensorhold.server.raft.snapshot.FetchScope;
import io.tensorhold.server.raft.snapshot.LeasedSnapshots;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerProto;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.storage.FileInfo;
import org.apache.ratis.server.storage.RaftStorage;
import org.apache.ratis.statemachine.SnapshotInfo;
import org.apache.ratis.statemachine.SnapshotRetentionPolicy;
import org.apache.ratis.statemachine.StateMachineStorage;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.util.LifeCycle.State;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The state machine of a replica, as Ratis drives it. When the log can't bring the replica up to
 * date, it is replaced by a snapshot from another server. To Ratis a snapshot is only an index: the
 * files are transferred by {@link SnapshotFetcher}.
 */
public abstract class ReplicaStateMachine extends BaseStateMachine {
  private static final Logger log = LoggerFactory.getLogger(ReplicaStateMachine.class);

  /** A snapshot as Ratis has it. */
  private record IndexOnly(TermIndex at) implements SnapshotInfo {
    @Override
    public TermIndex getTermIndex() {
      return at;
    }

    @Override
    public List<FileInfo> getFiles() {
      return List.of();
    }
  }

  private final int shard;
  private final DataFiles.Replica files;
  private final SnapshotFetcher fetcher;
  private final FetchScope fetches = new FetchScope();
  private final LeasedSnapshots snapshots;
  private final Truncations truncations;

  private final CompletableFuture<Void> logFailure = new CompletableFuture<>();

  /** Null before the start. Ratis no longer finds it by its group while it closes its log. */
  private volatile RaftServer.@Nullable Division member;

  /** The last entry of the received snapshot until that is in use; null without one. */
  private volatile @Nullable TermIndex received;

  /** Whether the received snapshot is left to the next start of the group. */
  private volatile boolean awaitsStart;

  /**
   * A replica that is not opened yet.
   *
   * @param shard its number, or {@link io.tensorhold.server.raft.snapshot.ReplicaSnapshot#CATALOG}
   */
  ReplicaStateMachine(int shard, DataFiles.Replica files, SnapshotFetcher fetcher) {
    this.shard = shard;
    this.files = files;
    this.truncations = new Truncations(this::logFiles);
    this.fetcher = fetcher;
    this.snapshots = new LeasedSnapshots(files, this::writeSnapshot, System::nanoTime);
  }

  int shard() {
    return shard;
  }

  public DataFiles.Replica files() {
    return files;
  }

  /** The snapshots that other servers download. */
  public LeasedSnapshots snapshots() {
    return snapshots;
  }

  /**
   * Also makes the directories durable that Ratis has made for a new group. After a failure the log
   * is unlocked: Ratis would keep the lock, and refuse each further start in this process.
   */
  @Override
  public final void initialize(RaftServer server, RaftGroupId group, RaftStorage storage)
      throws IOException {
    super.initialize(server, group, storage);
    Path log = storage.getStorageDir().getRoot().toPath();
    try {
      if (!Files.exists(new DataFiles.GroupLog(log).members())) {
        FileUtil.force(log);
        FileUtil.force(log.toAbsolutePath().getParent());
      }
      RaftServer.Division own = server.getDivision(group);
      member = own;
      requireMembers(own, new DataFiles.GroupLog(log));
      start(server, group, log);
      WriteBuffer.replace(own);
      if (shard == ReplicaSnapshot.CATALOG) {
        // The ids of a lost entry would be given out again, with what shards hold under them.
        SafeFlush.enable(own);
      }
    } catch (IOException | RuntimeException e) {
      storage.close();
      throw e;
    }
  }

  /** If Ratis fails to read the members, it starts without any, and never stands for election. */
  private static void requireMembers(RaftServer.Division member, DataFiles.GroupLog log)
      throws IOException {
    if (member.getRaftConf().getLogEntryIndex() < 0 && MembershipFile.isNeeded(log)) {
      throw new IOException(log.members() + " could not be read");
    }
  }

  /** Whether the replica's group is being closed, or is closed. */
  boolean isClosing() {
    RaftServer.Division own = member;
    return own != null && own.getInfo().getLifeCycleState().isClosingOrClosed();
  }

  /** What is written and synced with the log's entries. */
  abstract DataApi logFiles();

  @Override
  public final Truncations data() {
    return truncations;
  }

  /** Opens the replica of a group that starts, whose log is in a directory. */
  abstract void start(RaftServer server, RaftGroupId group, Path logFiles) throws IOException;

  /**
   * An entry could not be written, or not be read. After a failed write Ratis writes nothing more,
   * and has entries in memory that are not on disk.
   */
  @Override
  public void notifyLogFailed(Throwable cause, @Nullable LogEntryProto entry) {
    RaftServer.Division own = Objects.requireNonNull(member);
    boolean stored = entry != null && entry.getIndex() <= truncations.lastWritten(own.getRaftLog());
    if (!stored && !logFailure.isDone()) {
      WriteBuffer.discard(own); // first: the failure has the log closed
      logFailure.complete(null);
      log.error(
          "the log of {} can't be written, and is opened again once the disk has space: {}",
          name(),
          cause.toString());
    }
  }

  private String name() {
    return shard == ReplicaSnapshot.CATALOG ? "the catalog" : "shard " + shard;
  }

  /** Whether a write of the log has failed, after which only a restart of the group helps. */
  public boolean hasFailedLog() {
    return logFailure.isDone();
  }

  /** Whether the replica can only go on when its group is restarted. */
  public boolean needsRestart() {
    return awaitsStart || hasFailedLog();
  }

  /**
   * Completes when a write of the log has failed. Ratis leaves the results of entries open then.
   */
  public CompletableFuture<Void> logFailure() {
    return logFailure;
  }

  /** Writes a snapshot of the state as it is now into a new directory. */
  abstract TermIndex writeSnapshot(Path directory) throws IOException;

  /** The last entry that is on disk outside of the log; null if there is none. */
  abstract @Nullable TermIndex flushed();

  /** Continues from a received snapshot. */
  abstract void reload() throws IOException;

  /** Index up to which the log may be purged; negative if there is nothing to purge. */
  public long purgeableIndex() throws IOException {
    TermIndex at = flushed();
    return at == null ? -1 : Math.min(at.getIndex(), snapshots.heldIndex());
  }

  /** Whether the log is to keep nothing that it can do without. */
  public boolean lacksSpace() {
    return false;
  }

  @Override
  public long takeSnapshot() throws IOException {
    return purgeableIndex();
  }

  @Override
  public @Nullable SnapshotInfo getLatestSnapshot() {
    TermIndex at = flushed();
    return at == null ? null : new IndexOnly(at);
  }

  @Override
  public StateMachineStorage getStateMachineStorage() {
    return new StateMachineStorage() {
      @Override
      public void init(RaftStorage storage) {}

      @Override
      public void format() {}

      @Override
      public @Nullable SnapshotInfo getLatestSnapshot() {
        return ReplicaStateMachine.this.getLatestSnapshot();
      }

      @Override
      public void cleanupOldSnapshots(SnapshotRetentionPolicy policy) {}
    };
  }

  /**
   * The leader's log does not reach back far enough for this replica. While a snapshot is fetched
   * the replica stays as it is; {@link #reinitialize} replaces it.
   *
   * <p>To Ratis the end of a fetch is a failure, so that it asks again: the answer is the snapshot
   * that is here by then. Ratis would keep the first leader's index together with a snapshot that
   * came later, and refuse every notification of a next leader whose log begins before that index.
   *
   * <p>Ratis never gets a snapshot that ends within the log. It would keep those entries without
   * comparing terms, and send them to others as committed. A start makes the log fit the snapshot.
   */
  @Override
  public CompletableFuture<TermIndex> notifyInstallSnapshotFromLeader(
      RoleInfoProto role, TermIndex firstInLog) {
    if (firstInLog.getIndex() <= 0) {
      return CompletableFuture.completedFuture(null);
    }
    if (getLifeCycleState() == State.PAUSED) {
      // A fetch would delete the snapshot that the log is purged for, and Ratis can't pause twice.
      return CompletableFuture.failedFuture(
          new IllegalStateException("no failure: the last snapshot is not in use yet"));
    }
    long minIndex = firstInLog.getIndex() - 1;
    TermIndex here = received;
    if (here != null && here.getIndex() >= minIndex) {
      RaftServer.Division own = member;
      TermIndex last = own == null ? null : own.getRaftLog().getLastEntryTermIndex();
      if (last == null || last.getIndex() < here.getIndex()) {
        return CompletableFuture.completedFuture(here);
      }
      if (!awaitsStart) {
        log.info(
            "the log of {} reaches past its new copy, which a restart of the group puts in use",
            name());
      }
      awaitsStart = true;
      return CompletableFuture.failedFuture(
          new IllegalStateException("no failure: the snapshot is used when the group starts"));
    }
    received = null; // the next fetch deletes it
    RaftPeerProto leader = role.getFollowerInfo().getLeaderInfo().getId();
    return fetcher
        .start(
            fetches,
            shard,
            files,
            RaftPeerId.valueOf(leader.getId()).toString(),
            ApiAddress.of(leader),
            minIndex)
        .thenApply(
            snapshot -> {
              received = snapshot;
              throw new IllegalStateException("no failure: the snapshot is here, and is used next");
            });
  }

  /**
   * Deletes copies that a replica which follows its log does not need: an unfinished one, and a
   * whole one that its own database has overtaken. Should Ratis still ask for that, the database
   * serves in its place.
   *
   * @param idle see {@link SnapshotFetcher#discard}
   */
  public void discardCopies(Duration idle) throws IOException {
    TermIndex here = received;
    TermIndex own = flushed();
    boolean overtaken = here != null && own != null && own.getIndex() >= here.getIndex();
    fetcher.discard(shard, files, idle, overtaken);
  }

  @Override
  public void pause() {
    getLifeCycle().transition(State.PAUSING);
    getLifeCycle().transition(State.PAUSED);
  }

  /** Called if the log was purged for a snapshot that turns out to be damaged. */
  void snapshotLost(String what) {}

  /**
   * Ratis has told the leader by now that the snapshot is installed. Without it this fails, so that
   * the group is closed: Ratis would wait for the purged entries for ever, and acknowledge others.
   */
  @Override
  public void reinitialize() throws IOException {
    truncations.clear();
    TermIndex expected = received;
    received = null;
    reload();
    TermIndex at = flushed();
    if (expected != null && (at == null || at.getIndex() < expected.getIndex())) {
      String fault =
          "the snapshot that it fetched at index %d is lost".formatted(expected.getIndex());
      snapshotLost(fault);
      throw new IOException(fault);
    }
    if (getLifeCycleState() == State.PAUSED) {
      getLifeCycle().transition(State.STARTING);
      getLifeCycle().transition(State.RUNNING);
    }
  }

  @Override
  public CompletableFuture<Message> query(Message request) {
    return CompletableFuture.completedFuture(Message.EMPTY);
  }

  @Override
  public void close() {
    fetches.close();
  }
}
