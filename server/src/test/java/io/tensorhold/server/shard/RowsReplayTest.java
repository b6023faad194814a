package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.Rounding;
import io.tensorhold.numerics.Schedule;
import io.tensorhold.numerics.StateCodec;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepParts;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreScan;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.nio.FloatBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * Random pushes of rows, applied by a machine with plenty of memory, by one whose memory holds few
 * rows, and by one that is killed and reopened all the time, also with flushes that took rows which
 * were updated after the flush had begun. Rows are evicted and forgotten meanwhile, tables admit
 * some gradients only, and versions are sealed and deleted. All must end in the same state, in
 * memory and on disk, and one table's values, now and in each version, must be those of a few lines
 * of plain Java.
 */
class RowsReplayTest {
  private static final int DIM = 6;
  private static final int KEYS = 400;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(4 << 20);
  private long allocatedBefore;
  private Random random = new Random(0);
  private long seq;
  private long worker = 100;
  private long step;
  private final Map<Long, ParameterRecord> tables = new TreeMap<>();
  private final Map<Long, float[]> model = new HashMap<>();
  private final List<byte[]> sent = new ArrayList<>();

  /** Index of the entry that last updated each row, and which of them are tombstones. */
  private final Map<RowKey, Long> touched = new HashMap<>();

  private final Set<RowKey> tombstones = new HashSet<>();
  private long index;

  /**
   * What table 1 was when a version was sealed. With {@code comparing}, assigning the values that a
   * row has is no change from then on.
   */
  private record Sealed(
      long index,
      Map<Long, float[]> rows,
      Map<RowKey, Long> touched,
      Set<RowKey> tombstones,
      boolean comparing) {}

  private final TreeMap<Long, Sealed> versions = new TreeMap<>();
  private long lastVersion;

  @BeforeEach
  void start() {
    allocatedBefore = OffHeap.allocated();
  }

  @AfterEach
  void everyByteIsGivenBack() {
    rocks.close();
    assertThat(OffHeap.allocated()).isEqualTo(allocatedBefore);
  }

  private ReplayedShard replica(String name, long budget) {
    return new ReplayedShard(folder.resolve(name), budget, rocks);
  }

  @RepeatedTest(2)
  void sameLogSameRowsWhateverHappensToTheReplica(RepetitionInfo repetition) {
    long seed = repetition.getCurrentRepetition();
    random = new Random(seed);
    List<byte[]> log = log(80);
    try (ReplayedShard plenty = replica("plenty", 64 << 20);
        ReplayedShard tiny = replica("tiny", 16 << 10);
        ReplayedShard killed = replica("killed", 64 << 20)) {
      for (int index = 0; index < log.size(); index++) {
        plenty.apply(log, index);
        if (tiny.state.pressure() != FlushPressure.NONE) {
          tiny.flush();
        }
        tiny.apply(log, index);
        readSome(tiny);
        killed.replayOrNot(random, log, index);
        if (random.nextInt(5) == 0) {
          killed.sweep();
        }
      }
      killed.replay(log, log.size() - 1);
      long expected = plenty.state.checksum();
      assertThat(tiny.state.checksum()).as("tiny, seed %d", seed).isEqualTo(expected);
      assertThat(killed.state.checksum()).as("killed, seed %d", seed).isEqualTo(expected);
      killed.flush();
      assertThat(checksumOnDisk(killed.store)).as("on disk, seed %d", seed).isEqualTo(expected);
      killed.reopen();
      assertThat(killed.state.checksum()).as("reopened, seed %d", seed).isEqualTo(expected);
      killed.flush();
      killed.sweep();
      assertThat(killed.state.checksum()).as("swept, seed %d", seed).isEqualTo(expected);
      compareWithModel(killed.state, seed);
      compareWithModel(plenty.state, seed);
      compareWithModel(tiny.state, seed);
      assertThat(tiny.state.rows().bytes()).isLessThan(64 << 10);
    }
  }

