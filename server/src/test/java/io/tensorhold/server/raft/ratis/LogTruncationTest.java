package io.tensorhold.server.raft.ratis;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.Truncations;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftGroupMemberId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.raftlog.segmented.SegmentedRaftLog;
import org.apache.ratis.server.storage.RaftStorage;
import org.apache.ratis.statemachine.StateMachine.DataApi;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.util.SizeInBytes;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A log of Ratis with three segments of five entries each is truncated. */
@Timeout(60)
@Tag("long")
class LogTruncationTest {
  @TempDir private Path directory;
  private GroupLog files;
  private RaftStorage storage;
  private SegmentedRaftLog log;

  /** Completes when Ratis closes the group. */
  private final CompletableFuture<Void> closed = new CompletableFuture<>();

  /** The log's writer waits for it before it acknowledges entries. */
  private volatile CompletableFuture<Void> disk = CompletableFuture.completedFuture(null);

  private final DataApi slowFiles =
      new DataApi() {
        @Override
        public CompletableFuture<Void> flush(long index) {
          return disk;
        }
      };
  private final Truncations truncations = new Truncations(() -> slowFiles);
  private final BaseStateMachine machine =
      new BaseStateMachine() {
        @Override
        public DataApi data() {
          return truncations;
        }
      };

  @BeforeEach
  @Timeout(60)
  void write() throws IOException {
    AtomicFiles.correct();
    LogTruncation.correct();
    LogFormatting.correct();
    SegmentMarking.correct();
    files = new GroupLog(directory);
    open(RaftStorage.StartupOption.FORMAT);
    for (int index = 0; index < 15; index++) {
      append(1 + index / 5, index);
    }
  }

  private void open(RaftStorage.StartupOption option) throws IOException {
    storage =
        RaftStorage.newBuilder()
            .setDirectory(directory.toFile())
            .setOption(option)
            .setStorageFreeSpaceMin(SizeInBytes.valueOf(0))
            .build();
    storage.initialize();
    var group =
        (RaftServer.Division)
            Proxy.newProxyInstance(
                getClass().getClassLoader(),
                new Class<?>[] {RaftServer.Division.class},
                (_, method, _) ->
                    switch (method.getName()) {
                      case "close" -> closed.complete(null);
                      case "getStateMachine" -> machine;
                      default -> null;
                    });
    log =
        SegmentedRaftLog.newBuilder()
            .setMemberId(RaftGroupMemberId.valueOf(RaftPeerId.valueOf("a"), RaftGroupId.randomId()))
            .setServer(group)
            .setStateMachine(machine)
            .setStorage(storage)
            .setProperties(new RaftProperties())
            .build();
    log.open(-1, entry -> {});
  }

  @AfterEach
  void close() throws IOException {
    log.close();
  }

  private void append(long term, long index) {
    beginAppend(term, index).join();
  }

  private CompletableFuture<Long> beginAppend(long term, long index) {
    return log.appendEntry(
        LogEntryProto.newBuilder()
            .setTerm(term)
            .setIndex(index)
            .setStateMachineLogEntry(StateMachineLogEntryProto.getDefaultInstance())
            .build());
  }

  private void truncate(long index) {
    CompletableFuture.anyOf(log.truncate(index), closed).exceptionally(e -> null).join();
  }

  private List<String> segments() throws IOException {
    return FileUtil.list(files.segments()).stream()
        .filter(GroupLog::isSegment)
        .map(file -> String.valueOf(file.getFileName()))
        .toList();
  }

  /** Puts a folder in a segment's place, which can be neither opened nor deleted. */
  private static void block(Path segment) throws IOException {
    Files.delete(segment);
    Files.createDirectories(segment.resolve("content"));
  }

  @Test
  void entriesAreReplacedInOpenAndClosedSegments() throws IOException {
    truncate(12);
    append(4, 12);
    truncate(3);
    append(5, 3);
    log.close();
    open(RaftStorage.StartupOption.RECOVER);

    assertThat(closed).isNotDone();
    assertThat(segments()).containsExactly("log_0-2", "log_inprogress_3");
    assertThat(log.getLastEntryTermIndex().getTerm()).isEqualTo(5);
  }

  @Test
  void discardedEntriesDoNotCountAsWrittenWhileTheDiskStalls() {
    disk = new CompletableFuture<>();
    var _ = beginAppend(3, 15);
    SingleServerNode.until("the writer to wait", () -> disk.getNumberOfDependents() > 0);
    var _ = log.truncate(12);
    CompletableFuture<Long> replaced = beginAppend(4, 12);
    List<Long> stalled = List.of(log.getFlushIndex(), truncations.lastWritten(log));
    disk.complete(null);
    replaced.join();
    append(4, 13);

    assertThat(stalled).containsExactly(14L, 11L);
    assertThat(truncations.lastWritten(log)).isEqualTo(13);
  }

  /** A gap would be taken for that of a purge, and the segments before it for obsolete. */
  @Test
  void failedDeletionLeavesNoGap() throws IOException {
    block(files.openSegment(10));

    truncate(5);

    assertThat(segments()).containsExactly("log_0-4", "log_5-9", "log_inprogress_10");
  }

  /** Ratis would go on, and acknowledge entries in the place of those that are still on disk. */
  @Test
  void failureClosesTheGroup() throws IOException {
    block(files.openSegment(10));

    truncate(12);

    assertThat(closed).isDone();
  }

  @Test
  void segmentIsNeverShorterThanItsNameSays() throws IOException {
    Path obstacle = Files.createFile(files.segments().resolve("log_5-6"));

    truncate(7);

    Files.delete(obstacle);
    assertThat(segments()).containsExactly("log_0-4", "log_inprogress_5");
    log.close();
    open(RaftStorage.StartupOption.RECOVER);
    assertThat(log.getNextIndex()).isEqualTo(7);
  }

  @Test
  void segmentThatWasBeingTruncatedIsNotTakenForDamaged(@TempDir Path data) throws IOException {
    Path obstacle = Files.createFile(files.segments().resolve("log_10-11"));
    truncate(12);
    Files.delete(obstacle);
    DataFiles server = new DataFiles(data);
    Files.createDirectories(server.logs());
    Files.createSymbolicLink(server.log(new UUID(1, 2)).directory(), directory);

    new GroupLogs(server).recover();

    assertThat(segments()).endsWith("log_inprogress_10");
  }

  /** Ratis asks for this if it has failed to list the groups, as without a free descriptor. */
  @Test
  void existingLogIsNotFormatted() throws IOException {
    log.close();
    storage.close();
    List<Path> before = FileUtil.list(files.segments());

    assertThatThrownBy(() -> open(RaftStorage.StartupOption.FORMAT))
        .hasMessageContaining("is not formatted");

    assertThat(FileUtil.list(files.segments())).isEqualTo(before);
    open(RaftStorage.StartupOption.RECOVER);
    assertThat(log.getNextIndex()).isEqualTo(15);
  }
}
