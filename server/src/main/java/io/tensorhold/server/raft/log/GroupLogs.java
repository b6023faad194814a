package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.protocol.TermIndex;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The logs of this server's Raft groups on disk, for work on them while a group is not running.
 *
 * <p>The log of a group whose database is damaged is quarantined: it gets a name that Ratis does
 * not take for a group's. Its entries and votes are good, and are needed again once the database is
 * repaired. The name also tells the next process, if this one is killed before.
 */
public record GroupLogs(DataFiles files) {
  private static final Logger logger = LoggerFactory.getLogger(GroupLogs.class);

  /** Whether the group has a log here that is not quarantined. */
  public boolean exists(RaftGroupId group) {
    return Files.isDirectory(files.log(group.getUuid()).directory());
  }

  /** Whether a group's log, quarantined or not, has a file of entries. */
  public boolean hasSegments(RaftGroupId group) throws IOException {
    return !RatisSegment.list(of(group)).isEmpty();
  }

  public boolean isQuarantined(RaftGroupId group) {
    return Files.isDirectory(files.quarantinedLog(group.getUuid()).directory());
  }

  /** Hides a group's log from Ratis; the group is not running. */
  public void quarantine(RaftGroupId group) throws IOException {
    FileUtil.move(
        files.log(group.getUuid()).directory(), files.quarantinedLog(group.getUuid()).directory());
  }

  /** The same for a database that can't be opened, which the next start tries again. */
  public void quarantineUnopened(RaftGroupId group) throws IOException {
    quarantine(group);
    try {
      Files.write(of(group).unopened(), new byte[0]);
    } catch (IOException e) {
      logger.warn(
          "{} waits for a repair, also after a restart: {}", of(group).directory(), e.toString());
    }
  }

  /** Shows a quarantined log to Ratis again. */
  public void release(RaftGroupId group) throws IOException {
    Files.deleteIfExists(of(group).unopened());
    FileUtil.move(
        files.quarantinedLog(group.getUuid()).directory(), files.log(group.getUuid()).directory());
  }

  /** A group's log, quarantined or not. */
  public GroupLog of(RaftGroupId group) {
    return isQuarantined(group)
        ? files.quarantinedLog(group.getUuid())
        : files.log(group.getUuid());
  }

  /** Bytes of a group's log, without the files that are kept for later segments. */
  public long bytes(RaftGroupId group) throws IOException {
    return bytes(of(group));
  }

  /** As {@link #bytes(RaftGroupId)}, of a log. */
  public static long bytes(GroupLog log) throws IOException {
    return Stream.concat(
            FileUtil.list(log.segments()).stream(), FileUtil.list(log.payloads()).stream())
        .filter(GroupLog::isSegment)
        .mapToLong(file -> file.toFile().length()) // 0 if it is purged meanwhile
        .sum();
  }

  /** First index in a group's log, quarantined or not; 0 if there is no log. */
  public long firstIndex(RaftGroupId group) throws IOException {
    return firstIndex(of(group));
  }

  /** The segment that a group's log begins with, quarantined or not; null without one. */
  public @Nullable Path firstSegment(RaftGroupId group) throws IOException {
    List<RatisSegment> segments = RatisSegment.list(of(group));
    return segments.isEmpty() ? null : segments.get(purged(segments)).file();
  }

  /** The first entry in the bytes of a segment; null without one. */
  public static @Nullable TermIndex firstEntry(byte[] segment) throws IOException {
    return RatisSegment.firstEntry(ByteBuffer.wrap(segment));
  }

  /** As {@link #firstIndex(RaftGroupId)}, of a log. */
  public static long firstIndex(GroupLog log) throws IOException {
    List<RatisSegment> segments = RatisSegment.list(log);
    return segments.isEmpty() ? 0 : segments.get(purged(segments)).first();
  }