  @Test
  void rowsThatAreReplacedAreNotLookedUpOnDisk() {
    random = new Random(0);
    List<byte[]> log = new ArrayList<>();
    log.add(EntryFormat.of(List.of(EntryFormat.register(table()))));
    Operation[] operations = {Operation.ASSIGN, Operation.ASSIGN, Operation.ADD};
    for (Operation operation : operations) {
      log.add(EntryFormat.of(List.of(push(null, 1, operation, tables.get(1L), true))));
    }
    try (ReplayedShard shard = replica("shard", 64 << 20)) {
      shard.replay(log, 1);
      shard.flush();
      shard.reopen();
      shard.apply(log, 2);
      assertThat(shard.state.rows().rowsFromDisk()).isZero();
      shard.apply(log, 3);
      assertThat(shard.state.rows().rowsFromDisk()).isPositive();
    }
  }

  private static long checksumOnDisk(ShardStore store) {
    StateChecksum checksum = new StateChecksum();
    try (StoreScan scan = store.scan()) {
      while (scan.step(checksum) >= 0) {
        // The checksum takes it.
      }
    }
    return checksum.value();
  }

  /** Nothing is left of versions that are deleted. */
  @Test
  void rowsOfDeletedVersionsAreFreed() {
    List<byte[]> log = new ArrayList<>();
    log.add(EntryFormat.of(List.of(EntryFormat.register(table()))));
    for (long version = 1; version <= 3; version++) {
      index = log.size();
      log.add(push(null, 1, Operation.ADD, tables.get(1L), true));
      index++;
      log.add(seal());
    }
    log.add(push(null, 1, Operation.ADD, tables.get(1L), true));
    try (ReplayedShard shard = replica("shard", 64 << 20)) {
      shard.replay(log, log.size() - 1);
      shard.flush();
      long all = keptOnDisk(shard);
      assertThat(all).isPositive();
      for (long version : new long[] {2, 1, 3}) {
        versions.remove(version);
        log.add(EntryFormat.version(VersionChange.delete(version, 1, Long.MAX_VALUE)));
        shard.apply(log, log.size() - 1);
        shard.flush();
        shard.sweep();
        versions.forEach((left, then) -> compare(shard.state, tables.get(1L), left, then, version));
      }
      assertThat(keptOnDisk(shard)).isZero();
    }
  }

  private static long keptOnDisk(ReplayedShard shard) {
    long[] kept = {0};
    shard.store.keptRows().forEach(1, (key, seal, row) -> ++kept[0] > 0);
    return kept[0];
  }

  /** Reads bring rows to memory, and push others out. */
  private void readSome(ReplayedShard replica) {
    ParameterRecord table = replica.state.parameter(1);
    if (table != null) {
      long[] keys = keys(30);
      MemorySegment out = MemorySegment.ofArray(new byte[keys.length * DIM * 4]);
      replica.state.rows().read(table, keys, 0, keys.length, Codec.F32, out, 0, null);
    }
  }

  private List<byte[]> log(int entries) {
    List<byte[]> log = new ArrayList<>();
    for (index = 0; index < entries; index++) {
      List<byte[]> commands = new ArrayList<>();
      int count = 1 + random.nextInt(3);
      for (int c = 0; c < count; c++) {
        int kind = random.nextInt(20);
        if (tables.size() < 4 || kind == 0) {
          commands.add(EntryFormat.register(table()));
        } else if (kind == 1 && tables.size() > 4) {
          Long[] ids = tables.keySet().toArray(Long[]::new);
          long id = ids[1 + random.nextInt(ids.length - 1)];
          tables.remove(id);
          commands.add(EntryFormat.drop(id, id));
        } else if (kind == 2) {
          commands.addAll(step());
        } else if (kind == 6) {
          commands.add(evict());
        } else if (kind < 6 && !sent.isEmpty()) {
          commands.add(sent.get(random.nextInt(sent.size())));
        } else {
          commands.add(push());
        }
      }
      if (random.nextInt(6) == 0 && !versions.isEmpty()) {
        Long[] sealed = versions.keySet().toArray(Long[]::new);
        long version = sealed[random.nextInt(sealed.length)];
        versions.remove(version);
        commands.add(EntryFormat.version(VersionChange.delete(version, 1, Long.MAX_VALUE)));
      }
      if (random.nextInt(4) == 0) {
        commands.add(seal());
      }
      log.add(EntryFormat.of(commands));
    }
    return log;
  }

