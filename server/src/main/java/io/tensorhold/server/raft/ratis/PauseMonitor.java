package io.tensorhold.server.raft.ratis;

import java.lang.reflect.Field;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.util.JvmPauseMonitor;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The thread with which Ratis deposes all leaders of a process that has stood still for ten
 * seconds.
 *
 * <p>A group's only voter would succeed itself, and the new term cost CHECKPOINTED models their
 * steps. Other leaders need no such thread: they step down when their followers have been silent,
 * as after a shorter pause.
 */
public final class PauseMonitor {
  private static final Logger log = LoggerFactory.getLogger(PauseMonitor.class);

  private PauseMonitor() {}

  /** Ends that of a server which has started. */
  public static void stop(RaftServer server) {
    try {
      Field monitor = server.getClass().getDeclaredField("pauseMonitor");
      monitor.setAccessible(true);
      ((JvmPauseMonitor) monitor.get(server)).stop();
    } catch (ReflectiveOperationException e) {
      log.warn("a pause of this server will end the terms of its leaders: {}", e.toString());
    }
  }
}
