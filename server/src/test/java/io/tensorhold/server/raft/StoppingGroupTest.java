package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.metadata.FlushPressure;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.server.RaftServer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A group is stopped, as for a repair, while it has a committed entry that it can't apply. */
@Timeout(120)
@org.junit.jupiter.api.Tag("long")
class StoppingGroupTest {
  private static final int BLOCK = 262_144;
  private static final Duration PATIENCE = Duration.ofSeconds(20);

  @TempDir private Path directory;
  private SingleServerNode server;
  private RaftServer.Division member;
  private ShardState state;
  private final CompletableFuture<Void> stopped = new CompletableFuture<>();

  @BeforeEach
  void start() throws IOException {
    server = new SingleServerNode(directory, 1);
    member = server.node().member(0);
    state = server.node().shard(0).state();
  }

  @AfterEach
  void close() throws IOException {
    server.close();
  }

  private CompletableFuture<AppendResult> append(byte[] entry) {
    return server.node().shard(0).append(LogEntry.of(entry));
  }

  private static byte[] assign(int block) {
    return EntryFormat.push(
        new BlockPush(
            List.of(new Tag(1, block + 1, 0)),
            Operation.ASSIGN,
            List.of(new Part(7, block, Codec.F32, 4 * BLOCK, new int[0])),
            MemorySegment.ofArray(new float[BLOCK])));
  }

  /** Commits an entry, and stops the group up to where Ratis waits for it to be applied. */
  private void stopWith(byte[] entry) {
    long before = member.getRaftLog().getLastCommittedIndex();
    var _ = append(entry);
    until("the commit", () -> member.getRaftLog().getLastCommittedIndex() > before);
    Thread stopping =
        Thread.ofPlatform()
            .daemon()
            .start(
                () -> {
                  member.close();
                  stopped.complete(null);
                });
    until(
        "the wait for the entry",
        () ->
            stopped.isDone()
                || Arrays.stream(stopping.getStackTrace())
                    .anyMatch(frame -> frame.getMethodName().equals("stopAndJoin")));
  }

  @Test
  void entryThatFailsDoesNotHoldUpTheStop() {
    ShardState lock = state;
    synchronized (lock) { // the entry fails no earlier
      stopWith(new byte[] {(byte) 0xEE, 1, 2});
    }

    assertThat(stopped).succeedsWithin(PATIENCE);
  }

  @Test
  void entryThatWaitsForAFailingFlushIsLeftToTheNextStart() throws IOException {
    Path staging = new DataFiles(directory).shard(0).staging();
    FileUtil.delete(staging);
    Files.createFile(staging); // in the place of the folder: nothing can be written there
    var tensor = new ParameterRecord(7, DType.F32, Codec.F32, 100L * BLOCK, BLOCK, null);
    long index = append(EntryFormat.register(tensor)).join().index();
    int block = 0;
    while (state.pressure() != FlushPressure.NOW) {
      index = append(assign(block++)).join().index();
    }

    stopWith(assign(block));

    assertThat(stopped).succeedsWithin(PATIENCE);
    assertThat(state.appliedIndex()).isEqualTo(index);
    Files.delete(staging);
    until("the restart", () -> server.node().shard(0).leadership().leads());
    assertThat(server.node().shard(0).state().applied(1, block + 1)).isTrue();
  }
}
