package io.tensorhold.server.raft.log;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.UUID;
import java.util.zip.CRC32C;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftConfigurationProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Logs that end before the database does, as a repair from a peer leaves them. */
class GroupLogsTest {
  private static final int ZEROS = 100;

  @TempDir private Path directory;
  private final RaftGroupId group = RaftGroupId.valueOf(new UUID(1, 2));
  private DataFiles files = new DataFiles(Path.of(""));
  private GroupLogs logs = new GroupLogs(files);
  private Path current = Path.of("");

  /** Segments with the entries 5 to 9, and 10 to 12 of which 12 is torn. */
  @BeforeEach
  void segments() throws IOException {
    files = new DataFiles(directory);
    logs = new GroupLogs(files);
    current = Files.createDirectories(files.log(group.getUuid()).segments());
    Files.write(current.resolve("log_5-9"), segment(5));
    byte[] open = segment(3);
    open[open.length - ZEROS - 1] ^= 1;
    Files.write(current.resolve("log_inprogress_10"), open);
    Files.writeString(current.resolve("raft-meta"), "votes");
  }

  private static byte[] segment(int records) {
    ByteBuffer bytes = ByteBuffer.allocate(8 + records * 25 + ZEROS);
    bytes.put("RaftLog1".getBytes(StandardCharsets.US_ASCII));
    for (int i = 0; i < records; i++) {
      int from = bytes.position();
      bytes.put((byte) 20).put((byte) 0x7a).put((byte) 18).put(new byte[18]); // an unknown field
      CRC32C crc = new CRC32C();
      crc.update(bytes.slice(from, 21));
      bytes.putInt((int) crc.getValue());
    }
    byte[] all = new byte[bytes.capacity()];
    bytes.get(0, all);
    return all;
  }

  @Test
  void aGroupWithoutAConfigurationIsDroppedUnlessItHasAnEntry() throws IOException {
    Path empty = files.log(new UUID(3, 4)).segments();
    Files.createDirectories(empty);
    Files.writeString(empty.resolve("raft-meta"), "votes");
    Files.write(empty.resolve("log_inprogress_0"), segment(0));
    Path configured = files.log(new UUID(5, 6)).segments();
    Files.createDirectories(configured);
    Files.writeString(configured.resolve("raft-meta.conf"), "members");
    logs.deleteWithoutMembers();
    assertThat(empty.getParent()).doesNotExist();
    assertThat(configured).exists();
    assertThat(current).exists();
  }

  @Test
  void aLogThatTheDatabaseCoversGoesAndItsVotesStay() throws IOException {
    logs.fitTo(group, TermIndex.valueOf(1, 12));
    assertThat(current.resolve("log_5-9")).doesNotExist();
    assertThat(current.resolve("log_inprogress_10")).doesNotExist();
    assertThat(current.resolve("raft-meta")).exists();
  }

  /** Ratis deletes the latest of them first, and does not start with a gap. */
  @Test
  void whatAnUnfinishedPurgeHasLeftGoes() throws IOException {
    Files.write(current.resolve("log_1-2"), segment(2));
    Files.write(current.resolve("log_3-3"), segment(1));
    assertThat(logs.firstIndex(group)).isEqualTo(5);
    logs.fitTo(group, TermIndex.valueOf(1, 8));
    assertThat(current.resolve("log_1-2")).doesNotExist();
    assertThat(current.resolve("log_3-3")).doesNotExist();
    assertThat(current.resolve("log_5-9")).exists();
    assertThat(current.resolve("log_inprogress_10")).exists();
  }

  /** Else it would look like the rest of a purge, and its entries would go. */
  @Test
  void aSegmentWhoseRenamingALossOfPowerHasUndoneIsClosed() throws IOException {
    Files.move(current.resolve("log_5-9"), current.resolve("log_inprogress_5"));
    Files.write(current.resolve("log_inprogress_10"), segment(0));
    logs.recover();
    assertThat(logs.firstIndex(group)).isEqualTo(5);
    assertThat(current.resolve("log_5-9")).hasBinaryContent(segment(5));
    assertThat(current.resolve("log_inprogress_5")).doesNotExist();
  }

