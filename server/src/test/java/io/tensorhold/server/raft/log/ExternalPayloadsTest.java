package io.tensorhold.server.raft.log;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.LogProtoUtils;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.statemachine.impl.BaseStateMachine;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(30) // A payload that is never forced would hold up the end of a failed test.
class ExternalPayloadsTest {
  private static final ByteString PAYLOAD = ByteString.copyFrom(new byte[5000]);

  /** It has space for two payloads. */
  private final LogHeap heap = new LogHeap(8 * 2L * PAYLOAD.size(), () -> 1);

  @TempDir private Path group;

  private static LogEntryProto entry(long index) {
    return LogWriters.entry(1, index, PAYLOAD);
  }

  /** The transaction that Ratis starts to apply an entry of its log. */
  private static TransactionContext applied(long index) {
    return new BaseStateMachine()
        .startTransaction(
            LogProtoUtils.removeStateMachineData(entry(index)), RaftPeerRole.FOLLOWER);
  }

  private static RaftServer starting() {
    return (RaftServer)
        Proxy.newProxyInstance(
            RaftServer.class.getClassLoader(),
            new Class<?>[] {RaftServer.class},
            (proxy, method, arguments) -> {
              throw new IOException("not started");
            });
  }

  @Test
  void aFollowerReadsThosePayloadsFromDiskThatDoNotFitTheHeap() throws Exception {
    try (ExternalPayloads payloads =
        new ExternalPayloads(FsyncPolicy.NEVER, Duration.ofHours(1), true, heap)) {
      payloads.open(starting(), RaftGroupId.randomId(), group);
      for (int index = 1; index <= 4; index++) {
        payloads.write(entry(index), null).join();
      }
      for (int index = 1; index <= 3; index++) {
        assertThat(payloads.entryOf(applied(index)))
            .containsExactly(PAYLOAD.asReadOnlyByteBuffer());
      }
      FileUtil.delete(group);
      assertThatThrownBy(() -> payloads.entryOf(applied(4)))
          .isInstanceOf(UncheckedIOException.class);
    }
  }

  @Test
  void payloadsThatAreTruncatedSkippedOrLeftGiveTheirMemoryBack() {
    ReceivedPayloads received = new ReceivedPayloads(heap);
    received.add(1, 1, PAYLOAD);
    received.add(1, 2, PAYLOAD);
    received.add(2, 2, PAYLOAD);
    assertThat(received.take(2, 2)).isSameAs(PAYLOAD);
    received.add(2, 3, PAYLOAD);
    assertThat(received.take(3, 3)).as("of another leader's entry").isNull();
    received.add(3, 4, PAYLOAD);
    received.close();
    received.add(3, 5, PAYLOAD);
    assertThat(heap.tryReserve(2 * PAYLOAD.size())).isTrue();
  }

  @Test
  void aFollowerFsyncsWhatMustLastBeforeItAcknowledgesIt() throws Exception {
    try (ExternalPayloads payloads =
        new ExternalPayloads(FsyncPolicy.NEVER, Duration.ofHours(1), true, heap)) {
      payloads.open(starting(), RaftGroupId.randomId(), group);
      Path segments = Files.createDirectories(new GroupLog(group).segments());
      payloads.beforeAcknowledging(0);
      Files.delete(segments); // fsyncs fail from now on
      payloads.follow(entry(1), _ -> false);
      payloads.follow(entry(2), List.of(PAYLOAD.asReadOnlyByteBuffer())::equals);
      payloads.beforeAcknowledging(1);
      assertThatThrownBy(() -> payloads.beforeAcknowledging(2)).isInstanceOf(IOException.class);
      assertThatThrownBy(() -> payloads.beforeAcknowledging(3)).isInstanceOf(IOException.class);

      Files.createDirectory(segments);
      payloads.beforeAcknowledging(3);
      Files.delete(segments);
      payloads.beforeAcknowledging(4);
    }
  }

  @Test
  void aFollowerFsyncsUntilThatHasIncludedItsMembers() throws Exception {
    try (ExternalPayloads payloads =
        new ExternalPayloads(FsyncPolicy.NEVER, Duration.ofHours(1), true, heap)) {
      payloads.open(starting(), RaftGroupId.randomId(), group);
      Path segments = Files.createDirectories(new GroupLog(group).segments());
      TermIndex members = TermIndex.valueOf(1, 5);
      payloads.syncMembers(members, 4);
      Files.delete(segments); // fsyncs fail from now on
      assertThatThrownBy(() -> payloads.syncMembers(members, 5)).isInstanceOf(IOException.class);

      Files.createDirectory(segments);
      payloads.syncMembers(members, 5);
      Files.delete(segments);
      payloads.syncMembers(members, 6);
      assertThatThrownBy(() -> payloads.syncMembers(TermIndex.valueOf(2, 5), 6))
          .isInstanceOf(IOException.class);
    }
  }

  /** A flush that waits for the log must not wait for ever. */
  @Test
  void aLogCanBeFsyncedUntilItsReplicaHasLeft() throws Exception {
    try (ExternalPayloads payloads =
        new ExternalPayloads(FsyncPolicy.NEVER, Duration.ofHours(1), true, heap)) {
      Files.createDirectories(new GroupLog(group).segments());
      payloads.open(starting(), RaftGroupId.randomId(), group);
      payloads.write(entry(1), null).join();
      payloads.sync();
      FileUtil.delete(group);
      assertThatThrownBy(payloads::sync).isInstanceOf(UncheckedIOException.class);
    }
  }

  /** Ratis acknowledges an entry when its own file is on disk and this future has ended. */
  @Test
  void anEntryCountsOnlyWhenItsPayloadIsOnDisk() throws Exception {
    CountDownLatch forced = new CountDownLatch(1);
    PayloadLog.Forcer forcer =
        channel -> {
          try {
            forced.await();
          } catch (InterruptedException e) {
            throw new IOException(e);
          }
        };
    try (ExternalPayloads payloads =
        new ExternalPayloads(FsyncPolicy.ALWAYS, Duration.ofHours(1), forcer, true, heap)) {
      Files.createDirectories(new GroupLog(group).segments());
      payloads.open(starting(), RaftGroupId.randomId(), group);
      assertThat(payloads.flush(0)).as("nothing is written").isCompleted();
      var _ = payloads.write(entry(1), null);
      CompletableFuture<Void> first = payloads.flush(1);
      var _ = payloads.write(entry(2), null);
      assertThat(first).isNotDone();
      assertThat(payloads.flush(7)).isNotDone();
      forced.countDown();
      first.join();
      payloads.flush(7).join();
    }
  }
}
