package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.RocksDbResources;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Sessions that a shard expires, in its log and in its leader's memory. */
class EndedSessionsTest {
  private static final long MODEL = 7;

  private final RocksDbResources rocks = new RocksDbResources(4 << 20);
  private ReplayedShard leader;
  private ReplayedShard successor;
  private long index;

  @BeforeEach
  void start(@TempDir Path folder) {
    leader = new ReplayedShard(folder.resolve("leader"), 1 << 20, rocks);
    successor = new ReplayedShard(folder.resolve("successor"), 1 << 20, rocks);
  }

  @AfterEach
  void stop() {
    leader.close();
    successor.close();
    rocks.close();
  }

  private static long session(long count) {
    return SessionNumber.untagged(count, false, 3);
  }

  private static List<Tag> push(long session, long seq) {
    return List.of(new Tag(session, seq, seq));
  }

  private void log(byte[] entry) {
    for (ReplayedShard shard : List.of(leader, successor)) {
      shard.state.apply(1, index, List.of(ByteBuffer.wrap(entry)));
    }
    index++;
  }

  private static BlockPush empty(List<Push.Tag> tags) {
    return new BlockPush(tags, Push.Operation.ADD, List.of(), MemorySegment.NULL);
  }

  private static Outcome objection(ReplayedShard shard, long session, long seq) {
    return shard.state.overlay().rejection(MODEL, empty(push(session, seq)), null);
  }

  @Test
  void endedSessionIsRefusedThoughALaterCheckpointHoldsItsPushes() {
    long session = session(5);
    Overlay pushes = leader.state.overlay();
    pushes.enter(1);
    pushes.applied(MODEL, empty(push(session, 1)), null);
    List<byte[]> checkpoint = pushes.checkpoint(MODEL);
    log(Objects.requireNonNull(leader.state.end(List.of(session))));
    assertThat(leader.state.end(List.of(session))).isNull();
    checkpoint.forEach(this::log);
    assertThat(objection(leader, session, 2)).isEqualTo(Outcome.EXPIRED);
    assertThat(objection(successor, session, 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(pushes.checkpoint(MODEL)).isEmpty();
  }

  /** Their pushes are in the checkpoint: a successor of the leader must not apply them again. */
  @Test
  void sessionsExpiredInTheOverlayStayExpiredAfterACheckpoint() {
    Overlay pushes = leader.state.overlay();
    pushes.enter(1);
    for (long count = 2; count <= Limits.SESSIONS + 10; count++) {
      pushes.applied(MODEL, empty(push(session(count), 1)), null);
    }
    pushes.checkpoint(MODEL).forEach(this::log);
    assertThat(objection(successor, session(2), 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(objection(successor, session(Limits.SESSIONS), 1)).isEqualTo(Outcome.DUPLICATE);
    assertThat(objection(successor, session(1), 1)).isNull();
  }

  private void pushAndCheckpoint(long first, long last, int clients) {
    Overlay pushes = leader.state.overlay();
    pushes.enter(1);
    for (long count = first; count <= last; count++) {
      long session = SessionNumber.untagged(count, false, 3 + (int) (count % clients));
      pushes.applied(MODEL, empty(push(session, 1)), null);
    }
    pushes.checkpoint(MODEL).forEach(this::log);
  }

  @Test
  void sessionsOfKilledProgramsMakeWayForAClientWithMany() {
    pushAndCheckpoint(1, Limits.SESSIONS, SessionNumber.CLIENTS);
    assertThat(leader.state.abandonedSessions()).as("not idle yet").isEmpty();
    assertThat(successor.state.abandonedSessions()).isEmpty();
    assertThat(successor.state.abandonedSessions()).hasSize(Limits.SESSIONS / 8);

    log(Objects.requireNonNull(leader.state.end(leader.state.abandonedSessions())));
    pushAndCheckpoint(5001, 5500, 1);

    assertThat(objection(successor, session(5001), 2)).isNull();
  }

  @Test
  void clientWithVeryManySessionsEndsNoIdleOneOfAnother() {
    pushAndCheckpoint(1, 10, SessionNumber.CLIENTS);
    pushAndCheckpoint(11, Limits.SESSIONS, 1);

    assertThat(leader.state.abandonedSessions()).isEmpty();
    assertThat(leader.state.abandonedSessions()).isEmpty();
  }

  @Test
  void plainSessionsDoNotExpireWhenTheyEnd() {
    Overlay pushes = leader.state.overlay();
    pushes.enter(1);
    pushes.applied(MODEL, empty(push(9, 1)), null);
    assertThat(leader.state.end(List.of(9L))).isNull();
  }

  /** The record as format 5 has it, with sessions of before their numbers had tags. */
  @Test
  void stateRecordOfAnEarlierFormatIsRead() throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream out = new DataOutputStream(bytes);
    out.writeByte(5);
    for (long number : new long[] {2, 30, 17}) { // term, index, pushes
      out.writeLong(number);
    }
    out.writeInt(0); // dropped parameters
    out.writeLong(3); // forgotten
    out.writeInt(1);
    for (long number : new long[] {8, 4, 17}) { // session, low-water mark, last push
      out.writeLong(number);
    }
    out.writeInt(1);
    out.writeLong(6);
    for (int i = 0; i < 6; i++) { // steps, lives of rows, versions
      out.writeInt(0);
    }
    ShardMetadata metadata = new ShardMetadata();
    metadata.read(bytes.toByteArray());
    assertThat(metadata.index).isEqualTo(30);
    assertThat(metadata.sessions.rejection(3, 1)).isEqualTo(Outcome.EXPIRED);
    assertThat(metadata.sessions.rejection(4, 1)).isNull();
    assertThat(metadata.sessions.rejection(8, 6)).isEqualTo(Outcome.DUPLICATE);
    assertThat(metadata.sessions.rejection(8, 5)).isNull();

    ShardMetadata again = new ShardMetadata();
    again.read(metadata.toBytes());
    assertThat(again.toBytes()).isEqualTo(metadata.toBytes());
    assertThat(again.sessions.rejection(3, 1)).isEqualTo(Outcome.EXPIRED);
  }
}
