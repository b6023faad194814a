package io.tensorhold.server.raft.statemachine;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.shard.ShardFlush;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreScan;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A replica's checksums at chosen indices. */
class ReplicaChecksumsTest {
  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private final Queue<Runnable> background = new ArrayDeque<>();
  private final ReplicaChecksums checksums = new ReplicaChecksums(0, background::add);
  private ShardStore store;
  private ShardState state;

  @BeforeEach
  void open() {
    store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
    state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
  }

  @AfterEach
  void close() {
    state.close();
    store.close();
    rocks.close();
  }

  private void flushAt(long index) {
    state.advance(1, index);
    ShardFlush flush = Objects.requireNonNull(state.beginFlush());
    flush.run();
    state.endFlush(flush, true);
  }

  private CompletableFuture<StoreScan> scan() {
    return completedFuture(store.scan());
  }

  private void runAll() {
    while (!background.isEmpty()) {
      background.remove().run();
    }
  }

  @Test
  void checksumIsThatOfTheIndexThoughFlushesGoOn() {
    flushAt(5);
    long then = state.checksum();
    checksums.begin(5, this::scan);
    flushAt(9);
    assertThat(checksums.at(5)).isEmpty();
    runAll();
    assertThat(checksums.at(5)).hasValue(then);
    assertThat(state.checksum()).isNotEqualTo(then);
  }

  @Test
  void scanThatIsGivenUpIsClosedAtOnce() {
    flushAt(5);
    var scan = store.scan();
    checksums.begin(5, () -> completedFuture(scan));
    checksums.giveUp();
    assertThatThrownBy(() -> ReplicaChecksums.of(scan)).hasMessageContaining("closed");
    runAll();
    assertThat(checksums.at(5)).isEmpty();
    assertThat(checksums.isComputing(5)).isFalse();
  }

  @Test
  void scanThatIsGivenUpDuringItsFlushIsClosedWhenItOpens() {
    CompletableFuture<StoreScan> opened = new CompletableFuture<>();
    checksums.begin(5, () -> opened);
    assertThat(checksums.isComputing(5)).isTrue();
    checksums.giveUp();
    flushAt(5);
    opened.complete(store.scan());
    assertThatThrownBy(() -> ReplicaChecksums.of(opened.join())).hasMessageContaining("closed");
    assertThat(background).isEmpty();
  }

  @Test
  void failedFlushEndsTheComputation() {
    checksums.begin(5, () -> CompletableFuture.failedFuture(new IllegalStateException("full")));
    assertThat(checksums.isComputing(5)).isFalse();
  }

  @Test
  void lastTwoAreKeptAndALaterEntryEndsAWalk() {
    for (long index : new long[] {5, 15, 25}) {
      flushAt(index);
      checksums.begin(index - 1, this::scan);
      checksums.begin(index, this::scan);
      assertThat(checksums.isComputing(index - 1)).isFalse();
      assertThat(checksums.isComputing(index)).isTrue();
      runAll();
      assertThat(checksums.isComputing(index)).isFalse();
    }
    assertThat(checksums.at(5)).isEmpty();
    assertThat(checksums.at(15)).isPresent();
    assertThat(checksums.at(25)).isPresent();
    assertThat(checksums.at(24)).isEmpty();
  }

  @Test
  void databaseThatIsClosedMeanwhileEndsTheWalk() {
    flushAt(5);
    checksums.begin(5, this::scan);
    state.close();
    store.close();
    runAll();
    assertThat(checksums.at(5)).isEmpty();
    open();
  }
}
