package io.tensorhold.server.raft;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.raft.log.FsyncPolicy;
import io.tensorhold.server.raft.ratis.GrpcReplication;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.ratis.RaftConfigKeys;
import org.apache.ratis.client.RaftClientConfigKeys;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.grpc.GrpcConfigKeys;
import org.apache.ratis.server.RaftServerConfigKeys;
import org.apache.ratis.util.SizeInBytes;
import org.apache.ratis.util.TimeDuration;

/**
 * Settings of replication and the log.
 *
 * @param electionTimeoutMin a follower that receives nothing for this long asks for votes. Shorter
 *     means a faster failover, and needless elections on a loaded host: use 1 to 10 s there
 * @param electionTimeoutMax upper end of the random choice; at least the minimum
 * @param flushLogBytes log of a shard that is written before its dirty blocks are flushed and the
 *     log is purged, unless the flush would write much more: see {@code FlushPolicy}. More means
 *     fewer writes of a block that changes often, and a longer replay
 * @param keepEntries entries that stay in the log after a flush, for followers that are a little
 *     behind
 * @param keepLogBytes log of a shard that stays after a flush, for servers that were away; one that
 *     is further behind gets the whole database
 * @param compareInterval time between comparisons of a shard's replicas, each of which reads all
 *     that a replica has on disk; zero to disable them
 * @param fsync when the logs of shards are fsynced; the catalog's always is
 * @param fsyncInterval longest time from an acknowledgement to the fsync, under {@link
 *     FsyncPolicy#INTERVAL}
 * @param externalPayloads whether large entries are written to the external payload log; those in
 *     it are read either way
 */