  /** With former members a server could elect itself. */
  @Test
  void membersThatOnlyADeletedLogNamesStay() throws IOException {
    LogEntryProto members =
        LogEntryProto.newBuilder()
            .setIndex(11)
            .setConfigurationEntry(RaftConfigurationProto.getDefaultInstance())
            .build();
    ByteArrayOutputStream open = new ByteArrayOutputStream();
    open.write(LogRecords.HEADER);
    open.write(LogRecords.record(LogEntryProto.newBuilder().setIndex(10).build()));
    open.write(LogRecords.record(members));
    Files.write(current.resolve("log_inprogress_10"), open.toByteArray());

    logs.fitTo(group, TermIndex.valueOf(1, 12));

    assertThat(files.log(group.getUuid()).members()).hasBinaryContent(members.toByteArray());
  }

  @ParameterizedTest
  @ValueSource(ints = {0, 1 << 16})
  void damagedLengthIsNotTakenForATornRecord(int zeros) throws IOException {
    ByteArrayOutputStream log = new ByteArrayOutputStream();
    log.write(LogRecords.HEADER);
    int[] starts = new int[3];
    for (int i = 0; i < starts.length; i++) {
      starts[i] = log.size();
      LogEntryProto.Builder entry = LogEntryProto.newBuilder().setTerm(1).setIndex(10 + i);
      entry.getConfigurationEntryBuilder().addPeersBuilder().setAddress("x".repeat(1 + 99 * i));
      log.write(LogRecords.record(entry.build()));
    }
    log.write(new byte[zeros]);
    for (int start : starts) {
      for (int bit = 0; bit < 16; bit++) {
        byte[] damaged = log.toByteArray();
        damaged[start + bit / 8] ^= (byte) (1 << (bit % 8));
        assertRefused(damaged);
      }
    }
    assertRefused(ByteBuffer.wrap(log.toByteArray()).putInt(starts[1], 0xff70_1234).array());
  }

  private void assertRefused(byte[] segment) throws IOException {
    Path open = Files.write(current.resolve("log_inprogress_10"), segment);
    assertThatThrownBy(() -> logs.recover(group)).hasMessageContaining("is damaged at byte");
    assertThat(open).hasBinaryContent(segment);
  }

  /** A disk may write the second of two pages before the first. */
  @ParameterizedTest
  @ValueSource(ints = {0, 4096, 8192})
  void recordsOfAPageThatALossOfPowerKeptFromTheDiskAreTruncated(int page) throws IOException {
    Path open = current.resolve("log_inprogress_10");
    byte[] bytes = segment(600);
    int kept = Math.max(0, (page - 8) / 25);
    Arrays.fill(bytes, Math.max(page, 8), page + 4096, (byte) 0);
    Files.write(open, bytes);
    logs.recover();
    assertThat(Files.readAllBytes(open)).isEqualTo(Arrays.copyOf(segment(600), 8 + 25 * kept));
  }

  /** The catalog's entry for a model of many tensors has several pages. */
  @ParameterizedTest
  @ValueSource(ints = {1, 2, 3, 4})
  void aRecordThatLacksAnyOfItsPagesIsTruncated(int page) throws IOException {
    ByteBuffer ones = ByteBuffer.allocate(4 * 4096);
    while (ones.hasRemaining()) {
      ones.putDouble(1);
    }
    Path open = current.resolve("log_inprogress_10");
    byte[] bytes = twoRecords(ByteString.copyFrom(ones.flip()));
    Arrays.fill(bytes, page * 4096, Math.min((page + 1) * 4096, bytes.length), (byte) 0);
    Files.write(open, bytes);
    logs.recover();
    assertThat(Files.readAllBytes(open)).isEqualTo(segment(0, LogRecords.record(entry(10))));
  }

  @Test
  void aDamagedReferenceWithPagesOfZerosIsNamed() throws IOException {
    Path open = current.resolve("log_inprogress_10");
    byte[] bytes = twoRecords(new PayloadReference(4 << 20, 7).toByteString());
    bytes[3 * 4096 + 100] ^= 1;
    Files.write(open, bytes);
    assertThatThrownBy(logs::recover).hasMessageContaining(open + " is damaged at byte");
  }

  private static LogEntryProto entry(long index) {
    return LogEntryProto.newBuilder().setTerm(1).setIndex(index).build();
  }

