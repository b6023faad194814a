package io.tensorhold.server.raft.snapshot;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.raft.statemachine.CatalogStateMachine;
import java.io.IOException;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.ServerSocketChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.OptionalLong;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.zip.CRC32C;
import org.apache.ratis.proto.RaftProtos.FollowerInfoProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerProto;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.proto.RaftProtos.ServerRpcProto;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.protocol.TermIndex;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A replica fetched from another one's copies; only the network between them is cut short. */
class SnapshotFetcherTest {
  private static final int BYTES = 5 << 20;

  @TempDir private Path folder;

  /** What the replica that is copied holds of the log; it grows while copies are made. */
  private long applied = 100;

  /** The copies of a replica in this process, over a line that breaks after so many bytes. */
  private static class Line implements PeerReplicas {
    private final LeasedSnapshots copies;
    private final List<Long> offsets = new ArrayList<>();
    private final List<String> opened = new ArrayList<>();
    private long breaksAfter = Long.MAX_VALUE;
    private Runnable beforeEach = () -> {};

    Line(LeasedSnapshots copies) {
      this.copies = copies;
    }

    @Override
    public @Nullable String addressOf(String serverId) {
      return serverId;
    }

    @Override
    public ReplicaSnapshot open(String address, int shard, long minIndex, String begun)
        throws IOException {
      opened.add(begun);
      return copies.open(minIndex, begun);
    }

    @Override
    public OptionalLong compare(String address, int shard, long index, OptionalLong agreed) {
      throw new UnsupportedOperationException();
    }

    @Override
    public int read(String address, int shard, String copy, String file, long offset, Sink sink)
        throws IOException {
      offsets.add(offset);
      try (SnapshotFileReader reader = copies.read(copy, file, offset)) {
        for (ByteBuffer next = reader.next(); next != null; next = reader.next()) {
          breaksAfter -= next.remaining();
          if (breaksAfter < 0) {
            throw new IOException("the line broke");
          }
          beforeEach.run();
          sink.write(next);
        }
        return reader.crc();
      }
    }
  }

  private Line line(byte[] content) {
    return new Line(
        new LeasedSnapshots(
            files(),
            target -> {
              Files.createDirectories(target);
              Files.write(target.resolve("000001.sst"), content);
              return TermIndex.valueOf(3, applied++);
            },
            System::nanoTime));
  }

  private DataFiles.Replica files() {
    return new DataFiles.Replica(folder);
  }

  private TermIndex fetch(Line line, long minIndex) throws IOException {
    return fetch(line, Duration.ofMinutes(1), minIndex);
  }

  private TermIndex fetch(PeerReplicas peers, Duration stallTimeout, long minIndex)
      throws IOException {
    try (SnapshotFetcher fetcher = new SnapshotFetcher(peers, id -> id, stallTimeout)) {
      return fetcher.fetch(0, files(), "s1", minIndex);
    }
  }

  private static byte[] random(int bytes) {
    byte[] content = new byte[bytes];
    new Random(1).nextBytes(content);
    return content;
  }

  @Test
  void brokenTransferGoesOnInTheMiddleOfTheFile() throws IOException {
    byte[] content = random(BYTES);
    Line line = line(content);
    line.breaksAfter = 2 << 20;
    assertThatThrownBy(() -> fetch(line, 90)).hasMessage("the line broke");
    assertThat(folder.resolve("received")).doesNotExist();
    line.breaksAfter = Long.MAX_VALUE;
    assertThat(fetch(line, 90)).isEqualTo(TermIndex.valueOf(3, 100));
    assertThat(line.offsets).containsExactly(0L, 2L << 20);
    assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(content);
    assertThat(folder.resolve("receiving")).doesNotExist();
  }

  /** The checksum of a large file takes longer than the lease. */
  @Test
  void leaseIsRenewedWhileThePartThatHasComeIsRead() throws IOException {
    Line line = line(new byte[Math.toIntExact(SnapshotFetcher.RENEWAL_BYTES) + (2 << 20)]);
    line.breaksAfter = SnapshotFetcher.RENEWAL_BYTES + (1 << 20);
    assertThatThrownBy(() -> fetch(line, 90)).hasMessage("the line broke");
    line.breaksAfter = Long.MAX_VALUE;
    assertThat(fetch(line, 90)).isEqualTo(TermIndex.valueOf(3, 100));
    assertThat(line.opened).containsExactly("", "at-100", "at-100");
  }