  /**
   * Number of first segments that a purge has left behind. Ratis deletes the latest purged segment
   * first, so that a kill or a failing disk in between leaves a gap after the others.
   */
  private static int purged(List<RatisSegment> segments) {
    int purged = segments.size() - 1;
    while (purged > 0
        && Objects.equals(segments.get(purged - 1).last(), segments.get(purged).first() - 1)) {
      purged--;
    }
    return Math.max(0, purged);
  }

  /**
   * Prepares all logs for a start. Last records that a kill left half-written are truncated, and
   * what the killed process had not fsynced yet is: whatever is read here counts as durable.
   * ({@link PayloadIndex} does so with payloads.) A vote that an earlier release has lost is
   * replaced ({@link VoteFile}).
   */
  public void recover() throws IOException {
    for (GroupLog log : all()) {
      recover(log);
    }
  }

  /** The logs, quarantined or not, without other files, such as a disk's {@code lost+found}. */
  private List<GroupLog> all() throws IOException {
    return FileUtil.list(files.logs()).stream()
        .filter(log -> DataFiles.GROUP.matcher(String.valueOf(log.getFileName())).matches())
        .map(GroupLog::new)
        .toList();
  }

  /** Prepares the log of a group that is not running for its next start, in the same way. */
  public void recover(RaftGroupId group) throws IOException {
    recover(of(group));
  }

  private static void recover(GroupLog log) throws IOException {
    List<RatisSegment> segments = RatisSegment.list(log);
    for (RatisSegment segment : segments) {
      if (segment.last() == null) {
        segment.truncateTornRecord();
        segment.sync();
        long last = segment.lastIndex();
        if (last >= segment.first() && segments.stream().anyMatch(one -> one.first() == last + 1)) {
          // A loss of power has kept the name of the next segment, and not the renaming before it.
          FileUtil.move(segment.file(), log.closedSegment(segment.first(), last));
        }
        FileUtil.force(log.segments());
      }
    }
    new VoteFile(log).recover();
  }

  /**
   * Fsyncs the log of a running group, as far as it is written. Ratis may rename or purge a segment
   * meanwhile; then all are fsynced again, which takes no time where nothing has changed.
   */
  static void sync(GroupLog log) throws IOException {
    boolean done = false;
    while (!done) {
      try {
        for (Path directory : List.of(log.segments(), log.payloads())) {
          for (Path file : FileUtil.list(directory)) {
            if (GroupLog.isSegment(file)) {
              FileUtil.force(file);
            }
          }
          FileUtil.force(directory);
        }
        done = true;
      } catch (NoSuchFileException renamed) {
        if (!Files.isDirectory(log.segments()) || !Files.isDirectory(log.payloads())) {
          throw renamed; // the replica has left, or its files were deleted
        }
      }
    }
  }

  /**
   * Logs whose file with the members is empty, damaged or gone, and that have no entry that names
   * them.
   */
  public List<GroupLog> withLostMembers() throws IOException {
    List<GroupLog> lost = new ArrayList<>();
    for (GroupLog log : all()) {
      if (MembershipFile.isLost(log)
          && (Files.exists(log.members()) || !isEmpty(log))
          && MembershipFile.last(log) == null) {
        lost.add(log);
      }
    }
    return lost;
  }

  /**
   * Deletes the logs of groups that have neither members nor an entry: the process that made them
   * was killed before it got them from a leader. Ratis would start such a group without members, so
   * that it could never have a leader. Without its log it is created or joined again.
   */
  public void deleteWithoutMembers() throws IOException {
    for (Path group : FileUtil.list(files.logs())) {
      boolean own = DataFiles.GROUP.matcher(String.valueOf(group.getFileName())).matches();
      if (own || group.equals(files.removedLogs())) {
        deleteWithoutMembers(new GroupLog(group));
      }
    }
  }

  /**
   * Gives up the log of a group that has left this server, if there is one. It is renamed first: a
   * part of it, which a kill would leave, looks like a damaged log, and the server would not start.
   */
  public void discard(RaftGroupId group) throws IOException {
    if (exists(group) || isQuarantined(group)) {
      deleteDiscarded(group);
      FileUtil.move(of(group).directory(), files.leftLog(group.getUuid()).directory());
    }
  }

