package io.tensorhold.server.raft.log;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.ByteArrayOutputStream;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A log with the indices 5 to 9, whose payloads were written under a level and then damaged. */
class PayloadRecoveryTest {
  private static final int FIRST = 5;
  private static final int LAST = 9;
  private static final ByteString PAYLOAD = ByteString.copyFrom(new byte[5000]);
  private static final int RECORD = 8192;

  @TempDir private Path folder;

  private GroupLog group() {
    return new GroupLog(folder);
  }

  /** Writes indices 5 to 7 to a closed segment of Ratis, 8 and 9 to an open one. */
  private void log(FsyncPolicy fsync) throws IOException {
    payloads(fsync, FIRST, LAST);
    entries();
  }

  private void payloads(FsyncPolicy fsync, int first, int last) throws IOException {
    try (PayloadLog payloads =
        PayloadLog.open(group(), fsync, Duration.ofHours(1), PayloadLog.Forcer.DISK, () -> 0)) {
      for (int i = first; i <= last; i++) {
        payloads.write(2, i, PayloadReference.to(PAYLOAD), PAYLOAD, List.of()).join();
      }
    }
  }

  private void entries() throws IOException {
    Path current = Files.createDirectories(group().segments());
    Files.write(current.resolve("log_5-7"), segment(5, 7));
    Files.write(current.resolve("log_inprogress_8"), segment(8, 9));
  }

