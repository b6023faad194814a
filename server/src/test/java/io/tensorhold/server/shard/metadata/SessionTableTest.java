package io.tensorhold.server.shard.metadata;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push.Tag;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.util.List;
import org.junit.jupiter.api.Test;

class SessionTableTest {
  private final SessionTable sessions = new SessionTable();

  /** A session of one of two clients; whose tag it is does not matter here. */
  private static long session(int client, long count) {
    return SessionNumber.untagged(count, false, client) | 77;
  }

  private static void apply(
      SessionTable sessions, long session, long seq, long ackedBelow, long order) {
    sessions.applied(List.of(new Tag(session, seq, ackedBelow)), order);
  }

  @Test
  void appliedPushIsADuplicateFromThenOn() {
    assertThat(sessions.rejection(7, 1)).isNull();
    apply(sessions, 7, 1, 1, 1);
    apply(sessions, 7, 3, 1, 2);
    assertThat(sessions.rejection(7, 1)).isEqualTo(Outcome.DUPLICATE);
    assertThat(sessions.rejection(7, 2)).isNull();
    assertThat(sessions.rejection(7, 3)).isEqualTo(Outcome.DUPLICATE);
  }

  @Test
  void pushBelowTheLowWaterMarkIsNeitherAppliedNorADuplicate() {
    apply(sessions, 7, 10, 10, 1);
    assertThat(sessions.lowWater(7)).isEqualTo(10);
    assertThat(sessions.rejection(7, 9)).isEqualTo(Outcome.PASSED);
    assertThat(sessions.rejection(7, 11)).isNull();
  }

