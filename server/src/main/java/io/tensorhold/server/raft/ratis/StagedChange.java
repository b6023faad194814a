package io.tensorhold.server.raft.ratis;

import static io.tensorhold.server.raft.ratis.Resignation.method;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Optional;
import org.apache.ratis.server.RaftServer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A change of members that waits for new ones to catch up, and is not in the log yet.
 *
 * <p>Ratis has no request that ends one, and gives it up only if a new member is silent. One that
 * answers and never catches up, as without space for its copy, would block all further changes and
 * transfers of leadership.
 */
public final class StagedChange {
  private static final Logger log = LoggerFactory.getLogger(StagedChange.class);

  private StagedChange() {}

  /** Fails the one of a member that leads, as a silent new member would; false if it has none. */
  public static boolean cancel(RaftServer.Division member) {
    try {
      synchronized (member) { // as the leader's own thread, which completes the change
        Object role = method(member, "getRole").invoke(member);
        Object leader = ((Optional<?>) method(role, "getLeaderState").invoke(role)).orElse(null);
        if (leader == null) {
          return false;
        }
        Field field = leader.getClass().getDeclaredField("stagingState");
        field.setAccessible(true);
        Object staged = field.get(leader);
        if (staged != null) {
          fail(staged);
        }
        return staged != null;
      }
    } catch (ReflectiveOperationException e) {
      log.warn("a change of members can't be cancelled: {}", e.toString());
      return false;
    }
  }

  private static void fail(Object staged) throws ReflectiveOperationException {
    Method fail =
        Arrays.stream(staged.getClass().getDeclaredMethods())
            .filter(one -> one.getName().equals("fail"))
            .findFirst()
            .orElseThrow(() -> new NoSuchMethodException("fail"));
    fail.setAccessible(true);
    fail.invoke(staged, (Object) null); // the reason, which only its message has
  }
}