  /** Seals all tables; the last command of its entry. */
  private byte[] seal() {
    Map<Long, float[]> rows = new HashMap<>();
    model.forEach((key, row) -> rows.put(key, row.clone()));
    boolean comparing = random.nextInt(4) > 0;
    versions.put(
        ++lastVersion,
        new Sealed(index, rows, new HashMap<>(touched), new HashSet<>(tombstones), comparing));
    VersionChange.Kind kind =
        comparing ? VersionChange.Kind.SEAL_COMPARING : VersionChange.Kind.SEAL;
    return EntryFormat.version(new VersionChange(kind, lastVersion, 1, Long.MAX_VALUE));
  }

  /**
   * What a leader's walk over a table would choose: rows as they were last updated, or a little
   * before that, and old tombstones.
   */
  private byte[] evict() {
    ParameterRecord[] all = tables.values().toArray(ParameterRecord[]::new);
    long table = all[random.nextInt(all.length)].id();
    TreeMap<Long, Long> chosen = new TreeMap<>();
    long forgotten = random.nextInt(3) == 0 ? index - 5 : 0;
    long oldest = versions.isEmpty() ? forgotten : versions.firstEntry().getValue().index;
    touched.forEach(
        (row, last) -> {
          if (row.table() == table && random.nextInt(3) == 0) {
            chosen.put(row.key(), random.nextInt(5) == 0 ? last - 1 : last);
          }
        });
    chosen.forEach(
        (key, last) -> {
          RowKey row = new RowKey(table, key);
          boolean asChosen = Objects.equals(touched.get(row), last);
          if (asChosen && tombstones.add(row)) {
            touched.put(row, index);
            if (table == 1) {
              model.remove(key);
            }
          } else if (asChosen && last <= Math.min(forgotten, oldest)) {
            tombstones.remove(row);
            touched.remove(row);
          }
        });
    long[] keys = chosen.keySet().stream().mapToLong(key -> key).toArray();
    long[] indexes = chosen.values().stream().mapToLong(last -> last).toArray();
    return EntryFormat.evict(new EvictRows(table, forgotten, keys, indexes));
  }

  private ParameterRecord table() {
    Codec[] codecs = {Codec.F32, Codec.BF16, Codec.Q8_0, Codec.Q8_LINEAR, Codec.F16};
    String[] kinds = {"", "sgd", "adam", "adagrad", "adagrad_row", "ftrl"};
    boolean first = tables.isEmpty(); // compared with the model, and never dropped
    String kind = first ? "" : kinds[random.nextInt(kinds.length)];
    Codec codec = first ? Codec.F32 : codecs[random.nextInt(codecs.length)];
    UpdateRule rule = null;
    if (!kind.isEmpty()) {
      Optimizer optimizer =
          Optimizer.of(
              kind,
              kind.equals("adagrad") ? Map.of("initial_accumulator", 0.3, "l1", 0.01) : Map.of());
      boolean eight = optimizer.needsF32State().isEmpty() && random.nextBoolean();
      rule =
          new UpdateRule(
              optimizer,
              optimizer.hasRate()
                  ? Schedule.of("cosine", Map.of("period", 20.0, "warmup", 3.0))
                  : Schedule.CONSTANT,
              random.nextBoolean() ? 1.5 : 0,
              0,
              eight ? StateCodec.FLOAT8 : StateCodec.F32,
              codec.stochastic() ? Rounding.STOCHASTIC : Rounding.NEAREST);
    }
    long id = first ? 1 : 2 + tables.size() + 100L * seq++;
    Admission admission =
        first || random.nextBoolean()
            ? Admission.ALL
            : new Admission(random.nextBoolean() ? 1 : 0.3, 1 + random.nextInt(3), 256);
    TableSettings settings =
        new TableSettings(DIM, Initializer.of("normal", Map.of(), DIM), id, admission);
    ParameterRecord table = new ParameterRecord(id, DType.F32, codec, 0, 262_144, rule, settings);
    tables.put(id, table);
    return table;
  }