  @Test
  void plainSessionsExpireWithAllOlderOnes() {
    for (int session = 2; session <= Limits.SESSIONS + 2; session++) {
      apply(sessions, session, 1, 1, session);
    }
    assertThat(sessions.size()).isEqualTo(Limits.SESSIONS);
    assertThat(sessions.rejection(1, 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(2, 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(3, 1)).isEqualTo(Outcome.DUPLICATE);
    assertThat(sessions.rejection(Limits.SESSIONS + 3, 1)).isNull();
  }

  @Test
  void sessionsWithACommonPushExpireInOrder() {
    long rounds = Limits.SESSIONS;
    for (long round = 1; round <= rounds; round++) {
      apply(sessions, 2 * round, 1, 1, round);
      apply(sessions, 2 * round + 1, 1, 1, round);
    }
    assertThat(sessions.size()).isEqualTo(Limits.SESSIONS);
    assertThat(sessions.rejection(rounds, 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(rounds + 2, 1)).isEqualTo(Outcome.DUPLICATE);
  }

  @Test
  void clientWithVeryManySessionsLosesItsOwn() {
    long own = 3L * Limits.SESSIONS;
    apply(sessions, session(1, 1), 1, 1, 1);
    for (long count = 3; count < own; count++) {
      apply(sessions, session(2, count), 1, 1, count);
    }
    assertThat(sessions.size()).isEqualTo(Limits.SESSIONS);
    assertThat(sessions.rejection(session(2, 3), 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(session(2, own - 1), 1)).isEqualTo(Outcome.DUPLICATE);
    // The other client's, of which one has pushed, and one not yet.
    assertThat(sessions.rejection(session(1, 1), 1)).isEqualTo(Outcome.DUPLICATE);
    assertThat(sessions.rejection(session(1, 2), 1)).isNull();
    // An older one of the same client that has not pushed yet.
    assertThat(sessions.rejection(session(2, 2), 1)).isNull();
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void clientThatAcknowledgesNothingLosesItsOwnSessions() {
    apply(sessions, session(1, 1), 1, 1, 1);
    long order = 1;
    for (long count = 2; count < 20; count++) {
      for (long seq = 1; seq <= Limits.SESSION_WINDOW; seq++) {
        apply(sessions, session(2, count), seq, 0, ++order);
      }
    }
    assertThat(sessions.size()).isEqualTo(1 + Limits.APPLIED_PUSHES / Limits.SESSION_WINDOW - 1);
    assertThat(sessions.rejection(session(2, 2), 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(session(1, 1), 1)).isEqualTo(Outcome.DUPLICATE);
  }

  @Test
  void endedSessionIsRejectedAndTakesNoMemory() {
    long last = 10L * Limits.SESSIONS;
    for (long count = 2; count < last; count++) {
      apply(sessions, session(1, count), 1, 1, count);
      sessions.expire(SessionRange.of(session(1, count)));
    }
    assertThat(sessions.size()).isZero();
    assertThat(sessions.expired().tagged()).hasSize(1);
    assertThat(sessions.rejection(session(1, 2), 2)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(session(1, 1), 1)).isNull();
    assertThat(sessions.rejection(session(1, last), 1)).isNull();
  }

  @Test
  void expiredRangesAreJoinedInTheLargestGroup() {
    sessions.expire(SessionRange.of(session(1, 1)));
    sessions.expire(SessionRange.of(session(1, 5)));
    for (long count = 1; count <= 2L * Limits.EXPIRED_RANGES; count++) {
      sessions.expire(SessionRange.of(session(2, 3 * count)));
    }
    assertThat(sessions.expired().tagged()).hasSize(Limits.EXPIRED_RANGES);
    assertThat(sessions.rejection(session(1, 3), 1)).isNull();
    assertThat(sessions.rejection(session(2, 4), 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(session(2, 6L * Limits.EXPIRED_RANGES - 1), 1)).isNull();
  }

  @Test
  void windowAboveTheLowWaterMarkIsBounded() {
    for (int seq = 1; seq <= Limits.SESSION_WINDOW; seq++) {
      apply(sessions, 1, seq, 1, seq);
    }
    assertThat(sessions.rejection(1, Limits.SESSION_WINDOW + 1)).isEqualTo(Outcome.WINDOW_FULL);
  }

  @Test
  void pushesOutOfOrderAreAllRecorded() {
    for (long seq = 1; seq <= 1000; seq++) {
      apply(sessions, 7, seq * 617 % 1009, seq / 4, seq);
      apply(sessions, 7, seq * 617 % 1009, seq / 4, seq);
    }
    assertThat(sessions.all().getFirst().seqs()).isSorted().doesNotHaveDuplicates();
    for (long seq = 1; seq <= 1000; seq++) {
      long applied = seq * 617 % 1009;
      assertThat(sessions.rejection(7, applied))
          .isEqualTo(applied >= 250 ? Outcome.DUPLICATE : Outcome.PASSED);
    }
  }

  @Test
  void stateIsReadBack() throws IOException {
    apply(sessions, session(1, 9), 5, 3, 1);
    apply(sessions, session(2, 10), 6, 1, 2);
    apply(sessions, 4, 7, 1, 3);
    sessions.expire(SessionRange.of(session(2, 8)));
    byte[] bytes = bytes(sessions);
    SessionTable read = new SessionTable();
    read.read(new DataInputStream(new ByteArrayInputStream(bytes)), true);
    assertThat(bytes(read)).isEqualTo(bytes);
    assertThat(read.rejection(session(1, 9), 5)).isEqualTo(Outcome.DUPLICATE);
    assertThat(read.rejection(session(1, 9), 2)).isEqualTo(Outcome.PASSED);
    assertThat(read.rejection(session(2, 8), 2)).isEqualTo(Outcome.EXPIRED);
  }

  private static byte[] bytes(SessionTable sessions) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    sessions.write(new DataOutputStream(bytes), true);
    return bytes.toByteArray();
  }

  /** As formats 1 to 5 of a shard's state have it. */
  @Test
  void stateRecordOfAnEarlierFormatIsRead() throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream out = new DataOutputStream(bytes);
    out.writeLong(3); // forgotten
    out.writeInt(2);
    for (long session : new long[] {2, 9}) {
      out.writeLong(session);
      out.writeLong(4); // low
      out.writeLong(session); // last push
      out.writeInt(2);
      out.writeLong(4);
      out.writeLong(6);
    }
    sessions.read(new DataInputStream(new ByteArrayInputStream(bytes.toByteArray())), false);
    assertThat(sessions.rejection(1, 9)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(3, 9)).isEqualTo(Outcome.EXPIRED);
    assertThat(sessions.rejection(2, 6)).isEqualTo(Outcome.DUPLICATE);
    assertThat(sessions.rejection(9, 5)).isNull();
    assertThat(sessions.rejection(8, 1)).isNull();
    assertThat(sessions.lowWater(9)).isEqualTo(4);
  }
}
