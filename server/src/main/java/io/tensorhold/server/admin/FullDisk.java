package io.tensorhold.server.admin;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardStatus;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongSupplier;

/**
 * What a server does while its disk is too full for writes: it deletes spare files, and transfers
 * its leadership to servers that have space, also that of groups that elect it meanwhile. Without
 * such servers it keeps the leadership, and writes are refused.
 *
 * <p>A leader with space refuses writes, too, while a majority needs servers that have none. They
 * would use up their reserves and stop logging; the shard could then neither be read nor free
 * space.
 */
public final class FullDisk {
  private static final String NO_SPACE =
      "forks can't take over what they read in deleted versions, for lack of disk space: delete models, or enlarge the disk";

  private static final int WAITING_ROUNDS = 10;

  /** Time between two polls for the copies to forks. Each takes the longer, the more tasks wait. */
  private static final long POLL_NANOS = 500_000_000L;

  private final ClusterNode node;
  private final ClusterSurvey survey;
  private final LongSupplier available;
  private final long reserve;

  /** Whether no other server can take the writes of a shard that this one leads. */
  private volatile boolean alone;

  /** Other servers with full disks that a shard led here needs for its majority. */
  private volatile Set<String> fullVoters = Set.of();

  /** Whether a write came since the last round; an idle server does not poll the others. */
  private volatile boolean written;

  /** Rounds for which a fork still counts as waiting for space, as it asks again in each. */
  private final AtomicInteger flattenWaits = new AtomicInteger();

  /** By shard, when a poll last found a majority with space, in {@link System#nanoTime}. */
  private final Map<Integer, Long> votersHadSpace = new ConcurrentHashMap<>();

  /** Whether the shards were told to flush since the disk became full. */
  private boolean flushed;

  /**
   * The disk of a server, which the survey reports to others.
   *
   * @param available free bytes of the databases' disk beyond the reserve; negative within it
   */
  public FullDisk(ClusterNode node, ClusterSurvey survey, LongSupplier available, long reserve) {
    this.available = available;
    this.reserve = reserve;
    this.node = node;
    this.survey = survey;
  }

  /** Whether writes are refused. Called for each write. */
  public boolean refusesWrites() {
    if (!written) {
      written = true;
    }
    return survey.diskFull() || !fullVoters.isEmpty();
  }

  /**
   * Whether checkpoints go on while writes are refused: their pushes were acknowledged, and their
   * space is counted as taken already.
   */
  public boolean takesCheckpoints() {
    return fullVoters.isEmpty() && withinReserve() >= 0;
  }

  /** Whose disks make it refuse writes, as the start of a message. */
  public String cause() {
    Set<String> others = fullVoters;
    return survey.diskFull() || others.isEmpty()
        ? "the server's disk has reached its reserve"
        : "the disks of servers %s, which a majority needs, have reached their reserve"
            .formatted(others);
  }

  /** Whether a refused write may soon succeed, on another server. */
  public boolean mayHandOver() {
    return survey.diskFull() ? !alone : fullVoters.isEmpty();
  }

  /**
   * Admits copies to a fork on a shard. They make no disk full: they leave what ends that state, a
   * quarter more than the reserve. On one that is full all the same they may use half of the
   * reserve if all of them fit there, since a deletion frees its space only after the last one.
   * They never take what acknowledged pushes need: a shard that can't flush applies no more
   * entries, not even deletions.
   *
   * @param entryBytes what an entry copies at most
   * @param restBytes what is left to copy on this server, until the version is free; may be slow
   * @return to be run before each entry; it throws like this
   * @throws TooLarge if this server lacks the space
   * @throws Refusal DISK_FULL if a majority of the shard needs other servers that have none
   */
  Runnable admit(int shard, long entryBytes, LongSupplier restBytes) {
    Runnable check = () -> require(shard, entryBytes <= aboveReserve());
    if (entryBytes > aboveReserve()) {
      long rest = restBytes.getAsLong();
      long each = Math.min(entryBytes, rest);
      boolean intoReserve = (rest == 0 || survey.diskFull()) && rest <= withinReserve();
      check = () -> require(shard, each <= (intoReserve ? withinReserve() : aboveReserve()));
    }
    check.run();
    return check;
  }

  private void require(int shard, boolean fits) {
    if (!fits) {
      flattenWaits.set(WAITING_ROUNDS);
      throw new TooLarge();
    }
    Long polled = votersHadSpace.get(shard);
    if (survey.diskFull() || (polled != null && System.nanoTime() - polled < POLL_NANOS)) {
      return;
    }
    List<ShardStatus> own = node.held().stream().filter(held -> held.shard() == shard).toList();
    if (!survey.fullVoters(own).isEmpty()) {
      throw new Refusal(Reason.DISK_FULL, NO_SPACE);
    }
    votersHadSpace.put(shard, System.nanoTime());
  }

  /** An entry does not fit the disk; a smaller one may. */
  static final class TooLarge extends RuntimeException {
    private static final long serialVersionUID = 1;

    private TooLarge() {
      super(NO_SPACE, null, false, false);
    }
  }

  /** Bytes that can be taken without making the disk full, or keeping it so. */
  private long aboveReserve() {
    long forRewrite = Math.max(0, node.spaceForRewrite() - reserve);
    return available.getAsLong() - reserve / 4 - node.promisedBytes() - forRewrite;
  }

  /** Bytes that can be taken while all that was acknowledged can still be written. */
  private long withinReserve() {
    return withHalfReserve() - node.promisedBytes();
  }

  private long withHalfReserve() {
    return available.getAsLong() + reserve / 2;
  }

  /**
   * Frees what logs and databases keep, also for a fork that waits for space, and transfers
   * leadership. Called twice a second, by one thread at a time.
   */
  void relieve() {
    boolean waits = flattenWaits.getAndUpdate(rounds -> Math.max(0, rounds - 1)) > 0;
    boolean full = survey.diskFull() || waits;
    if (survey.diskFull()) {
      node.endScans();
    }
    if (full) {
      node.deleteSpares();
    }
    flushed &= full;
    if (full && !flushed && node.unwrittenBytes() <= withHalfReserve()) {
      node.held().forEach(held -> node.shard(held.shard()).flushSoon()); // which purges the logs
      flushed = true;
    }
    List<ShardStatus> led = node.held().stream().filter(ShardStatus::leads).toList();
    handOver(led);
    if (written || !fullVoters.isEmpty()) {
      written = false;
      Set<String> others = new TreeSet<>(survey.fullVoters(led));
      others.remove(node.me().getId()); // its own disk is checked more often
      fullVoters = others;
    }
  }

  private void handOver(List<ShardStatus> led) {
    boolean leads = !led.isEmpty() || node.catalog().leadership().leads();
    if (!leads || !survey.diskFull()) {
      alone = false;
      return;
    }
    Set<String> others = survey.withSpace();
    alone =
        others.isEmpty()
            || led.stream().anyMatch(shard -> Collections.disjoint(shard.members(), others));
    if (!others.isEmpty()) {
      node.handOverAtOnce(others::contains);
    }
  }
}
