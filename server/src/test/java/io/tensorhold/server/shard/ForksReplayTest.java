package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.Command.VersionChange.Kind;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.ParameterKind;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.DiskFaults;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Tensors that are forked from each other's versions, and versions that are deleted under their
 * forks: random logs, applied by a machine that lives on and by one that is killed all the time.
 * What every tensor and version holds is known from plain arrays. The same with tables, whose rows
 * stand for the blocks.
 */
@org.junit.jupiter.api.Tag("long")
class ForksReplayTest {
  private static final int BLOCK = 256;
  private static final int BLOCKS = 4;
  private static final int ENTRIES = 150;

  @TempDir private Path folder;
  private Random random = new Random(0);
  private final List<byte[]> log = new ArrayList<>();
  private final TreeMap<Long, ParameterRecord> records = new TreeMap<>();

  /** By parameter, and by parameter and version, the first element of each block. */
  private final Map<Long, float[]> live = new TreeMap<>();

  private final TreeMap<Long, Sealed> versions = new TreeMap<>();

  /** By table, the rows that a push has evicted, with its log index. */
  private final Map<Long, TreeMap<Long, Long>> tombstones = new TreeMap<>();

  private long lastParameter;
  private long lastVersion;
  private final ArrayDeque<Long> skipped = new ArrayDeque<>();
  private long seq;
  private boolean tables;

  @SuppressWarnings("ArrayRecordComponent") // compared by its elements, never as a record
  private record Sealed(long parameter, float[] values) {}

  @RepeatedTest(25)
  void forksOfTablesKeepTheirRowsWhenWhatTheyStandOnIsDeleted(RepetitionInfo repetition) {
    tables = true;
    forksKeepTheirValuesWhenWhatTheyStandOnIsDeleted(repetition);
  }