  /** The other server would keep its log from the first snapshot on, until its disk is full. */
  @Test
  void transferThatGetsNothingMoreTakesANewSnapshot() throws IOException {
    Line line = line(random(BYTES));
    line.breaksAfter = 2 << 20;
    try (SnapshotFetcher fetcher = new SnapshotFetcher(line, id -> id, Duration.ofMinutes(1))) {
      for (int i = 0; i < 2; i++) {
        assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90)).hasMessage("the line broke");
        assertThat(applied).as("there is one snapshot").isEqualTo(101);
      }
      line.breaksAfter = Long.MAX_VALUE;
      assertThat(fetcher.fetch(0, files(), "s1", 90)).isEqualTo(TermIndex.valueOf(3, 101));
    }
    assertThat(line.offsets).containsExactly(0L, 2L << 20, 2L << 20);
  }

  /** The other server's disk hangs: its connection stays, and nothing comes. */
  @Test
  void transferThatStandsStillIsGivenUp() {
    Line silent =
        new Line(line(random(100)).copies) {
          @Override
          public int read(
              String address, int shard, String copy, String file, long offset, Sink sink)
              throws IOException {
            while (!Thread.currentThread().isInterrupted()) {
              LockSupport.park();
            }
            throw new IOException("interrupted");
          }
        };
    // On a busy machine its time may be over before the transfer begins: any I/O is interrupted.
    assertThatThrownBy(() -> fetch(silent, Duration.ofMillis(10), 90))
        .isInstanceOf(IOException.class);
    assertThat(Thread.currentThread().isInterrupted()).isFalse();
  }

  /** Logs are purged by a thread that serves all shards. */
  @Test
  void nobodyWaitsForACopyThatIsBeingMade() throws IOException {
    AtomicReference<LeasedSnapshots> copies = new AtomicReference<>();
    List<Long> held = new ArrayList<>();
    copies.set(
        new LeasedSnapshots(
            files(),
            target -> {
              held.add(CompletableFuture.supplyAsync(() -> copies.get().heldIndex()).join());
              Files.createDirectories(target);
              return TermIndex.valueOf(3, 100);
            },
            System::nanoTime));
    copies.get().open(90, "");
    assertThat(held).containsExactly(-1L); // what the copy will hold is not known yet
    assertThat(copies.get().heldIndex()).isEqualTo(100);
  }

  @Test
  void copyThatCouldNotBeMadeLeavesNoFiles() {
    LeasedSnapshots copies =
        new LeasedSnapshots(
            files(),
            target -> {
              Files.createDirectories(target);
              throw new IOException("Too many open files");
            },
            System::nanoTime);
    assertThatThrownBy(() -> copies.open(90, "")).hasMessage("Too many open files");
    assertThat(files().newTransfer()).doesNotExist();
  }

  /** The disk keeps its reserve for the logs, also if something else fills it meanwhile. */
  @Test
  void copyThatDoesNotFitOnTheDiskIsNotBegunOrDeleted() throws IOException {
    AtomicLong space = new AtomicLong(BYTES - 1);
    Line line = line(random(BYTES));
    try (SnapshotFetcher fetcher =
        new SnapshotFetcher(line, id -> id, space::get, Duration.ofMinutes(1))) {
      assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90))
          .hasMessageContaining("needs 6 MiB, and its disk has 4 MiB free");
      assertThat(line.offsets).isEmpty();
      assertThat(fetcher.missingSpace()).isEqualTo(1);

      space.set(BYTES);
      line.beforeEach = () -> space.addAndGet(-BYTES / 2);
      assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90))
          .as("all of it is needed again")
          .hasMessageContaining("needs 6 MiB");
      assertThat(line.offsets).containsExactly(0L);
      assertThat(folder.resolve("receiving")).doesNotExist();

      space.set(Long.MAX_VALUE / 2);
      fetcher.fetch(0, files(), "s1", 90);
      assertThat(fetcher.missingSpace()).isZero();

      space.set(0);
      DataFiles.Replica other = new DataFiles.Replica(folder.resolve("other"));
      CompletableFuture<TermIndex> again = fetcher.start(new FetchScope(), 1, other, "s1", "", 90);
      SingleServerNode.until("a refusal", () -> fetcher.lacksSpace(1));
      assertThat(again).as("Ratis would ask again at once").isNotDone();
    }
  }

  /** Databases number their files alike: those of one name and length may differ. */
  @Test
  void onlyFilesWithTheSameBytesNeedNoSpace() throws IOException {
    byte[] content = random(BYTES);
    Path here = Files.createDirectories(files().database()).resolve("000001.sst");
    Files.write(here, new byte[BYTES]);
    Line line = line(content);
    try (SnapshotFetcher fetcher =
        new SnapshotFetcher(line, id -> id, () -> BYTES - 1, Duration.ofMinutes(1))) {
      assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90))
          .hasMessageContaining("needs 6 MiB, and its disk has 4 MiB free");
      assertThat(line.offsets).as("its checksum alone").containsExactly((long) BYTES);
      assertThat(fetcher.missingSpace()).isEqualTo(1);
    }
    Files.write(here, content);
    try (SnapshotFetcher fetcher =
        new SnapshotFetcher(line, id -> id, () -> 0, Duration.ofMinutes(1))) {
      fetcher.fetch(0, files(), "s1", 90);
    }
    assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(content);
  }

  /** The other server's database was replaced meanwhile, and numbers its files anew. */
  @Test
  @Tag("long")
  void fileOfTheDatabaseHereIsNotContinued() throws IOException {
    byte[] present = new byte[BYTES];
    Path here = Files.createDirectories(files().database()).resolve("000001.sst");
    Files.write(here, present);
    Line before = line(random(BYTES));
    before.breaksAfter = -1;
    assertThatThrownBy(() -> fetch(before, 90)).hasMessage("the line broke");
    byte[] longer = random(2 * BYTES);

    fetch(line(longer), 90);

    assertThat(here).hasBinaryContent(present);
    assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(longer);
  }

  @Test
  void copyThatIsNoLargerThanTheFormerDatabaseNeedsNoReserve() throws IOException {
    Path former = Files.createDirectories(files().database()).resolve("000007.sst");
    Files.write(former, new byte[BYTES]);
    try (SnapshotFetcher fetcher =
        new SnapshotFetcher(line(random(BYTES)), id -> id, () -> -BYTES, Duration.ofMinutes(1))) {
      fetcher.replace(0, files(), "s1", 90, () -> {});
    }
    assertThat(former).doesNotExist();
    assertThat(folder.resolve("received/000001.sst")).hasSize(BYTES);
  }

  @Test
  void formerDatabaseIsDeletedIfTheDiskCanNotHoldBoth() throws IOException {
    Path former = Files.createDirectories(files().database()).resolve("000007.sst");
    Files.write(former, new byte[BYTES / 2]);
    Line line = line(random(BYTES));
    AtomicLong space = new AtomicLong(BYTES / 2 - 1);
    try (SnapshotFetcher fetcher =
        new SnapshotFetcher(
            line,
            id -> id,
            () -> space.get() + (Files.exists(former) ? 0 : BYTES / 2),
            Duration.ofMinutes(1))) {
      assertThatThrownBy(() -> fetcher.replace(0, files(), "s1", 90, () -> {}))
          .hasMessageContaining("6 MiB");
      assertThat(fetcher.mustReplace(0)).as("there is no space in its place").isFalse();
      space.set(BYTES);
      assertThat(fetcher.mustReplace(0)).as("there is space beside it").isFalse();
      space.set(BYTES / 2);
      assertThat(fetcher.mustReplace(0)).isTrue();
      assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90)).hasMessageContaining("6 MiB");
      assertThat(former).exists();

      fetcher.replace(0, files(), "s1", 90, () -> {});

      assertThat(former).doesNotExist();
      assertThat(fetcher.mustReplace(0)).isFalse();
    }
    assertThat(folder.resolve("received/000001.sst")).hasSize(BYTES);
  }

  @Test
  void whoBeginsIsGivenTheReplicaAsItIsNow() throws IOException {
    Line line = line(random(100));
    assertThat(fetch(line, 90).getIndex()).isEqualTo(100);
    assertThat(fetch(line, 90).getIndex()).isEqualTo(101);
    assertThat(fetch(line, 90).getIndex()).isEqualTo(101);
  }

  @Test
  void onlyACopyThatWasReadToItsEndGivesWayToAThird() throws IOException {
    Line line = line(random(100));
    assertThat(fetch(line, 100).getIndex()).isEqualTo(100);
    assertThat(line.copies.open(101, "").index()).isEqualTo(101);

    assertThat(line.copies.open(102, "").index()).isEqualTo(102);

    assertThat(line.copies.heldIndex()).isEqualTo(101);
    assertThat(files().transfer(100)).doesNotExist();
    assertThatThrownBy(() -> fetch(line, 103)).hasMessageContaining("limit=2");
  }

  @Test
  void partialFileThatWasChangedIsFetchedAgain() throws IOException {
    byte[] content = random(BYTES);
    Line line = line(content);
    line.breaksAfter = 2 << 20;
    assertThatThrownBy(() -> fetch(line, 90)).hasMessage("the line broke");
    line.breaksAfter = Long.MAX_VALUE;
    Path partial = folder.resolve("receiving/s1-at-100/000001.sst");
    byte[] changed = Files.readAllBytes(partial);
    changed[1000] ^= 1;
    Files.write(partial, changed);
    fetch(line, 90);
    assertThat(line.offsets).containsExactly(0L, 2L << 20, 0L);
    assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(content);
  }

  @Test
  void catalogThatTheLogCantBringUpToDateIsFetched() throws Exception {
    CatalogState here = new CatalogState();
    CatalogCommand open =
        CatalogCommand.newBuilder().setOpenSession(OpenSessionRequest.getDefaultInstance()).build();
    for (int index = 0; index < 300; index++) {
      here.apply(2, index, open);
    }
    SnapshotFetcher none =
        new SnapshotFetcher(new Line(copiesOfNothing()), id -> id, Duration.ofMinutes(1));
    CatalogStateMachine leader =
        new CatalogStateMachine(
            new DataFiles.Replica(folder.resolve("leader")), here, none, () -> {});
    CatalogState behind = new CatalogState();
    try (SnapshotFetcher fetches =
        new SnapshotFetcher(new Line(leader.snapshots()), id -> id, Duration.ofMinutes(1))) {
      Path directory = Files.createDirectories(folder.resolve("follower"));
      CatalogStateMachine follower =
          new CatalogStateMachine(new DataFiles.Replica(directory), behind, fetches, () -> {});
      // The first notification begins the fetch; the copy is the answer to the next one, which may
      // come from another leader.
      assertThatThrownBy(() -> notify(follower, "leader", 251).join())
          .hasMessageContaining("the snapshot is here");
      TermIndex got = notify(follower, "another", 201).join();
      assertThat(got).isEqualTo(TermIndex.valueOf(2, 299));
      assertThat(behind.hasSession(1)).isFalse();
      follower.reinitialize();
      assertThat(behind.snapshot()).isEqualTo(here.snapshot());
      assertThat(follower.getLastAppliedTermIndex()).isEqualTo(got);
      assertThat(directory.resolve("received")).doesNotExist();
    }
    none.close();
  }

  /** Ratis would go on behind a snapshot that the replica does not have. */
  @Test
  void snapshotThatALaterFetchHasDeletedIsNotReported() throws Exception {
    CatalogState here = new CatalogState();
    here.advance(2, 299);
    SnapshotFetcher none =
        new SnapshotFetcher(new Line(copiesOfNothing()), id -> id, Duration.ofMinutes(1));
    Line line =
        new Line(
            new CatalogStateMachine(
                    new DataFiles.Replica(folder.resolve("leader")), here, none, () -> {})
                .snapshots());
    try (SnapshotFetcher fetches = new SnapshotFetcher(line, id -> id, Duration.ofMinutes(1))) {
      Path directory = Files.createDirectories(folder.resolve("follower"));
      CatalogStateMachine follower =
          new CatalogStateMachine(
              new DataFiles.Replica(directory), new CatalogState(), fetches, () -> {});
      assertThatThrownBy(() -> notify(follower, "leader", 251).join())
          .hasMessageContaining("the snapshot is here");
      line.breaksAfter = 0;
      here.advance(2, 399);
      assertThatThrownBy(() -> notify(follower, "leader", 301).join())
          .hasMessageContaining("the line broke");
      assertThat(directory.resolve("received")).doesNotExist();

      assertThatThrownBy(() -> notify(follower, "leader", 251).join())
          .hasMessageContaining("the line broke");
    }
    none.close();
  }

  /** The receiver would take the time for a standstill. */
  @Test
  void whoReadsFromAnOffsetHearsThatTheBytesBeforeItAreRead() throws IOException {
    byte[] content = random(BYTES);
    Path file = Files.write(folder.resolve("file"), content);
    CRC32C whole = new CRC32C();
    whole.update(content);
    try (SnapshotFileReader reader = new SnapshotFileReader(file, BYTES, () -> {})) {
      assertThat(reader.next()).isEqualTo(ByteBuffer.allocate(0));
      assertThat(reader.next()).isNull();
      assertThat(reader.crc()).isEqualTo((int) whole.getValue());
    }
  }

  private static CompletableFuture<TermIndex> notify(
      CatalogStateMachine follower, String leader, long firstInLog) {
    RaftPeerProto.Builder peer =
        RaftPeerProto.newBuilder().setId(RaftPeerId.valueOf(leader).toByteString());
    FollowerInfoProto.Builder info =
        FollowerInfoProto.newBuilder().setLeaderInfo(ServerRpcProto.newBuilder().setId(peer));
    return follower.notifyInstallSnapshotFromLeader(
        RoleInfoProto.newBuilder().setFollowerInfo(info).build(), TermIndex.valueOf(2, firstInLog));
  }

  private LeasedSnapshots copiesOfNothing() {
    return new LeasedSnapshots(
        new DataFiles.Replica(folder.resolve("nothing")),
        target -> TermIndex.valueOf(0, -1),
        System::nanoTime);
  }

  /** A file of the database here has a bad sector; a socket can't be read either. */
  @Test
  void fileThatCanNotBeReadHereIsDownloaded() throws IOException {
    Files.createDirectories(files().database());
    try (ServerSocketChannel unreadable = ServerSocketChannel.open(StandardProtocolFamily.UNIX)) {
      unreadable.bind(UnixDomainSocketAddress.of(files().database().resolve("000001.sst")));
      Line line = line(new byte[0]);
      assertThat(fetch(line, 90)).isEqualTo(TermIndex.valueOf(3, 100));
    }
    assertThat(folder.resolve("received/000001.sst")).isRegularFile();
  }

  @Test
  void fetchEndsWithItsStateMachine() throws Exception {
    Line line = line(random(BYTES));
    CountDownLatch begun = new CountDownLatch(1);
    line.beforeEach =
        () -> {
          begun.countDown();
          while (!Thread.currentThread().isInterrupted()) {
            LockSupport.park();
          }
        };
    try (SnapshotFetcher fetcher = new SnapshotFetcher(line, id -> id, Duration.ofMinutes(1))) {
      var follower = new CatalogStateMachine(files(), new CatalogState(), fetcher, () -> {});
      CompletableFuture<TermIndex> stale = notify(follower, "s1", 90);
      begun.await();
      follower.close();
      assertThat(stale)
          .failsWithin(Duration.ofSeconds(20))
          .withThrowableOfType(ExecutionException.class);

      line.beforeEach = () -> {};
      fetcher.fetch(0, files(), "s1", 90);
      assertThatThrownBy(() -> notify(follower, "s1", 90).join()).hasMessageContaining("closed");
      assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(random(BYTES));
    }
  }

  @Test
  void fetchesOfOneReplicaTakeTurns() throws Exception {
    Line line = line(random(BYTES));
    try (SnapshotFetcher fetcher = new SnapshotFetcher(line, id -> id, Duration.ofMinutes(1));
        ExecutorService threads = Executors.newFixedThreadPool(4)) {
      Callable<TermIndex> fetch = () -> fetcher.fetch(0, files(), "s1", 90);
      assertThat(threads.invokeAll(Collections.nCopies(8, fetch)))
          .allMatch(one -> one.state() == Future.State.SUCCESS);
    }
    assertThat(folder.resolve("received/000001.sst")).hasBinaryContent(random(BYTES));
  }

  @Test
  void unfinishedCopyIsDiscardedOnceItIsIdle() throws IOException {
    Line line = line(random(BYTES));
    try (SnapshotFetcher fetcher = new SnapshotFetcher(line, id -> id, Duration.ofMinutes(1))) {
      line.breaksAfter = 2 << 20;
      assertThatThrownBy(() -> fetcher.fetch(0, files(), "s1", 90)).hasMessage("the line broke");
      fetcher.discard(0, files(), Duration.ofHours(1), true);
      assertThat(files().receiving()).exists();
      fetcher.discard(0, files(), Duration.ZERO, false);
      assertThat(files().receiving()).doesNotExist();

      line.breaksAfter = Long.MAX_VALUE;
      var _ = fetcher.fetch(0, files(), "s1", 90);
      fetcher.discard(0, files(), Duration.ZERO, false);
      assertThat(files().received()).exists();
      fetcher.discard(0, files(), Duration.ZERO, true);
      assertThat(files().received()).doesNotExist();
    }
  }
}