public record RaftSettings(
    Duration electionTimeoutMin,
    Duration electionTimeoutMax,
    long flushLogBytes,
    int keepEntries,
    long keepLogBytes,
    Duration compareInterval,
    FsyncPolicy fsync,
    Duration fsyncInterval,
    boolean externalPayloads) {

  /** For hosts that are not overloaded. */
  public static final RaftSettings DEFAULT =
      new RaftSettings(
          Duration.ofMillis(500),
          Duration.ofSeconds(1),
          64L << 20,
          32,
          0,
          Duration.ofMinutes(10),
          FsyncPolicy.ALWAYS,
          Duration.ofSeconds(1),
          true);

  /** Segments of Ratis's log: one has the references to about 64 MiB of external payloads. */
  private static final long SEGMENT_BYTES = 256 << 10;

  /** Each segment costs some fsyncs: one of these has the references to 8 MiB. */
  private static final long LEAST_SEGMENT_BYTES = 32 << 10;

  /** Heap for a byte of a segment of short entries: as objects, and with the segment before. */
  private static final int HEAP_PER_SEGMENT_BYTE = 16;

  /**
   * Length and checksum of a record in the log. Ratis counts them when it reads an entry, and not
   * when it writes one: earlier releases logged entries that were as long as it allows.
   */
  private static final int RECORD_BYTES = 16;

  /** Part of an election timeout that a lease lasts; the rest is for clocks that drift. */
  private static final double LEASE_RATIO = 0.9;

  /**
   * The default of {@code raft.election-timeout-min}. Followers elect by their own timeouts, so a
   * leader with a longer one gets no longer lease.
   */
  private static final double OTHERS_TIMEOUT_MILLIS = 400;

  private static final Duration NO_LEADER_MIN = Duration.ofSeconds(10);

  /** A server that just started asks for votes early; it gets none if there is a leader. */
  private static final TimeDuration FIRST_ELECTION_MIN =
      TimeDuration.valueOf(150, TimeUnit.MILLISECONDS);

  private static final TimeDuration READ_TIMEOUT = TimeDuration.valueOf(10, TimeUnit.SECONDS);

  private static final TimeDuration REQUEST_TIMEOUT = TimeDuration.valueOf(10, TimeUnit.SECONDS);

  /**
   * Silence of a new member after which a change of members is given up. By default Ratis waits for
   * three election timeouts, in which a busy machine may not even connect, each time anew.
   */
  private static final TimeDuration NEW_MEMBER_TIMEOUT = TimeDuration.valueOf(30, TimeUnit.SECONDS);

  private static final TimeDuration FIRST_ELECTION_MAX =
      TimeDuration.valueOf(300, TimeUnit.MILLISECONDS);

  /**
   * Ratis closes itself for good after a pause of the process that is longer than this, by default
   * a minute. A machine that slept is to go on, also before {@code PauseMonitor} is stopped.
   */
  private static final TimeDuration CLOSING_PAUSE = TimeDuration.valueOf(36_500, TimeUnit.DAYS);

  /** Checks the relations between the values. */
  public RaftSettings {
    require(
        electionTimeoutMin.isPositive() && electionTimeoutMax.compareTo(electionTimeoutMin) >= 0,
        "raft.election-timeout: min=%s max=%s; 0 < min <= max"
            .formatted(electionTimeoutMin, electionTimeoutMax));
    require(
        flushLogBytes >= Limits.ENTRY_BYTES,
        "raft.flush-log-bytes: value=%d allowed=at least %d"
            .formatted(flushLogBytes, Limits.ENTRY_BYTES));
    require(keepEntries >= 0, "raft.keep-entries: value=" + keepEntries + " allowed=0 or more");
    require(
        !compareInterval.isNegative(),
        "raft.compare-interval: value=%d allowed=0 or more milliseconds"
            .formatted(compareInterval.toMillis()));
    require(
        fsyncInterval.isPositive(),
        "raft.fsync-interval: value=%d allowed=1 or more milliseconds"
            .formatted(fsyncInterval.toMillis()));
  }

  private static void require(boolean valid, String message) {
    if (!valid) {
      throw new IllegalArgumentException(message);
    }
  }

  /**
   * The same for Ratis.
   *
   * @param segmentHeap what the cached segments of one group may take; the open one always is
   */
  RaftProperties properties(DataFiles files, InetSocketAddress listen, long segmentHeap) {
    final SizeInBytes entry = SizeInBytes.valueOf(Limits.ENTRY_BYTES + (1L << 20));
    final SizeInBytes segment =
        SizeInBytes.valueOf(
            externalPayloads
                ? Math.clamp(
                    segmentHeap / HEAP_PER_SEGMENT_BYTE, LEAST_SEGMENT_BYTES, SEGMENT_BYTES)
                : Math.clamp(segmentHeap, SEGMENT_BYTES, entry.getSize()));
    RaftProperties p = new RaftProperties();
    RaftConfigKeys.Rpc.setType(p, new GrpcReplication());
    RaftServerConfigKeys.setCloseThreshold(p, CLOSING_PAUSE);
    RaftClientConfigKeys.Rpc.setRequestTimeout(p, REQUEST_TIMEOUT); // to prepare a new member
    RaftServerConfigKeys.setStorageDir(p, List.of(files.logs().toFile()));
    RaftServerConfigKeys.setRemovedGroupsDir(p, files.removedLogs().toFile());
    GrpcConfigKeys.Server.setHost(p, listen.getHostString());
    GrpcConfigKeys.Server.setPort(p, listen.getPort());
    GrpcConfigKeys.setMessageSizeMax(p, SizeInBytes.valueOf("16MB"));
    RaftServerConfigKeys.Rpc.setTimeoutMin(p, time(electionTimeoutMin));
    RaftServerConfigKeys.Rpc.setTimeoutMax(p, time(electionTimeoutMax));
    RaftServerConfigKeys.Rpc.setFirstElectionTimeoutMin(p, FIRST_ELECTION_MIN);
    RaftServerConfigKeys.Rpc.setFirstElectionTimeoutMax(p, FIRST_ELECTION_MAX);
    RaftServerConfigKeys.Rpc.setRequestTimeout(p, REQUEST_TIMEOUT);
    RaftServerConfigKeys.setStagingTimeout(p, NEW_MEMBER_TIMEOUT);
    // A follower that wakes up later than this does not stand for election, and sleeps again.
    RaftServerConfigKeys.setSleepDeviationThreshold(p, time(electionTimeoutMin));
    RaftServerConfigKeys.LeaderElection.setMemberMajorityAdd(p, true);
    RaftServerConfigKeys.Log.setSegmentSizeMax(p, segment);
    RaftServerConfigKeys.Log.setPreallocatedSize(
        p, externalPayloads ? segment : SizeInBytes.valueOf("1MB"));
    // Without it Ratis truncates at offsets that count the payloads, which its files do not hold.
    RaftServerConfigKeys.Log.StateMachineData.setCachingEnabled(p, true);
    // Both fsyncs at once, that of the payload and that of its entry; with its unsafe flush Ratis
    // would then not wait for the payload at all.
    RaftServerConfigKeys.Log.StateMachineData.setSync(p, fsync != FsyncPolicy.ALWAYS);
    RaftServerConfigKeys.Log.StateMachineData.setReadTimeout(p, READ_TIMEOUT);
    // Acknowledges before its own fsync, which then runs in the background. But see SafeFlush.
    RaftServerConfigKeys.Log.setUnsafeFlushEnabled(p, fsync != FsyncPolicy.ALWAYS);
    RaftServerConfigKeys.Log.setWriteBufferSize(p, SizeInBytes.valueOf(entry.getSize() + 64));
    // A cached segment of short entries takes a MiB of the heap, in each group.
    RaftServerConfigKeys.Log.setSegmentCacheNumMax(p, 1);
    RaftServerConfigKeys.Log.setSegmentCacheSizeMax(p, externalPayloads ? entry : segment);
    RaftServerConfigKeys.Log.setQueueByteLimit(p, SizeInBytes.valueOf("64MB"));
    RaftServerConfigKeys.Log.setPurgeUptoSnapshotIndex(p, true);
    RaftServerConfigKeys.Log.setPurgeGap(p, 8);
    RaftServerConfigKeys.Log.setAppendEntriesComposeEnabled(p, false);
    RaftServerConfigKeys.Log.setLogMetadataEnabled(p, false);
    RaftServerConfigKeys.Log.Appender.setBufferByteLimit(
        p, SizeInBytes.valueOf(entry.getSize() + RECORD_BYTES));
    RaftServerConfigKeys.Log.Appender.setInstallSnapshotEnabled(p, false);
    RaftServerConfigKeys.Log.Appender.setRetryPolicy(p, retryPolicy());
    RaftServerConfigKeys.Write.setByteLimit(p, SizeInBytes.valueOf("64MB"));
    RaftServerConfigKeys.RetryCache.setExpiryTime(p, TimeDuration.valueOf(10, TimeUnit.SECONDS));
    RaftServerConfigKeys.Snapshot.setTriggerWhenStopEnabled(p, false);
    RaftServerConfigKeys.Read.setOption(p, RaftServerConfigKeys.Read.Option.LINEARIZABLE);
    RaftServerConfigKeys.Read.setLeaderLeaseEnabled(p, true);
    RaftServerConfigKeys.Read.setLeaderLeaseTimeoutRatio(
        p, LEASE_RATIO * Math.min(1, OTHERS_TIMEOUT_MILLIS / electionTimeoutMin.toMillis()));
    return p;
  }

  /** Silence of a leader after which a group has none. */
  Duration noLeader() {
    Duration elections = electionTimeoutMax.multipliedBy(5);
    return elections.compareTo(NO_LEADER_MIN) > 0 ? elections : NO_LEADER_MIN;
  }

  /**
   * The waits of a leader before it retries to send to a follower: 1 ms for the first ten times,
   * then a fifth of the heartbeat interval.
   *
   * <p>They must be shorter than that interval. A leader that slept through it sends a heartbeat
   * and no entry. A follower whose database is ahead of its log answers heartbeats with an
   * inconsistency that does not contain its next index: only the answer to an entry does. With
   * Ratis' default waits of one and five seconds such a follower would never catch up.
   */
  private String retryPolicy() {
    long millis = Math.max(1, electionTimeoutMin.toMillis() / 10);
    return "1ms,10, %dms,%d".formatted(millis, Integer.MAX_VALUE - 10);
  }

  private static TimeDuration time(Duration duration) {
    return TimeDuration.valueOf(duration.toMillis(), TimeUnit.MILLISECONDS);
  }
}
