package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FrequencySketch;
import io.tensorhold.server.shard.metadata.LogClock;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.LongStream;
import org.assertj.core.api.Assertions;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Rows that are admitted late, evicted, forgotten, and told to those who follow the table. */
class RowExpiryTest {
  private static final long HOUR = 3_600_000;
  private static final long START = 1_800_000_000_000L;
  private static final int DIM = 4;
  private static final long TABLE = 7;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(4 << 20);
  private ReplayedShard shard;
  private ParameterRecord table = table(Admission.ALL);
  private long seq;

  @BeforeEach
  void open() {
    shard = new ReplayedShard(folder, 1 << 20, rocks);
  }

  @AfterEach
  void giveBack() {
    shard.close();
    rocks.close();
  }

  private static ParameterRecord table(Admission admission) {
    UpdateRule sgd = UpdateRule.of(Optimizer.of("sgd", Map.of("lr", 1.0)));
    TableSettings settings =
        new TableSettings(DIM, Initializer.of("constant", Map.of("value", 5.0), DIM), 7, admission);
    return new ParameterRecord(TABLE, DType.F32, Codec.F32, 0, 262_144, sgd, settings);
  }

  private void create(Admission admission) {
    table = table(admission);
    apply(EntryFormat.register(table));
  }

  private long apply(byte[] command) {
    long index = Math.max(1, shard.state.appliedIndex() + 1);
    byte[] done = shard.state.apply(1, index, List.of(ByteBuffer.wrap(command)));
    assertThat(Outcome.of(done[0])).isEqualTo(Outcome.APPLIED);
    return index;
  }

  private long push(Operation operation, long... keys) {
    float[] ones = new float[operation == Operation.EVICT ? 0 : DIM * keys.length];
    Arrays.fill(ones, 1);
    MemorySegment values = MemorySegment.ofArray(new byte[4 * ones.length]);
    MemorySegment.copy(ones, 0, values, F32, 0, ones.length);
    seq++;
    Tag tag = new Tag(1, seq, seq);
    return apply(
        EntryFormat.step(null, new RowPush(tag, operation, TABLE, Codec.F32, keys, values)));
  }

