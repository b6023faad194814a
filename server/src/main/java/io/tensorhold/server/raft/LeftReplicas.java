package io.tensorhold.server.raft;

import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.log.GroupLogs;
import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.ratis.protocol.RaftGroupId;

/**
 * The files of replicas that have left this server. A failing disk may refuse to delete them, and
 * Ratis creates no replica where another one's log is. So they are deleted again until they are
 * gone, and at the latest before the server gets such a replica again. Thread-safe.
 */
final class LeftReplicas {
  private final GroupLogs logs;

  /** The directory with the database of each, by group. */
  private final Map<RaftGroupId, Path> databases = new HashMap<>();

  LeftReplicas(GroupLogs logs) {
    this.logs = logs;
  }

  /** What ends a replica for good. */
  interface Leaving {
    void run() throws IOException;
  }

  /**
   * Ends a replica, and adds it. If this server is given the replica again meanwhile, that waits in
   * {@link #replace}: it would begin with the files that are about to be deleted.
   */
  synchronized void add(RaftGroupId group, Path database, Leaving leaving) throws IOException {
    leaving.run();
    databases.put(group, database);
  }

  /** Deletes what is left of all. */
  synchronized void delete() throws IOException {
    for (Map.Entry<RaftGroupId, Path> one : databases.entrySet()) {
      delete(one.getKey(), one.getValue());
    }
  }

  /** The discarded log goes last, since it tells the next process that the database is to go. */
  private void delete(RaftGroupId group, Path database) throws IOException {
    logs.discard(group);
    FileUtil.delete(database);
    logs.markFormerMember(group);
    logs.deleteDiscarded(group);
  }

  /** Completes the deletion of a replica that a kill has interrupted, before the server starts. */
  synchronized void recover(RaftGroupId group, Path database) throws IOException {
    if (logs.exists(group) || logs.isQuarantined(group)) { // an earlier release got it again
      logs.deleteDiscarded(group);
    } else if (logs.isDiscarded(group)) {
      delete(group, database);
    }
  }

  /**
   * Deletes what is left of a replica that this server is about to get again.
   *
   * @throws IOException if it has the replica still, in quarantine: Ratis would begin a second log,
   *     which takes the name that the repair has to give back to the first
   */
  synchronized void replace(RaftGroupId group) throws IOException {
    if (logs.isQuarantined(group) && !logs.exists(group)) {
      throw new IOException("its replica is being repaired, and joins the group after that");
    }
    Path database = databases.get(group);
    if (database != null) {
      delete(group, database);
      databases.remove(group);
    }
  }
}