  private long[] keys(int most) {
    return random
        .longs(1 + random.nextInt(most), 0, KEYS)
        .map(key -> (key - KEYS / 2) * 0x0123_4567_89ab_cdefL)
        .distinct()
        .sorted()
        .toArray();
  }

  private byte[] push() {
    ParameterRecord[] all = tables.values().toArray(ParameterRecord[]::new);
    ParameterRecord table = all[random.nextInt(3) == 0 ? 0 : random.nextInt(all.length)];
    Operation[] operations = Operation.values();
    Operation operation = operations[random.nextInt(table.trained() ? 3 : 2)];
    return push(null, 1 + random.nextInt(3), operation, table, true);
  }

  /**
   * A worker's step in two parts. Sometimes the worker dies between them, and its successor makes
   * the step again, of other rows; what the dead one still had under way comes later.
   */
  private List<byte[]> step() {
    List<byte[]> commands = new ArrayList<>();
    step++;
    commands.add(part(worker, 0, true));
    if (random.nextBoolean()) {
      commands.add(EntryFormat.claim(1, 0, worker + 1, false, 0));
      commands.add(part(worker, 1, false));
      worker++;
      commands.add(part(worker, 0, false));
    }
    commands.add(part(worker, 1, true));
    return commands;
  }

  private byte[] part(long session, int part, boolean counts) {
    StepPart mark = StepParts.numbered(1, step, part, 2, false, 0, random.nextInt());
    return push(mark, session, Operation.ADD, tables.get(1L), counts);
  }

  /** A push of random rows, which the model makes too if it is to count. */
  private byte[] push(
      @Nullable StepPart mark,
      long session,
      Operation operation,
      ParameterRecord table,
      boolean counts) {
    long[] keys = keys(60);
    MemorySegment values = MemorySegment.ofArray(new byte[4 * DIM * keys.length]);
    boolean repeats = operation == Operation.ASSIGN && table.id() == 1 && random.nextBoolean();
    for (int i = 0; i < keys.length; i++) {
      Random drawn = repeats ? new Random(keys[i]) : random; // the row may have these already
      for (int e = 0; e < DIM; e++) {
        values.set(F32, 4L * (i * DIM + e), (float) drawn.nextGaussian());
      }
    }
    seq++;
    Tag tag = new Tag(session, seq, 1);
    byte[] command =
        EntryFormat.step(
            mark,
            new RowPush(tag, operation, table.id(), Codec.F32, keys, values)
                .with(ChangedHyper.of(table, operation, random)));
    sent.add(command);
    boolean comparing = !versions.isEmpty() && versions.lastEntry().getValue().comparing;
    for (int i = 0; counts && i < keys.length; i++) {
      float[] row = values.asSlice(4L * DIM * i, 4L * DIM).toArray(F32);
      if (repeats && comparing && Arrays.equals(row, model.get(keys[i]))) {
        continue;
      }
      touched.put(new RowKey(table.id(), keys[i]), index);
      tombstones.remove(new RowKey(table.id(), keys[i]));
    }
    if (counts && table.id() == 1) {
      for (int i = 0; i < keys.length; i++) {
        float[] row = model.computeIfAbsent(keys[i], RowsReplayTest::initial);
        for (int e = 0; e < DIM; e++) {
          float x = values.get(F32, 4L * (i * DIM + e));
          row[e] = operation == Operation.ASSIGN ? x : row[e] + x;
        }
      }
    }
    return command;
  }