  /** Records that a discarded log has been here; see {@code RecipientInterceptor}. */
  public void markFormerMember(RaftGroupId group) throws IOException {
    if (isDiscarded(group)) {
      Files.write(files.log(group.getUuid()).former(), new byte[0]);
      FileUtil.force(files.logs());
    }
  }

  public boolean isDiscarded(RaftGroupId group) {
    return Files.exists(files.leftLog(group.getUuid()).directory());
  }

  public void deleteDiscarded(RaftGroupId group) throws IOException {
    FileUtil.delete(files.leftLog(group.getUuid()).directory());
  }

  /**
   * Checks before a start that a log which has had entries has not lost all of them. Ratis never
   * purges its last segment, and only a follower empties its log for a snapshot.
   *
   * @param name of the group, for people
   * @throws IOException if they are gone, and no other server has to have them
   */
  public void requireSegments(RaftGroupId group, String name, String server) throws IOException {
    GroupLog log = files.log(group.getUuid());
    if (!RatisSegment.list(log).isEmpty()) {
      if (isEmpty(log)) { // Ratis deletes a segment without entries as it starts
        markEmptied(log);
      } else {
        Files.deleteIfExists(log.emptied());
      }
      requireMarkedSegment(log, name, server);
      return;
    }
    MembershipFile members = MembershipFile.last(log);
    if (members == null || Files.exists(log.emptied())) {
      return;
    }
    if (members.hasOnlyVoter(server)) {
      throw new IOException(
          "the log files of %s are gone from %s, and with them what was written since its last flush: restore the data directory from a backup. To go on from that flush, create the empty file %s"
              .formatted(name, log.segments(), log.emptied()));
    }
    logger.warn(
        "{} has no log files in {}. Unless it has just been copied to this server, they were deleted: keep the other servers running until it has caught up",
        name,
        log.segments());
  }

  /**
   * Checks before a start that an only replica with a whole log has its directory. It could be made
   * anew from the log, but would be hidden with all later writes once its disk is mounted.
   *
   * @throws IOException if it is gone
   */
  public void requireReplica(RaftGroupId group, int shard, String server) throws IOException {
    GroupLog log = files.log(group.getUuid());
    Path replica = files.shard(shard).directory();
    if (Files.exists(replica) || RatisSegment.list(log).isEmpty() || firstIndex(log) > 0) {
      return;
    }
    MembershipFile members = MembershipFile.last(log);
    if (members != null && members.hasOnlyVoter(server)) {
      throw new IOException(
          "the only replica of shard %d is gone from %s: mount its disk. If that is lost, create the empty folder %s, and the replica is made anew from its log"
              .formatted(shard, files.shards(), replica));
    }
  }

  /** Checks that a log has not lost its last segment, of which entries were synced. */
  private static void requireMarkedSegment(GroupLog log, String name, String server)
      throws IOException {
    SegmentMark mark = SegmentMark.of(log);
    if (mark == null
        || mark.read() <= RatisSegment.HEADER_BYTES
        || mark.first() <= RatisSegment.list(log).getLast().first()) {
      return;
    }
    String loss =
        "the last log file of %s is gone, %s".formatted(name, log.openSegment(mark.first()));
    MembershipFile members = MembershipFile.last(log);
    if (members != null && members.hasOnlyVoter(server)) {
      throw new IOException(
          "%s, and with it acknowledged writes: restore the data directory from a backup. To go on without them, delete %s"
              .formatted(loss, mark.file()));
    }
    logger.warn("{}: keep the other servers running until it has caught up", loss);
  }

  /** Tells the next start that this server itself deletes the last segment of a log. */
  static void markEmptied(GroupLog log) throws IOException {
    Files.write(log.emptied(), new byte[0]);
    FileUtil.force(log.directory());
  }