  private static byte[] segment(int first, int last) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    bytes.write(LogRecords.HEADER);
    for (int i = first; i <= last; i++) {
      LogEntryProto entry =
          LogEntryProto.newBuilder()
              .setTerm(2)
              .setIndex(i)
              .setStateMachineLogEntry(
                  StateMachineLogEntryProto.newBuilder()
                      .setLogData(PayloadReference.to(PAYLOAD).toByteString()))
              .build();
      bytes.write(LogRecords.record(entry));
    }
    bytes.write(new byte[500]);
    return bytes.toByteArray();
  }

  private Path segment() {
    return group().payloadSegment(1);
  }

  private void damage(int index, int at) throws IOException {
    PayloadLogTest.flip(segment(), (long) (index - FIRST) * RECORD + at);
  }

  /** A record that a loss of power has torn: its fsync has not ended, so it is not marked. */
  private void tear(int index, int at) throws IOException {
    damage(index, at);
    Files.deleteIfExists(group().syncMark());
  }

  private void check(long databaseIndex) throws IOException {
    PayloadRecovery.run(group(), databaseIndex);
  }

  private List<Long> left() throws IOException {
    List<Long> left = new ArrayList<>();
    for (RatisSegment segment : RatisSegment.list(group())) {
      segment.entries().forEach(entry -> left.add(entry.index()));
    }
    return left;
  }

  @Test
  void aWholeLogStaysAsItIs() throws IOException {
    log(FsyncPolicy.NEVER);
    check(-1);
    assertThat(left()).containsExactly(5L, 6L, 7L, 8L, 9L);
  }

  @Test
  void damageBelowWhatWasFsyncedIsNamedUnderEveryLevel() throws IOException {
    for (FsyncPolicy fsync : FsyncPolicy.values()) {
      for (int at : List.of(20, 2000)) {
        payloads(fsync, FIRST, 7);
        payloads(fsync, 8, LAST); // opening fsyncs what is there
        entries();
        damage(7, at);
        assertThatThrownBy(() -> check(-1))
            .as("%s, byte %d", fsync, at)
            .hasMessageContaining("byte 16384 of " + segment())
            .hasMessageContaining("restore the data directory");
        FileUtil.delete(group().payloads());
      }
    }
  }

  /** Ratis has the payload of a new leader's entry written before it truncates its own log. */
  @Test
  void killBeforeATruncationLeavesTheFormerEntriesWhole() throws IOException {
    log(FsyncPolicy.ALWAYS);
    try (PayloadLog payloads =
        PayloadLog.open(
            group(), FsyncPolicy.ALWAYS, Duration.ofHours(1), PayloadLog.Forcer.DISK, () -> 0)) {
      payloads.write(3, 7, PayloadReference.to(PAYLOAD), PAYLOAD, List.of()).join();
    }
    check(-1);
    assertThat(left()).containsExactly(5L, 6L, 7L, 8L, 9L);
  }

  @Test
  void deletedDirectoryOfPayloadsIsNotTakenForALossOfPower() throws IOException {
    log(FsyncPolicy.ALWAYS);
    FileUtil.delete(group().payloads());
    assertThatThrownBy(() -> check(6)).hasMessageContaining("restore the data directory");
    assertThat(left()).hasSize(5);
  }

  @Test
  void logThatLosesItsOnlySegmentIsMarkedAsEmptied() throws IOException {
    Files.createDirectories(group().payloads());
    entries();
    check(7);
    assertThat(group().emptied()).doesNotExist();

    check(4);
    assertThat(RatisSegment.list(group())).isEmpty();
    assertThat(group().emptied()).exists();
  }

  @Test
  void whatTheDatabaseHoldsNeedsNoPayload() throws IOException {
    log(FsyncPolicy.ALWAYS);
    damage(7, 2000);
    check(7);
    assertThat(left()).hasSize(5);
  }

  @Test
  void theLastMayBeMissingSinceItsFsyncMayNotHaveEnded() throws IOException {
    for (int at : List.of(20, 2000)) {
      FileUtil.delete(group().payloads());
      log(FsyncPolicy.ALWAYS);
      tear(9, at);
      check(-1);
      assertThat(left()).containsExactly(5L, 6L, 7L, 8L);
    }
  }

  @Test
  void payloadsOfOneFsyncMayReachTheDiskInAnyOrder() throws IOException {
    Semaphore first = new Semaphore(0);
    Semaphore others = new Semaphore(0);
    PayloadLog.Forcer forcer =
        channel -> {
          first.release();
          others.acquireUninterruptibly();
        };
    try (PayloadLog payloads =
        PayloadLog.open(group(), FsyncPolicy.ALWAYS, Duration.ofHours(1), forcer, () -> 0)) {
      for (int i = FIRST; i <= LAST; i++) {
        var _ = payloads.write(2, i, PayloadReference.to(PAYLOAD), PAYLOAD, List.of());
        if (i == FIRST) {
          first.acquireUninterruptibly();
        }
      }
      others.release(2);
      payloads.flush(LAST).join();
    }
    entries();
    tear(7, 2000);
    check(-1);
    assertThat(left()).containsExactly(5L, 6L);
  }

  @ParameterizedTest
  @EnumSource(names = {"INTERVAL", "NEVER"})
  void payloadsAcknowledgedBeforeTheirFsyncMayReachTheDiskInAnyOrder(FsyncPolicy fsync)
      throws IOException {
    log(fsync);
    tear(7, 20);
    check(-1);
    assertThat(left()).containsExactly(5L, 6L);
  }

  @Test
  void theLogEndsBeforeTheFirstThatALossOfPowerTook() throws IOException {
    for (int lost : List.of(9, 8, 7, 5)) {
      FileUtil.delete(group().payloads());
      FileUtil.delete(group().segments());
      log(FsyncPolicy.INTERVAL);
      for (int i = lost; i <= LAST; i++) {
        tear(i, i == lost ? 20 : 2000);
      }
      check(-1);
      assertThat(left()).hasSize(lost - FIRST);
    }
  }

  @Test
  void payloadThatCanNotBeReadNowIsNotTakenForMissing() throws IOException {
    log(FsyncPolicy.ALWAYS);
    PayloadIndex payloads = PayloadIndex.scan(group());
    Path away = Files.move(segment(), folder.resolve("away"));
    assertThatThrownBy(() -> PayloadRecovery.run(group(), payloads, -1))
        .isInstanceOf(FileNotFoundException.class);
    Files.move(away, segment());
    check(-1);
    assertThat(left()).containsExactly(5L, 6L, 7L, 8L, 9L);
  }

  @Test
  void segmentThatCanNotBeRenamedIsNotCutShort() throws IOException {
    log(FsyncPolicy.ALWAYS);
    RatisSegment closed = RatisSegment.list(group()).getFirst();
    RatisSegment.Entry second = closed.entries().get(1);
    Files.createDirectories(group().openSegment(FIRST).resolve("in the way"));
    assertThatThrownBy(() -> RatisSegment.truncate(group(), second))
        .isInstanceOf(IOException.class);
    assertThat(closed.entries()).hasSize(3);
  }

  @Test
  void directoryThatCannotBeReadIsNotTakenForEmpty() throws IOException {
    entries();
    Files.createSymbolicLink(group().payloads(), group().payloads()); // a loop: each stat fails

    assertThatThrownBy(() -> check(-1)).isInstanceOf(IOException.class);

    assertThat(left()).containsExactly(5L, 6L, 7L, 8L, 9L);
  }
}
