package io.tensorhold.server.raft.ratis;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.util.MemoizedSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Ends the thread that applies a log, if it has failed while its member was being closed.
 *
 * <p>Ratis 3.3.1 looks for a failure once, and then waits until all committed entries are applied.
 * After a later failure the thread applies nothing more, and spins. The entries stay in the log.
 */
final class FailedUpdater {
  private static final Logger log = LoggerFactory.getLogger(FailedUpdater.class);

  private FailedUpdater() {}

  /** Does nothing unless the thread has failed and is waited for. */
  static void stop(RaftServer.Division member) {
    try {
      var made = (MemoizedSupplier<?>) field(field(member, "state"), "stateMachineUpdater");
      if (!made.isInitialized()) {
        return;
      }
      Object updater = made.get();
      boolean awaited = ((AtomicReference<?>) field(updater, "stopIndex")).get() != null;
      if (awaited && field(updater, "state").toString().equals("EXCEPTION")) {
        log.warn("{} has failed as its log was being closed, and is stopped", updater);
        Method stop = updater.getClass().getDeclaredMethod("stop");
        stop.setAccessible(true);
        stop.invoke(updater);
      }
    } catch (ReflectiveOperationException e) {
      throw new LinkageError("Ratis is not of the release that this is written for", e);
    }
  }

  private static Object field(Object of, String name) throws ReflectiveOperationException {
    Field field = of.getClass().getDeclaredField(name);
    field.setAccessible(true);
    return field.get(of);
  }
}
