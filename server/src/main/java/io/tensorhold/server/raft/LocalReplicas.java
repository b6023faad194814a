package io.tensorhold.server.raft;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.snapshot.LeasedSnapshots;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFileReader;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.Future;

/** This server's replicas, for other servers to download and compare. */
public final class LocalReplicas {
  /** A file that every database has, and that is downloaded after its table files. */
  private static final String AFTER_TABLES = "CURRENT";

  private final RaftNode raft;
  private final CatalogReplica catalog;
  private final CatalogReopener catalogReplica;
  private final List<ShardReplica> shards;
  private final GroupLogs logs;
  private final ConsistencyChecker checker;
  private final CommitRecovery commits;
  private final DamageScans scans = new DamageScans();

  LocalReplicas(
      RaftNode raft,
      CatalogReplica catalog,
      CatalogReopener catalogReplica,
      List<ShardReplica> shards,
      GroupLogs logs,
      ConsistencyChecker checker,
      CommitRecovery commits) {
    this.raft = raft;
    this.catalog = catalog;
    this.catalogReplica = catalogReplica;
    this.shards = shards;
    this.logs = logs;
    this.checker = checker;
    this.commits = commits;
  }

  /**
   * Finds or makes a snapshot of a replica; see {@link LeasedSnapshots#open}.
   *
   * @param shard its number, or {@link ReplicaSnapshot#CATALOG}
   * @throws Refusal if this server holds no such replica, or can't make a snapshot now
   */
  public ReplicaSnapshot openCopy(int shard, long minIndex, String begun) throws IOException {
    if (shard != ReplicaSnapshot.CATALOG) {
      commits.advance(require(shard), minIndex);
    }
    return snapshotsOf(shard).open(minIndex, begun);
  }

  /**
   * Opens a file of a snapshot, or, if the snapshot is "", the members or the first segment of a
   * shard's log. A shard's replica is scanned while its table files are sent, and the snapshot
   * can't be completed unless the scan finds no damage.
   */
  public SnapshotFileReader readCopy(int shard, String snapshot, String file, long offset)
      throws IOException {
    if (snapshot.isEmpty() && file.equals(GroupLog.MEMBERS)) {
      return new SnapshotFileReader(logs.of(require(shard).group()).members(), offset, () -> {});
    }
    if (snapshot.isEmpty() && file.equals(GroupLog.FIRST_SEGMENT)) {
      return new SnapshotFileReader(firstSegment(shard), offset, () -> {});
    }
    if (shard == ReplicaSnapshot.CATALOG || !isRepairable(require(shard))) {
      return snapshotsOf(shard).read(snapshot, file, offset);
    }
    Future<?> scan = scans.of(require(shard));
    SnapshotFileReader reader = snapshotsOf(shard).read(snapshot, file, offset);
    return file.equals(AFTER_TABLES) ? reader.after(scan) : reader;
  }

  /** Also of a replica that is stopped for a repair. */
  private Path firstSegment(int shard) throws IOException {
    Path first =
        shard < 0 || shard >= shards.size() ? null : logs.firstSegment(shards.get(shard).group());
    if (first == null) {
      throw new Refusal(Reason.UNAVAILABLE, "this server has no log of shard %d".formatted(shard));
    }
    return first;
  }

  /** A shard's only replica is not, even while it moves: it was read before that began. */
  private boolean isRepairable(ShardReplica replica) {
    return replica.members().size() > 1 && catalog.state().map().getReplication() > 1;
  }

  /**
   * The checksum of a shard's replica at the index of a COMPARE entry; empty while it has none.
   *
   * @param agreed checksum of the majority there, as another server says; if this replica differs,
   *     it compares itself with the others
   * @throws Refusal if this server holds no such replica
   */
  public OptionalLong compare(int shard, long index, OptionalLong agreed) {
    ShardReplica replica = require(shard);
    OptionalLong own = replica.compare(index, OptionalLong.empty());
    boolean differs = own.isPresent() && agreed.isPresent() && !own.equals(agreed);
    if (differs && replica.members().size() > 1) {
      checker.verify(replica, index);
    }
    return own;
  }

  /**
   * Whether this server computes the checksum of a shard's replica at an index.
   *
   * @throws Refusal if this server holds no such replica
   */
  public boolean isComputing(int shard, long index) {
    return require(shard).stateMachine().checksums().isComputing(index);
  }

  private LeasedSnapshots snapshotsOf(int shard) {
    return shard == ReplicaSnapshot.CATALOG && raft.holds(catalog.group())
        ? catalogReplica.stateMachine().snapshots()
        : require(shard).stateMachine().snapshots();
  }

  private ShardReplica require(int shard) {
    if (shard < 0 || shard >= shards.size() || !raft.holds(shards.get(shard).group())) {
      throw new Refusal(
          Reason.UNAVAILABLE, "this server holds no replica of shard %d".formatted(shard));
    }
    return shards.get(shard);
  }
}