  @RepeatedTest(6)
  void forksKeepTheirValuesWhenWhatTheyStandOnIsDeleted(RepetitionInfo repetition) {
    long allocated = OffHeap.allocated();
    random = new Random(repetition.getCurrentRepetition());
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard lives = new ReplayedShard(folder.resolve("lives"), 64 << 20, rocks);
        ReplayedShard killed = new ReplayedShard(folder.resolve("killed"), 64 << 20, rocks)) {
      register(List.of(), new float[BLOCKS]);
      while (log.size() < ENTRIES) {
        step();
        compare(lives);
        switch (random.nextInt(20)) {
          case 0 -> {
            killed.endFlush();
            killed.reopen();
          }
          case 1 -> killed.flush();
          case 2 -> killed.beginFlush();
          default -> replay(killed);
        }
      }
      killed.endFlush();
      compare(killed);
      killed.flush();
      killed.sweep();
      compare(killed);
      assertThat(killed.state.checksum()).isEqualTo(lives.state.checksum());
    }
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  /** After each deletion of a model, flushes find no space, and the process is killed. */
  @RepeatedTest(12)
  void deletedModelsAreFreedWithoutAFlushUnlessAReplayReadsThem(RepetitionInfo repetition) {
    random = new Random(repetition.getCurrentRepetition());
    tables = repetition.getCurrentRepetition() % 2 == 0;
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard lives = new ReplayedShard(folder.resolve("lives"), 64 << 20, rocks);
        ReplayedShard full = new ReplayedShard(folder.resolve("full"), 64 << 20, rocks)) {
      forkVersion();
      while (log.size() < ENTRIES) {
        step();
        compare(full);
        if (random.nextBoolean()) {
          full.flush();
        }
        if (records.size() > 1 && random.nextInt(8) == 0) {
          drop(any(records.keySet().stream()));
          compare(full);
          full.flushWithoutSpace();
          full.flushWithoutSpace();
          full.reopen();
        }
      }
      register(List.of(), new float[BLOCKS]);
      push(lastParameter, 0);
      compare(full);
      full.flush();
      assertThat(full.stored()).contains(lastParameter);
      drop(lastParameter);
      compare(full);
      full.flushWithoutSpace();
      assertThat(full.stored()).doesNotContain(lastParameter);
      full.reopen();
      compare(full);
      compare(lives);
      assertThat(full.state.checksum()).isEqualTo(lives.state.checksum());
    }
  }

  private void drop(long parameter) {
    versions.keySet().stream()
        .filter(version -> versions.get(version).parameter == parameter)
        .toList()
        .forEach(this::delete);
    log.add(EntryFormat.drop(parameter, parameter));
    records.remove(parameter);
    live.remove(parameter);
  }

  /** Model 1, version 7 of it, from which it differs by now, and model 2, which is its fork. */
  private void forkVersion() {
    register(List.of(), new float[BLOCKS]);
    IntStream.range(0, BLOCKS).forEach(block -> push(1, block));
    versions.put(7L, new Sealed(1, live.get(1L).clone()));
    log.add(version(Kind.SEAL_COMPARING, 7, 1));
    push(1, 0);
    fork(7);
    lastVersion = 7;
  }

  /**
   * The last flush before a kill, which deletes a table whose rows a fork has just taken over, ends
   * at any of its writes.
   */
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void forksKeepWhatTheyTookOverFromADeletedModelThoughTheFlushIsCutOff(boolean ofTables) {
    tables = ofTables;
    AtomicInteger writes = new AtomicInteger(Integer.MAX_VALUE);
    DiskFaults disk =
        new DiskFaults() {
          @Override
          public void beforeWrite() throws IOException {
            if (writes.decrementAndGet() < 0) {
              throw new IOException("the process is dead");
            }
          }
        };
    boolean whole = false;
    for (int most = 0; !whole; most++) {
      log.clear();
      records.clear();
      live.clear();
      versions.clear();
      lastParameter = 0;
      try (RocksDbResources rocks = new RocksDbResources(4 << 20);
          ReplayedShard shard =
              new ReplayedShard(folder.resolve("at " + most), 64 << 20, rocks, disk)) {
        forkVersion();
        compare(shard);
        shard.flush();

        take(records.get(2L), 7, 0, BLOCKS);
        versions.remove(7L);
        log.add(version(Kind.DELETE, 7, 1));
        log.add(EntryFormat.drop(1, 1));
        records.remove(1L);
        live.remove(1L);
        replay(shard);
        writes.set(most);
        try {
          shard.flush();
          whole = true;
        } catch (StoreException cutOff) {
          assertThat(cutOff).hasMessageContaining("the process is dead");
        }
        writes.set(Integer.MAX_VALUE);
        shard.reopen();
        compare(shard);
        shard.flush();
        assertThat(shard.stored()).isEqualTo(Set.of(2L));
      }
    }
  }

  /**
   * A flush is under way when a fork takes over what a version has, and the version is deleted, or
   * the whole model. It ends before the process is killed, and the log is replayed from its state.
   */
  @ParameterizedTest
  @CsvSource({"false, false", "false, true", "true, false", "true, true"})
  void forksKeepWhatTheyTookOverFromWhatWasDeletedDuringAFlush(boolean ofTables, boolean model) {
    tables = ofTables;
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      forkVersion();
      compare(shard);
      shard.beginFlush();

      take(records.get(2L), 7, 0, BLOCKS);
      versions.remove(7L);
      log.add(version(Kind.DELETE, 7, 1));
      push(1, 1); // nothing that lives needs what was there
      if (model) {
        log.add(EntryFormat.drop(1, 1));
        records.remove(1L);
        live.remove(1L);
      }
      replay(shard);
      shard.endFlush();
      compare(shard);
      shard.reopen();
      compare(shard);
      shard.flush();
      shard.sweep();
      compare(shard);
      assertThat(shard.stored()).isEqualTo(model ? Set.of(2L) : Set.of(1L, 2L));
    }
  }

  /**
   * A flush is under way when a fork takes over the rows of its parent, and forgets one that it has
   * evicted itself.
   */
  @Test
  void rowsThatAForkHasEvictedStayAwayThoughAFlushForgetsThem() {
    tables = true;
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      forkVersion();
      evict(2, 2);
      compare(shard);
      shard.beginFlush();
      delete(7);
      replay(shard);
      shard.endFlush();
      shard.reopen();
      compare(shard);
    }
  }

  /** Versions 5 and 6 are sealed side by side: this log has 6 first, and a push between them. */
  @Test
  void eachVersionContainsTheStateAtItsEntry() {
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      register(List.of(), new float[BLOCKS]);
      push(1, 0);
      for (long version : new long[] {4, 6, 5}) {
        versions.put(version, new Sealed(1, live.get(1L).clone()));
        log.add(version(Kind.SEAL_COMPARING, version, 1));
        push(1, 0);
        push(1, 1);
      }
      compare(shard);
      for (long deleted : new long[] {6, 4}) {
        versions.remove(deleted);
        log.add(version(Kind.DELETE, deleted, 1));
        compare(shard);
      }
    }
  }

  private void step() {
    long of = any(live.keySet().stream());
    switch (random.nextInt(8)) {
      case 0, 1 -> seal(of);
      case 2 -> {
        if (!versions.isEmpty() && records.size() < 8) {
          fork(any(versions.keySet().stream()));
        }
      }
      case 3 -> {
        if (!versions.isEmpty()) {
          delete(any(versions.keySet().stream()));
        }
      }
      default -> push(of, random.nextInt(BLOCKS));
    }
  }

  private long any(Stream<Long> of) {
    List<Long> all = of.toList();
    return all.get(random.nextInt(all.size()));
  }

  private void register(List<ForkParent> parents, float[] values) {
    ParameterKind kind =
        tables
            ? new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1)
            : ParameterKind.Tensor.DENSE;
    long elements = tables ? 0 : BLOCK * BLOCKS;
    ParameterRecord record =
        new ParameterRecord(
            ++lastParameter, DType.F32, Codec.F32, elements, BLOCK, null, kind, parents);
    records.put(record.id(), record);
    live.put(record.id(), values);
    log.add(EntryFormat.register(record));
  }

  /** Versions that are sealed side by side may come in another order than their numbers. */
  private void seal(long parameter) {
    long version = skipped.isEmpty() || random.nextBoolean() ? ++lastVersion : skipped.poll();
    if (random.nextInt(3) == 0) {
      skipped.add(version);
      version = ++lastVersion;
    }
    versions.put(version, new Sealed(parameter, live.get(parameter).clone()));
    Kind kind = random.nextBoolean() ? Kind.SEAL : Kind.SEAL_COMPARING;
    log.add(version(kind, version, parameter));
  }

  private static byte[] version(Kind kind, long version, long parameter) {
    return EntryFormat.version(new VersionChange(kind, version, parameter, parameter));
  }

  private void fork(long version) {
    Sealed base = versions.get(version);
    List<ForkParent> parents = new ArrayList<>();
    parents.add(new ForkParent(base.parameter, version, false));
    parents.addAll(records.get(base.parameter).parents());
    register(parents, base.values.clone());
  }

  /**
   * The forks take over what they read, the oldest first; one of them may be cut off in between.
   */
  private void delete(long version) {
    for (ParameterRecord fork : List.copyOf(records.values())) {
      ForkParent parent = fork.parent(version);
      if (parent != null) {
        int half = random.nextInt(BLOCKS);
        take(fork, version, 0, half);
        if (random.nextBoolean()) {
          push(fork.id(), random.nextInt(BLOCKS));
          seal(fork.id());
          take(fork, version, 0, half);
        }
        take(fork, version, half, BLOCKS);
        records.put(fork.id(), fork.without(parent));
        forget(fork.id());
      }
    }
    log.add(version(Kind.DELETE, version, versions.remove(version).parameter));
  }

  /** Removes the tombstones of a table, unless they hide rows of its parents in its forks. */
  private void forget(long table) {
    TreeMap<Long, Long> evicted = tombstones.getOrDefault(table, new TreeMap<>());
    boolean hiding =
        records.values().stream()
            .map(fork -> fork.parents().stream().map(ForkParent::parameter).toList())
            .anyMatch(parents -> parents.contains(table) && parents.getLast() != table);
    if (!hiding && !evicted.isEmpty()) {
      long[] keys = evicted.keySet().stream().mapToLong(key -> key).toArray();
      long[] indexes = evicted.values().stream().mapToLong(index -> index).toArray();
      log.add(EntryFormat.evict(new EvictRows(table, Long.MAX_VALUE, keys, indexes)));
    }
  }

  private void take(ParameterRecord fork, long version, int from, int to) {
    if (!tables) {
      log.add(EntryFormat.take(fork.id(), version, from, to));
      return;
    }
    long[] keys = LongStream.range(from, to).toArray();
    log.add(EntryFormat.takeRows(new TakeRows(fork.id(), keys)));
    if (to == BLOCKS) {
      log.add(EntryFormat.take(fork.id(), version, 0, 0));
    }
  }

  private void push(long parameter, int block) {
    if (tables && random.nextInt(4) == 0) {
      evict(parameter, block);
      return;
    }
    float value = random.nextFloat();
    live.get(parameter)[block] = value;
    if (tables) {
      tombstones.getOrDefault(parameter, new TreeMap<>()).remove((long) block);
      pushRow(Operation.ASSIGN, parameter, block, value);
      return;
    }
    float[] values = new float[BLOCK];
    values[0] = value;
    Part part = new Part(parameter, block, Codec.F32, 4 * BLOCK, new int[0]);
    log.add(
        EntryFormat.push(
            new BlockPush(
                List.of(new Tag(1, ++seq, seq)),
                Operation.ASSIGN,
                List.of(part),
                MemorySegment.ofArray(values))));
  }

  private void evict(long table, int row) {
    live.get(table)[row] = 0;
    tombstones.computeIfAbsent(table, id -> new TreeMap<>()).put((long) row, (long) log.size());
    pushRow(Operation.EVICT, table, row);
  }

  private void pushRow(Operation operation, long table, long row, float... values) {
    Tag tag = new Tag(1, ++seq, seq);
    long[] key = {row};
    RowPush push =
        new RowPush(tag, operation, table, Codec.F32, key, MemorySegment.ofArray(values));
    log.add(EntryFormat.step(null, push));
  }

  private void replay(ReplayedShard shard) {
    shard.replay(log, log.size() - 1L);
  }

  private void compare(ReplayedShard shard) {
    replay(shard);
    live.forEach((id, values) -> assertThat(read(shard, id, 0)).as("%d", id).isEqualTo(values));
    versions.forEach(
        (version, then) ->
            assertThat(read(shard, then.parameter, version))
                .as("%d at version %d", then.parameter, version)
                .isEqualTo(then.values));
  }

  private static float[] scanned(ReplayedShard shard, ParameterRecord table, long version) {
    float[] values = new float[BLOCKS];
    try (RowScan scan = shard.state.rows().scan(table, version, Long.MIN_VALUE)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          MemorySegment out = MemorySegment.ofArray(values);
          scan.weights(i, Codec.F32, out, 4 * scan.key(i));
        }
      }
    }
    return values;
  }

  private float[] read(ReplayedShard shard, long id, long version) {
    float[] values = new float[BLOCKS];
    ParameterRecord record = records.get(id);
    if (tables) {
      long[] keys = LongStream.range(0, BLOCKS).toArray();
      MemorySegment out = MemorySegment.ofArray(values);
      shard.state.rows().read(record, version, keys, 0, BLOCKS, Codec.F32, out, 0, null);
      assertThat(scanned(shard, record, version)).isEqualTo(values);
      return values;
    }
    for (int block = 0; block < BLOCKS; block++) {
      BlockBuffer unit =
          version == 0 ? shard.state.read(record, block) : shard.state.read(record, block, version);
      values[block] = BlockLayout.weights(unit.memory()).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0);
      unit.release();
    }
    return values;
  }
}