  private static byte[] twoRecords(ByteString logData) throws IOException {
    StateMachineLogEntryProto command =
        StateMachineLogEntryProto.newBuilder().setLogData(logData).setCallId(7).build();
    return segment(
        ZEROS,
        LogRecords.record(entry(10)),
        LogRecords.record(entry(11).toBuilder().setStateMachineLogEntry(command).build()));
  }

  private static byte[] segment(int zeros, byte[]... records) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    bytes.write(LogRecords.HEADER);
    for (byte[] record : records) {
      bytes.write(record);
    }
    bytes.write(new byte[zeros]);
    return bytes.toByteArray();
  }

  @ParameterizedTest
  @ValueSource(strings = {"cccaeb79", "ccdaebf90f", "ccdaebf990d1"})
  void aRecordOfAnImpossibleLengthIsNamedAsDamage(String length) throws IOException {
    Path open = current.resolve("log_inprogress_10");
    byte[] bytes = segment(3);
    byte[] prefix = HexFormat.of().parseHex(length);
    System.arraycopy(prefix, 0, bytes, 8 + 25, prefix.length);
    Files.write(open, bytes);
    assertThatThrownBy(logs::recover)
        .hasMessageContaining(open + " is damaged at byte 33")
        .hasMessageContaining("let it join again");
    assertThat(Files.readAllBytes(open)).isEqualTo(bytes);
  }

  /** A leader that could not commit it has left one, and the database comes from another server. */
  @Test
  void aLogWithAnotherEntryThanTheDatabaseGoes() throws IOException {
    LogEntryProto members =
        entry(12).toBuilder()
            .setConfigurationEntry(RaftConfigurationProto.getDefaultInstance())
            .build();
    byte[] open =
        segment(
            ZEROS,
            LogRecords.record(entry(10)),
            LogRecords.record(entry(11)),
            LogRecords.record(members));
    Files.write(current.resolve("log_inprogress_10"), open);

    logs.fitTo(group, TermIndex.valueOf(1, 11));
    assertThat(current.resolve("log_inprogress_10")).hasBinaryContent(open);

    logs.fitTo(group, TermIndex.valueOf(2, 11));
    assertThat(current.resolve("log_5-9")).doesNotExist();
    assertThat(current.resolve("log_inprogress_10")).doesNotExist();
    assertThat(current.resolve("raft-meta")).exists();
    assertThat(files.log(group.getUuid()).members()).doesNotExist();
  }

  @Test
  void aLogThatReachesTheDatabaseStays() throws IOException {
    logs.fitTo(group, TermIndex.valueOf(1, 11));
    assertThat(current.resolve("log_5-9")).exists();
    assertThat(current.resolve("log_inprogress_10")).exists();
  }

  @Test
  @Timeout(20)
  void syncFailsIfThePayloadsAreGone() {
    assertThatThrownBy(() -> GroupLogs.sync(files.log(group.getUuid())))
        .isInstanceOf(NoSuchFileException.class)
        .hasMessageContaining("payloads");
  }

  @Test
  void segmentThatWasShortenedOrCreatedAgainLosesItsMark() throws IOException {
    Path open = current.resolve("log_inprogress_10");
    Files.write(open, segment(0, LogRecords.record(entry(10)), LogRecords.record(entry(11))));
    SegmentMark mark = SegmentMark.of(open);
    mark.set(Files.size(open));
    RatisSegment.truncate(logs.of(group), new RatisSegment(open, 10, null).entries().getLast());
    logs.recover();

    mark.set(Files.size(open));
    Files.delete(open);
    SegmentChannel.open(open.toFile(), StandardOpenOption.CREATE, StandardOpenOption.WRITE).close();
    assertThat(mark.read()).isZero();
  }

  @Test
  @EnabledOnOs(OS.LINUX) // where /dev/null takes writes and no fsync
  void segmentTakesNoRecordAfterAFailedFsync() throws IOException {
    Path open =
        Files.createSymbolicLink(current.resolve("log_inprogress_77"), Path.of("/dev/null"));
    try (FileChannel segment = SegmentChannel.open(open.toFile(), StandardOpenOption.WRITE)) {
      assertThat(segment.write(ByteBuffer.allocate(1))).isOne();
      assertThatThrownBy(() -> segment.force(false)).isInstanceOf(IOException.class);
      assertThatThrownBy(() -> segment.write(ByteBuffer.allocate(1)))
          .hasMessageContaining("fsync has failed");
    }
  }
}
