package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.sun.management.ThreadMXBean;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreScan;
import java.lang.foreign.MemorySegment;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** What a shard takes of the Java heap, which is far smaller than its memory budget. */
class ShardHeapTest {
  private static final ParameterRecord SMALL =
      new ParameterRecord(7, DType.F32, Codec.F32, 512, 256, null);
  @TempDir private Path folder;

  @Test
  @org.junit.jupiter.api.Tag("long")
  void admissionCountsPassFlushesScansAndStartsOutsideTheHeap() {
    Admission second = new Admission(1, 2, Limits.ADMISSION_WINDOW);
    TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1, second);
    UpdateRule rule = UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)));
    ParameterRecord table = new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, rule, rows);
    List<byte[]> log = List.of(EntryFormat.register(table), gradient(1), gradient(2));
    ThreadMXBean thread = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, 0);
      shard.flush();
      StateChecksum checksum = new StateChecksum();
      long before = thread.getCurrentThreadAllocatedBytes();
      shard.replay(log, 1);
      shard.flush();
      shard.reopen();
      assertThat(shard.state.nextFlushBytes()).isGreaterThanOrEqualTo(4L * Limits.ADMISSION_WINDOW);
      try (StoreScan scan = shard.store.scan()) {
        while (scan.step(checksum) >= 0) {}
      }
      assertThat(thread.getCurrentThreadAllocatedBytes() - before)
          .isLessThan(4L * Limits.ADMISSION_WINDOW);
      assertThat(checksum.value()).isEqualTo(shard.state.checksum());
      shard.replay(log, 2);
      try (RowScan scan = shard.state.rows().scan(table, 0)) {
        assertThat(scan.next()).as("admitted rows").isOne();
      }
    }
  }

  @Test
  void smallBlocksAreFlushedAndEvictedByTheirNumber() {
    int most = 16;
    ParameterRecord tensor = new ParameterRecord(7, DType.F32, Codec.F32, 256 * 64, 256, null);
    List<byte[]> log = new ArrayList<>(List.of(EntryFormat.register(tensor)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.state.close();
      shard.state =
          new ShardState(0, shard.store, () -> 64 << 20, () -> most, Kernels.best(), () -> false);
      for (int block = 0; block < tensor.blocks(); block++) {
        List<Part> parts = List.of(new Part(7, block, Codec.F32, 1024, new int[0]));
        MemorySegment values = MemorySegment.ofArray(new float[256]);
        log.add(
            EntryFormat.push(
                new BlockPush(List.of(new Tag(1, block + 1, 0)), Operation.ASSIGN, parts, values)));
        shard.replay(log, block + 1);
        if (shard.state.pressure() == FlushPressure.NOW) {
          shard.flush();
        }
        assertThat(shard.state.memoryBytes()).isBetween(1L, most * tensor.blockBytes(0));
      }
    }
  }

  @Test
  void overlayIsFullByTheNumberOfItsBlocks() {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.state.close();
      shard.state =
          new ShardState(0, shard.store, () -> 64 << 20, () -> 1, Kernels.best(), () -> false);
      Overlay overlay = shard.state.overlay();
      Map<Long, ParameterRecord> known = Map.of(7L, SMALL);
      overlay.push(1, 7, add(1, 0), null, known);
      overlay.push(1, 7, add(2, 0), null, known);

      assertThatThrownBy(() -> overlay.push(1, 7, add(3, 1), null, known))
          .isInstanceOfSatisfying(
              Refusal.class, e -> assertThat(e.reason()).isEqualTo(Reason.LIMIT));
    }
  }

  @Test
  void blocksOfAVersionThatWasSealedLateAreEvicted() {
    List<byte[]> log =
        List.of(
            EntryFormat.register(SMALL),
            EntryFormat.push(add(1, 0)),
            EntryFormat.version(VersionChange.seal(1, 7, 7)),
            EntryFormat.version(VersionChange.seal(3, 7, 7)),
            EntryFormat.push(add(2, 0)),
            EntryFormat.version(VersionChange.seal(2, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 1, rocks)) {
      shard.replay(log, log.size() - 1);
      shard.flush();

      assertThat(shard.state.memoryBytes()).isZero();
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  @org.junit.jupiter.api.Tag("long")
  void deletionDoesNotCopyTheIndexOfKeptBlocks(boolean ofModel) {
    int blocks = 100;
    int versions = 500;
    List<byte[]> log = versions(blocks, versions);
    log.add(EntryFormat.version(VersionChange.delete(4, 7, 7))); // these two load the classes
    log.add(EntryFormat.drop(9, 9));
    log.add(ofModel ? EntryFormat.drop(7, 7) : EntryFormat.version(VersionChange.delete(5, 7, 7)));
    ThreadMXBean thread = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, log.size() - 2);
      shard.flush();
      shard.reopen();
      long before = thread.getCurrentThreadAllocatedBytes();
      shard.replay(log, log.size() - 1);
      assertThat(thread.getCurrentThreadAllocatedBytes() - before)
          .isLessThan(4L * blocks * versions);
      shard.flush();
      assertThat(shard.stored()).hasSize(ofModel ? 0 : 1);
    }
  }

  @Test
  void deletedBlocksAreFlushedByTheirNumber() {
    List<byte[]> log = versions(17, 2);
    log.add(EntryFormat.version(VersionChange.delete(2, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, log.size() - 2);
      shard.flush();
      shard.state.close();
      shard.state =
          new ShardState(0, shard.store, () -> 64 << 20, () -> 16, Kernels.best(), () -> false);
      shard.replay(log, log.size() - 1);
      assertThat(shard.state.pressure()).isEqualTo(FlushPressure.NOW);
    }
  }

  /** All replicas apply that entry, and again at each start if it takes more than their heap. */
  @Test
  @org.junit.jupiter.api.Tag("long")
  void deletedBlocksTakeLessHeapThanTheirIndex() {
    int blocks = 60_000;
    List<byte[]> log = versions(blocks, 1);
    log.add(EntryFormat.version(VersionChange.delete(1, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 256 << 20, rocks)) {
      shard.replay(log, log.size() - 2);
      shard.flush();
      shard.reopen();
      long before = liveHeap();
      shard.replay(log, log.size() - 1);
      shard.beginFlush();
      assertThat(liveHeap() - before).isLessThan(60L * blocks);
      shard.endFlush();
    }
  }

  private static long liveHeap() {
    ManagementFactory.getMemoryMXBean().gc();
    return ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed();
  }

  @Test
  void blocksThatAFailedFlushHadKeptGoWithTheirVersion() {
    List<byte[]> log = versions(3, 2);
    log.add(EntryFormat.version(VersionChange.delete(2, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, log.size() - 2);
      shard.beginFlush();
      shard.replay(log, log.size() - 1);
      shard.endFlush(false, false);
      shard.flush();
      List<Long> versions = new ArrayList<>();
      shard.store.forEachKept((key, written) -> versions.add(key.version()));
      assertThat(versions).containsExactly(1L, 1L, 1L);
    }
  }

  /** The log of a tensor whose blocks all change after each version. */
  private static List<byte[]> versions(int blocks, int versions) {
    ParameterRecord tensor = new ParameterRecord(7, DType.F32, Codec.F32, 256L * blocks, 256, null);
    List<byte[]> log = new ArrayList<>(List.of(EntryFormat.register(tensor)));
    List<Part> parts =
        IntStream.range(0, blocks)
            .mapToObj(block -> new Part(7, block, Codec.F32, 1024, new int[0]))
            .toList();
    MemorySegment values = MemorySegment.ofArray(new float[256 * blocks]);
    for (int version = 1; version <= versions; version++) {
      log.add(EntryFormat.version(VersionChange.seal(version, 7, 7)));
      log.add(
          EntryFormat.push(
              new BlockPush(List.of(new Tag(1, version, version)), Operation.ADD, parts, values)));
    }
    return log;
  }

  private static BlockPush add(long seq, int block) {
    List<Part> parts = List.of(new Part(7, block, Codec.F32, 1024, new int[0]));
    return new BlockPush(
        List.of(new Tag(1, seq, 0)), Operation.ADD, parts, MemorySegment.ofArray(new float[256]));
  }

  private static byte[] gradient(long seq) {
    MemorySegment values = MemorySegment.ofArray(new float[] {1});
    return EntryFormat.step(
        null,
        new RowPush(new Tag(1, seq, 0), Operation.GRADIENT, 7, Codec.F32, new long[] {5}, values));
  }

  private static ParameterRecord table(long id) {
    TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1);
    return new ParameterRecord(id, DType.F32, Codec.F32, 0, 256, null, rows);
  }

  private static byte[] addToRow(long seq, long table) {
    MemorySegment values = MemorySegment.ofArray(new float[] {1});
    return EntryFormat.step(
        null,
        new RowPush(new Tag(1, seq, seq), Operation.ADD, table, Codec.F32, new long[] {5}, values));
  }

  @Test
  void sweepsOfManyTablesShareTheirVersions() {
    int many = 1000;
    List<byte[]> log = new ArrayList<>();
    for (int id = 1; id <= many; id++) {
      log.add(EntryFormat.register(table(id)));
      log.add(addToRow(log.size(), id));
    }
    for (int version = 1; version <= many; version++) {
      log.add(EntryFormat.version(VersionChange.seal(version, 1, many)));
    }
    for (int id = 1; id <= many; id++) {
      log.add(addToRow(log.size(), id));
    }
    log.add(EntryFormat.version(VersionChange.delete(1, 1, many)));
    ThreadMXBean thread = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 1 << 30, rocks)) {
      shard.replay(log, log.size() - 1);
      long before = thread.getCurrentThreadAllocatedBytes();
      shard.beginFlush();
      assertThat(thread.getCurrentThreadAllocatedBytes() - before).isLessThan(8L * many * many);
      shard.endFlush();
    }
  }

  @Test
  void rowsThatAreKeptForManySealsAreFlushedByTheirNumber() {
    List<byte[]> log = new ArrayList<>(List.of(EntryFormat.register(table(7))));
    for (int version = 1; version <= 20; version++) {
      log.add(addToRow(log.size(), 7));
      log.add(EntryFormat.version(VersionChange.seal(version, 7, 7)));
    }
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 1 << 30, rocks)) {
      shard.state.close();
      shard.state =
          new ShardState(0, shard.store, () -> 1 << 30, () -> 128, Kernels.best(), () -> false);
      shard.replay(log, log.size() - 1);
      assertThat(shard.state.pressure()).isEqualTo(FlushPressure.NOW);
      shard.flush();
      assertThat(shard.state.pressure()).isEqualTo(FlushPressure.NONE);
    }
  }

  @Test
  void shardsShareRecordsAndFlushThemByTheirHeap() {
    List<Long> ids = new Random(1).longs(100).boxed().toList();
    List<byte[]> log =
        ids.stream()
            .map(id -> new ParameterRecord(id, DType.F32, Codec.F32, 512, 256, null))
            .map(EntryFormat::register)
            .toList();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard a = new ReplayedShard(folder.resolve("a"), 64 << 20, rocks);
        ReplayedShard b = new ReplayedShard(folder.resolve("b"), 64 << 20, rocks)) {
      a.state.close();
      a.state = new ShardState(0, a.store, () -> 64 << 20, () -> 16, Kernels.best(), () -> false);
      a.replay(log, log.size() - 1);
      b.replay(log, log.size() - 1);
      assertThat(a.state.pressure()).isEqualTo(FlushPressure.NOW);
      a.flush();
      assertThat(a.state.pressure()).isEqualTo(FlushPressure.NONE);
      a.reopen();
      for (long id : ids) {
        assertThat(a.state.parameter(id)).isNotNull().isSameAs(b.state.parameter(id));
      }
    }
  }
}
