package io.tensorhold.server.raft.ratis;

import java.lang.reflect.Method;
import java.util.Optional;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.leader.LeaderState.StepDownReason;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A step down after which another member is elected.
 *
 * <p>A leader that Ratis's public request makes step down stands again before the others miss it,
 * and wins. Only one that has lost its majority stays out of elections, for ten seconds.
 */
public final class Resignation {
  private static final Logger log = LoggerFactory.getLogger(Resignation.class);

  private Resignation() {}

  /** Has a member step down soon, if it leads. Another thread logs why: that may hang, too. */
  public static void submit(RaftServer.Division member, String name, String why) {
    try {
      Object role = method(member, "getRole").invoke(member);
      Object leader = ((Optional<?>) method(role, "getLeaderState").invoke(role)).orElse(null);
      if (leader != null) {
        method(leader, "submitStepDownEvent", StepDownReason.class)
            .invoke(leader, StepDownReason.LOST_MAJORITY_HEARTBEATS);
        Thread.ofPlatform()
            .daemon()
            .start(() -> log.warn("{}: this server steps down, since {}", name, why));
      }
    } catch (ReflectiveOperationException e) {
      log.warn("{} can't step down: {}", name, e.toString());
    }
  }

  static Method method(Object of, String name, Class<?>... parameters)
      throws NoSuchMethodException {
    Method method = of.getClass().getDeclaredMethod(name, parameters);
    method.setAccessible(true);
    return method;
  }
}
