package io.tensorhold.server.raft.log;

import org.apache.ratis.server.RaftServer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The exemption of one group from the {@link FsyncPolicy}: Ratis has one setting for all groups.
 */
public final class SafeFlush {
  private static final Logger logger = LoggerFactory.getLogger(SafeFlush.class);

  private SafeFlush() {}

  /** Makes a group that starts fsync its entries before it acknowledges or applies them. */
  public static void enable(RaftServer.Division member) {
    try {
      RatisField.ofLogWorker(member, "unsafeFlush").set(false);
    } catch (ReflectiveOperationException e) {
      logger.warn("a log is only as durable as raft.fsync says: {}", e.toString());
    }
  }
}
