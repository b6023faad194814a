package io.tensorhold.server.raft.log;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;

/** A log of term 2 whose entries 1 and 2 have payloads, and whose entry 3 is small. */
class SyncMarkTest {
  private static final ByteString PAYLOAD = ByteString.copyFrom(new byte[5000]);
  private static final int SECOND_RECORD = 8192;

  private GroupLog log;

  @BeforeEach
  void writeEntries(@TempDir Path folder) throws IOException {
    log = new GroupLog(folder);
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    bytes.write(LogRecords.HEADER);
    for (int index = 1; index <= 3; index++) {
      LogEntryProto.Builder entry = LogEntryProto.newBuilder().setTerm(2).setIndex(index);
      entry
          .getStateMachineLogEntryBuilder()
          .setLogData(index < 3 ? PayloadReference.to(PAYLOAD).toByteString() : ByteString.EMPTY);
      bytes.write(LogRecords.record(entry.build()));
    }
    Files.createDirectories(log.segments());
    Files.write(log.openSegment(1), bytes.toByteArray());
  }

  private void write(FsyncPolicy fsync, PayloadLog.Forcer disk, long term, long... indices)
      throws IOException {
    try (PayloadLog payloads = PayloadLog.open(log, fsync, Duration.ZERO, disk, () -> 0)) {
      for (long index : indices) {
        var _ = payloads.write(term, index, PayloadReference.to(PAYLOAD), PAYLOAD, List.of());
      }
    }
  }

  private void write(FsyncPolicy fsync, long... indices) throws IOException {
    write(fsync, PayloadLog.Forcer.DISK, 2, indices);
  }

  private void tearSecondPayload(FsyncPolicy fsync) throws IOException {
    write(
        fsync,
        _ -> {
          throw new IOException("no power");
        },
        2,
        2);
    PayloadLogTest.flip(log.payloadSegment(2), 2000);
  }

  private long recover() throws IOException {
    PayloadRecovery.run(log, 0);
    return RatisSegment.list(log).getLast().lastIndex();
  }

  @ParameterizedTest
  @CsvSource({"ALWAYS,20", "ALWAYS,2000", "INTERVAL,2000"})
  void damagedLastPayloadTruncatesNothing(FsyncPolicy fsync, int at) throws IOException {
    write(fsync, 1, 2);
    PayloadLogTest.flip(log.payloadSegment(1), SECOND_RECORD + at);
    assertThatThrownBy(this::recover).hasMessageContaining("restore the data directory");
    PayloadLogTest.flip(log.payloadSegment(1), SECOND_RECORD + at);
    assertThat(recover()).isEqualTo(3);
  }

  @Test
  void startMarksALogWithoutAValidMark() throws IOException {
    write(FsyncPolicy.NEVER, 1, 2);
    Files.write(log.syncMark(), new byte[7]);
    assertThat(recover()).isEqualTo(3);
    Files.delete(log.payloadSegment(1));
    assertThatThrownBy(this::recover).hasMessageContaining("restore the data directory");
  }

  @ParameterizedTest
  @EnumSource
  void tornPayloadIsTruncated(FsyncPolicy fsync) throws IOException {
    write(fsync, 1);
    tearSecondPayload(fsync);
    assertThat(recover()).isEqualTo(1);
  }

  @Test
  void markedPayloadThatIsReceivedAgainMayBeTorn() throws IOException {
    write(FsyncPolicy.ALWAYS, 1, 2);
    tearSecondPayload(FsyncPolicy.ALWAYS);
    assertThat(recover()).isEqualTo(1);
  }

  @Test
  void wholeLogStartsWithAnUnreadableMark() throws IOException {
    Files.createDirectories(log.syncMark());
    write(FsyncPolicy.ALWAYS, 1, 2);
    assertThat(recover()).isEqualTo(3);
  }

  @Test
  void markDoesNotOutliveAnEmptiedLog() throws IOException {
    write(FsyncPolicy.ALWAYS, 1, 2);
    write(FsyncPolicy.ALWAYS, 4);
    Files.move(log.payloadSegment(1), log.spare(1));
    Files.delete(log.openSegment(1));
    PayloadRecovery.run(log, 0);

    writeEntries(log.directory()); // received again, and killed before the first payload
    PayloadRecovery.run(log, 0);
    assertThat(RatisSegment.list(log)).isEmpty();
  }

  @Test
  void markOfAReplacedEntryProvesNothing() throws IOException {
    write(FsyncPolicy.ALWAYS, PayloadLog.Forcer.DISK, 1, 1, 2);
    write(FsyncPolicy.NEVER, 1);
    assertThat(recover()).isEqualTo(1);
  }
}
