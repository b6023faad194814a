package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.raft.log.FsyncPolicy;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.retry.RetryPolicy;
import org.apache.ratis.server.RaftServerConfigKeys;
import org.apache.ratis.util.TimeDuration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class RaftSettingsTest {

  /** By default Ratis closes itself for good after a minute, in which a machine may have slept. */
  @Test
  void noPauseEndsRaft() {
    assertThat(RaftServerConfigKeys.closeThreshold(properties(Duration.ofSeconds(1))))
        .isGreaterThan(TimeDuration.valueOf(3650, TimeUnit.DAYS));
  }

  private static RaftProperties properties(Duration timeout) {
    return new RaftSettings(
            timeout,
            timeout.multipliedBy(2),
            64L << 20,
            64,
            0,
            Duration.ZERO,
            FsyncPolicy.ALWAYS,
            Duration.ofSeconds(1),
            true)
        .properties(
            new DataFiles(Path.of("data")),
            InetSocketAddress.createUnresolved("localhost", 1),
            Long.MAX_VALUE);
  }

  /** Otherwise a follower whose database is ahead of its log gets heartbeats only, for ever. */
  @ParameterizedTest
  @ValueSource(ints = {20, 150, 1000, 10_000})
  void leaderThatFailedTriesAgainBeforeTheNextHeartbeat(int electionTimeoutMillis) {
    RaftProperties properties = properties(Duration.ofMillis(electionTimeoutMillis));
    RetryPolicy policy =
        RetryPolicy.parse(
            RaftServerConfigKeys.Log.Appender.retryPolicy(properties), "the appender's policy");
    TimeDuration heartbeats = RaftServerConfigKeys.Rpc.timeoutMin(properties).multiply(0.5);
    for (int attempt : new int[] {1, 10, 11, 31, 2000, 1 << 30}) {
      RetryPolicy.Action action = policy.handleAttemptFailure(() -> attempt);
      assertThat(action.shouldRetry()).isTrue();
      assertThat(action.getSleepTime()).isLessThan(heartbeats.multiply(0.5));
    }
  }

  @ParameterizedTest
  @ValueSource(ints = {100, 400, 5000})
  void leaseEndsBeforeFollowersWithTheDefaultTimeoutElect(int timeout) {
    double ratio =
        RaftServerConfigKeys.Read.leaderLeaseTimeoutRatio(properties(Duration.ofMillis(timeout)));
    assertThat(ratio * timeout).isLessThan(timeout).isLessThan(400);
  }
}