  /** First values of the rows that there are. */
  private Map<Long, Float> live() {
    Map<Long, Float> rows = new TreeMap<>();
    MemorySegment row = MemorySegment.ofArray(new byte[4 * DIM]);
    try (RowScan scan = shard.state.rows().scan(table, Long.MIN_VALUE)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          scan.weights(i, Codec.F32, row, 0);
          rows.put(scan.key(i), row.get(F32, 0));
        }
      }
    }
    return rows;
  }

  /** Rows that changed since an index: whether they are there. */
  private Map<Long, Boolean> changes(long since) {
    Map<Long, Boolean> rows = new TreeMap<>();
    try (RowScan scan = shard.state.rows().changes(table, 0, Long.MIN_VALUE, since)) {
      assertThat(scan.version()).isEqualTo(shard.state.appliedIndex());
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          rows.put(scan.key(i), !scan.evicted(i));
        }
      }
    }
    return rows;
  }

  @Test
  void aRowIsCreatedByTheThirdGradientOfItsKey() {
    create(new Admission(1, 3, 1024));
    push(Operation.GRADIENT, 1, 2);
    push(Operation.GRADIENT, 1);
    assertThat(live()).isEmpty();
    shard.flush();
    shard.reopen(); // the counts are part of the state
    push(Operation.GRADIENT, 1, 2);
    assertThat(live()).containsOnly(Map.entry(1L, 4f));
    push(Operation.GRADIENT, 1, 2);
    assertThat(live()).containsOnly(Map.entry(1L, 3f), Map.entry(2L, 4f));
    push(Operation.ASSIGN, 3);
    assertThat(live()).containsEntry(3L, 1f);
  }

  @Test
  void countsDecayAndAreSeldomTooHigh() {
    FrequencySketch seen = new FrequencySketch(1024);
    Random random = new Random(1);
    for (int i = 0; i < 1000; i++) {
      seen.add(-5);
      seen.add(random.nextLong());
    }
    assertThat(seen.of(-5)).isBetween(200, FrequencySketch.MOST);
    int wrong = 0;
    for (int i = 0; i < 10_000; i++) {
      wrong += seen.of(random.nextLong()) > 1 ? 1 : 0;
    }
    assertThat(wrong).isLessThan(300);
    for (int i = 0; i < 10 * 1024; i++) {
      seen.add(random.nextLong());
    }
    assertThat(seen.of(-5)).isLessThan(5);
    seen.close();
  }

  @Test
  void aQuarterOfNewRowsIsAdmittedByChanceAndTheOthersLater() {
    create(new Admission(0.25, 1, 0));
    long[] keys = LongStream.range(0, 4000).toArray();
    push(Operation.GRADIENT, keys);
    int first = live().size();
    assertThat(first).isBetween(900, 1100);
    push(Operation.GRADIENT, keys);
    assertThat(live().size() - first).isBetween(650, 850);
  }

  @Test
  void evictedRowIsReinitializedAndListedUntilItsTombstoneIsRemoved() {
    create(Admission.ALL);
    long first = push(Operation.GRADIENT, 1, 2, 3);
    long second = push(Operation.GRADIENT, 2);
    shard.flush();
    long chosen =
        apply(
            EntryFormat.evict(
                new EvictRows(TABLE, 0, new long[] {1, 2}, new long[] {first, first})));
    assertThat(live()).containsOnly(Map.entry(2L, 3f), Map.entry(3L, 4f));
    assertThat(changes(first)).containsOnly(Map.entry(1L, false), Map.entry(2L, true));
    assertThat(changes(second)).containsOnly(Map.entry(1L, false));
    shard.flush();
    shard.reopen();
    assertThat(changes(second)).containsOnly(Map.entry(1L, false));
    push(Operation.GRADIENT, 1);
    assertThat(live()).containsEntry(1L, 4f);
    long evicted = push(Operation.EVICT, 1, 3);
    assertThat(live()).containsOnlyKeys(2L);
    assertThat(changes(chosen)).containsOnly(Map.entry(1L, false), Map.entry(3L, false));
    EvictRows old = new EvictRows(TABLE, evicted, new long[] {1}, new long[] {evicted});
    apply(EntryFormat.evict(old));
    assertThat(changes(evicted)).isEmpty();
    Assertions.assertThatThrownBy(() -> changes(chosen))
        .isInstanceOf(Refusal.class)
        .hasMessageContaining("value=%d allowed=%d..".formatted(chosen, evicted));
    Assertions.assertThatThrownBy(() -> changes(1000)).isInstanceOf(Refusal.class);
    shard.flush();
    int[] stored = {0};
    shard
        .store
        .liveRows()
        .forEach(
            TABLE,
            (key, row) -> {
              stored[0]++;
              return true;
            });
    assertThat(stored[0]).isEqualTo(2); // a row, and a tombstone that is not old
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void theAgeOfAnEntryIsKnownWithinASixteenth() {
    LogClock times = new LogClock();
    int minutes = 60 * 24 * 400;
    for (int minute = 1; minute <= minutes; minute++) {
      times.add(minute, minute);
    }
    times.add(minutes + 1, 5); // a clock that went back
    assertThat(times.size()).isLessThan(300);
    for (int age : new int[] {1, 60, 1440, 100_000, 500_000}) {
      long index = times.before(minutes - age);
      assertThat(index).isBetween(minutes - age - age / 15L - 2, (long) minutes - age);
    }
    assertThat(times.before(0)).isEqualTo(-1);
  }

  /** A log of a reading every hour, as of some day. */
  private static LogClock hourly(int hours) {
    LogClock times = new LogClock();
    for (int hour = 0; hour < hours; hour++) {
      times.add(hour, START + hour * HOUR);
    }
    return times;
  }

  @Test
  void oneWrongReadingNeitherExpiresRowsNorEndsTheirExpiry() {
    for (long error : new long[] {50 * 365 * 24 * HOUR, 25 * HOUR, -2 * HOUR, -START}) {
      LogClock times = hourly(100);
      times.add(100, START + 100 * HOUR + error);
      assertThat(times.now()).as("after an error of %d", error).isEqualTo(START + 99 * HOUR);
      assertThat(times.before(times.now() - 50 * HOUR)).isBetween(40L, 49L);
      for (int hour = 101; hour < 200; hour++) {
        times.add(hour, START + hour * HOUR);
      }
      assertThat(times.now()).isEqualTo(START + 199 * HOUR);
      assertThat(times.before(times.now() - 50 * HOUR)).isBetween(140L, 149L);
    }
  }

  /** A server was off for a month; and a state has a time that lies in the future for years. */
  @Test
  void confirmedReadingsCount() {
    for (long jump : new long[] {30 * 24 * HOUR, 50 * 365 * 24 * HOUR}) {
      LogClock times = hourly(100);
      times.add(100, START + jump);
      times.add(101, START + jump + HOUR);
      assertThat(times.now()).isEqualTo(START + jump + HOUR);
      assertThat(times.before(times.now() - 50 * HOUR)).isEqualTo(99);
      times.add(102, START + 102 * HOUR);
      times.add(103, START + 103 * HOUR);
      assertThat(times.now()).isEqualTo(START + 103 * HOUR);
      assertThat(times.before(times.now() - 3 * HOUR)).isEqualTo(99);
      assertThat(times.before(times.now())).isEqualTo(103);
    }
  }

  /** A long interval between looks is no jump. */
  @Test
  void readingsOnceADayCount() {
    LogClock times = new LogClock();
    for (int day = 0; day < 100; day++) {
      times.add(day, START + day * 24L * HOUR);
    }
    assertThat(times.now()).isEqualTo(START + 99 * 24 * HOUR);
    assertThat(times.before(times.now() - 10 * 24 * HOUR)).isBetween(87L, 89L);
  }
}