  private static float[] initial(long key) {
    MemorySegment row = MemorySegment.ofArray(new byte[4 * DIM]);
    Initializer.of("normal", Map.of(), DIM)
        .fill(Kernels.scalar(), Initializer.rowSeed(1, key), row, 0, DIM);
    return row.toArray(F32);
  }

  private void compareWithModel(ShardState state, long seed) {
    ParameterRecord table = tables.get(1L);
    assertThat(model).isNotEmpty();
    model.forEach(
        (key, row) -> {
          MemorySegment out = MemorySegment.ofArray(new byte[4 * DIM]);
          state.rows().read(table, new long[] {key}, 0, 1, Codec.F32, out, 0, null);
          assertThat(out.toArray(F32)).as("row %d, seed %d", key, seed).isEqualTo(row);
        });
    Set<Long> live = new HashSet<>();
    try (RowScan scan = state.rows().scan(table, Long.MIN_VALUE)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          live.add(scan.key(i));
        }
      }
    }
    assertThat(live).as("rows, seed %d", seed).isEqualTo(model.keySet());
    versions.forEach((version, then) -> compare(state, table, version, then, seed));
  }

  private void compare(
      ShardState state, ParameterRecord table, long version, Sealed sealed, long seed) {
    String what = "version %d, seed %d".formatted(version, seed);
    Map<Long, FloatBuffer> expected = new TreeMap<>();
    sealed.rows.forEach((key, row) -> expected.put(key, FloatBuffer.wrap(row)));
    Map<Long, FloatBuffer> scanned = new TreeMap<>();
    MemorySegment row = MemorySegment.ofArray(new byte[4 * DIM]);
    try (RowScan scan = state.rows().scan(table, version, Long.MIN_VALUE)) {
      assertThat(scan.version()).as(what).isEqualTo(sealed.index);
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          scan.weights(i, Codec.F32, row, 0);
          scanned.put(scan.key(i), FloatBuffer.wrap(row.toArray(F32)));
        }
      }
    }
    assertThat(scanned).as(what).isEqualTo(expected);
    long[] keys = touched.keySet().stream().mapToLong(RowKey::key).distinct().sorted().toArray();
    MemorySegment out = MemorySegment.ofArray(new byte[4 * DIM * keys.length]);
    Set<Long> absent = new HashSet<>();
    state
        .rows()
        .read(table, version, keys, 0, keys.length, Codec.F32, out, 0, i -> absent.add(keys[i]));
    Map<Long, FloatBuffer> read = new TreeMap<>();
    for (long key : keys) {
      if (!absent.contains(key)) {
        long at = 4L * DIM * read.size();
        read.put(key, FloatBuffer.wrap(out.asSlice(at, 4L * DIM).toArray(F32)));
      }
    }
    assertThat(read).as(what).isEqualTo(expected);
    if (version > versions.firstKey()) {
      compareChanges(state, table, version, versions.lowerEntry(version).getValue());
    }
  }

  /** The changes from one version to another. */
  private void compareChanges(ShardState state, ParameterRecord table, long version, Sealed from) {
    Sealed to = versions.get(version);
    Map<Long, Boolean> expected = new TreeMap<>();
    to.touched.forEach(
        (row, last) -> {
          if (row.table() == 1 && last > from.index) {
            expected.put(row.key(), to.tombstones.contains(row));
          }
        });
    Map<Long, Boolean> changes = new TreeMap<>();
    try (RowScan scan = state.rows().changes(table, version, Long.MIN_VALUE, from.index)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          changes.put(scan.key(i), scan.evicted(i));
        }
      }
    }
    assertThat(changes).isEqualTo(expected);
  }
}