  /**
   * Deletes such a log of a group that is not running. A replica that could not be created, as on a
   * full disk, leaves one, and Ratis would create none again where a directory is.
   */
  public void deleteWithoutMembers(RaftGroupId group) throws IOException {
    deleteWithoutMembers(files.log(group.getUuid()));
  }

  private static void deleteWithoutMembers(GroupLog log) throws IOException {
    if (Files.isDirectory(log.directory()) && Files.notExists(log.members()) && isEmpty(log)) {
      FileUtil.delete(log.directory());
    }
  }

  private static boolean isEmpty(GroupLog log) throws IOException {
    for (RatisSegment segment : RatisSegment.list(log)) {
      if (segment.lastIndex() >= segment.first()) {
        return false;
      }
    }
    return true;
  }

  /**
   * Makes a log, quarantined or not, fit the database, which holds everything up to an entry.
   *
   * <p>A log that ends before that entry is deleted: Ratis would append what follows right behind
   * the last segment, and refuse the gap. So is one that has another entry in its place, left of a
   * leader that could not commit it: the database may come from another server since. Ratis would
   * continue behind it, and send it to others once this server leads. Else the entries before a gap
   * are deleted, which an unfinished purge has left. The votes stay, and so do members that an
   * entry has changed which was not applied here, unless it may be of such a leader.
   */
  public void fitTo(RaftGroupId group, TermIndex database) throws IOException {
    GroupLog log = of(group);
    List<RatisSegment> segments = RatisSegment.list(log);
    boolean differs = differs(segments, database);
    boolean covered = !segments.isEmpty() && segments.getLast().lastIndex() < database.getIndex();
    List<RatisSegment> obsolete =
        differs || covered ? segments : segments.subList(0, purged(segments));
    if (!obsolete.isEmpty()) {
      if (obsolete.size() == segments.size()) {
        markEmptied(log);
      }
      for (RatisSegment segment : obsolete) {
        MembershipFile members = differs ? null : segment.members();
        if (members != null) {
          members.write(log);
        }
        Files.delete(segment.file());
      }
      FileUtil.force(log.segments());
    }
  }

  /**
   * Fills the log of an only voter with empty entries, if it has lost some that rows of its
   * database contain. New entries would get their indexes, and these rows would skip them.
   *
   * @param flushed index up to which the database holds everything; the log fits that
   * @param ahead the last entry that its rows may contain
   */
  public void extend(RaftGroupId group, long flushed, TermIndex ahead, String server)
      throws IOException {
    GroupLog log = of(group);
    List<RatisSegment> segments = RatisSegment.list(log);
    long last = segments.isEmpty() ? flushed : segments.getLast().lastIndex();
    MembershipFile members = last < ahead.getIndex() ? MembershipFile.last(log) : null;
    if (members == null || !members.hasOnlyVoter(server)) {
      return;
    }
    if (!segments.isEmpty() && segments.getLast().last() == null) {
      RatisSegment open = segments.getLast();
      if (last < open.first()) {
        Files.delete(open.file());
      } else {
        FileUtil.move(open.file(), log.closedSegment(open.first(), last));
      }
    }
    SegmentMark.of(log.openSegment(last + 1)).clear();
    RatisSegment.writeEmptyEntries(log, last + 1, ahead);
    logger.warn(
        "{} has lost entries {} to {}, and goes on behind them. Some rows of tables have their pushes",
        log.directory(),
        last + 1,
        ahead.getIndex());
  }

  /** Whether a log has an entry of another term at an index. */
  private static boolean differs(List<RatisSegment> segments, TermIndex entry) throws IOException {
    for (RatisSegment segment : segments) {
      if (segment.first() <= entry.getIndex() && entry.getIndex() <= segment.lastIndex()) {
        return segment.entries().stream()
            .anyMatch(one -> one.index() == entry.getIndex() && one.term() != entry.getTerm());
      }
    }
    return false;
  }
}
