package io.tensorhold.server.shard.row;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.foreign.ValueLayout;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

/** The rows of one table in memory. */
class RowCacheTest {
  private final Random random = new Random(0);
  private final RowMemory total = new RowMemory();

  @Test
  void theIndexFindsWhatAHashMapFinds() {
    RowCache cache = new RowCache(40, 1 << 20, total);
    Map<Long, Integer> slots = new HashMap<>();
    try {
      for (int i = 0; i < 200_000; i++) {
        long key = (random.nextInt(5000) - 2500) * (random.nextBoolean() ? 1L : 1L << 40);
        assertThat(cache.find(key)).isEqualTo(slots.getOrDefault(key, RowCache.ABSENT));
        if (slots.containsKey(key)) {
          cache.remove(slots.remove(key));
        } else {
          if (cache.full()) {
            cache.addPage();
          }
          slots.put(key, cache.insert(key));
        }
      }
      assertThat(cache.rows()).isEqualTo(slots.size());
      assertThat(slots.values()).doesNotHaveDuplicates();
    } finally {
      cache.close();
    }
  }

  @Test
  void theIndexGivesMemoryBackWithThePages() {
    RowCache cache = new RowCache(40, 1 << 20, total);
    try {
      for (long key = 0; key < 50_000; key++) {
        if (cache.full()) {
          cache.addPage();
        }
        cache.insert(key);
      }
      assertThat(cache.bytes()).isGreaterThan(50_000L * 48);
      while (cache.pages() > 1) {
        assertThat(cache.dropPage()).isTrue();
      }
      assertThat(cache.bytes()).isLessThan(2 * cache.pageBytes());
      long[] left = cache.keys(Long.MIN_VALUE, Integer.MAX_VALUE).keys();
      assertThat(left).isNotEmpty();
      for (long key : left) {
        assertThat(cache.find(key)).isNotEqualTo(RowCache.ABSENT);
      }
    } finally {
      cache.close();
    }
  }

  @Test
  void pagesAreGivenBackThoughEachHasRowsThatAreNotFlushed() {
    RowCache cache = new RowCache(40, 1 << 20, total);
    try {
      for (long key = 0; key < 50_000; key++) {
        int slot = cache.append(key);
        cache.page(slot).set(ValueLayout.JAVA_LONG_UNALIGNED, cache.offset(slot) + 32, ~key);
      }
      long[] flushing = LongStream.range(0, 1000).map(i -> 50 * i).toArray();
      long[] dirty = LongStream.range(0, 2000).map(i -> 25 * i + i % 4).toArray();
      Arrays.stream(flushing).forEach(key -> cache.markDirty(cache.find(key)));
      cache.beginFlush();
      Arrays.stream(dirty).forEach(key -> cache.markDirty(cache.find(key)));
      cache.markAhead(cache.find(49_950));
      long before = cache.bytes();
      while (cache.dropPage()) {
        // Down to twice the rows that are not flushed.
      }
      assertThat(cache.bytes()).isLessThan(before / 5).isEqualTo(total.bytes);
      assertThat(cache.flushingKeys(Long.MIN_VALUE, 50_000).keys()).isEqualTo(flushing);
      assertThat(cache.ahead(cache.find(49_950))).isTrue();
      cache.endFlush(true);
      cache.beginFlush();
      assertThat(cache.flushingKeys(Long.MIN_VALUE, 50_000).keys()).isEqualTo(dirty);
      assertThat(total.flushingBytes).isEqualTo(48L * dirty.length);
      for (long key : cache.keys(Long.MIN_VALUE, 50_000).keys()) {
        int slot = cache.find(key);
        assertThat(cache.page(slot).get(ValueLayout.JAVA_LONG_UNALIGNED, cache.offset(slot) + 32))
            .isEqualTo(~key);
      }
    } finally {
      cache.close();
    }
  }

  @Test
  void rowsThatAreUsedAgainStay() {
    RowCache cache = new RowCache(40, 1 << 20, total);
    try {
      cache.addPage();
      int hot = 0;
      for (long key = 0; !cache.full(); key++) {
        int slot = cache.insert(key);
        if (key % 4 == 0) {
          cache.use(slot);
          cache.use(slot);
          hot++;
        }
      }
      int cold = cache.rows() - hot;
      for (int i = 0; i < cold; i++) {
        assertThat(cache.evict()).isTrue();
      }
      for (long key = 0; key < 4L * hot; key += 4) {
        assertThat(cache.find(key)).isNotEqualTo(RowCache.ABSENT);
      }
      cache.markDirty(cache.find(0));
      while (cache.evict()) {
        // Until nothing clean is left.
      }
      assertThat(cache.rows()).isEqualTo(1);
      assertThat(cache.find(0)).isNotEqualTo(RowCache.ABSENT);
    } finally {
      cache.close();
    }
  }

  /** A recommender has a table for each feature, and many of those have a few rows. */
  @Test
  void memoryGrowsWithTheRows() {
    RowCache cache = new RowCache(40, 256 << 20, total);
    try {
      for (long key = 0; key < 100_000; key++) {
        if (cache.full()) {
          long before = cache.bytes();
          long growth = cache.growthBytes();
          cache.addPage();
          assertThat(cache.bytes()).isEqualTo(before + growth);
        }
        int slot = cache.insert(key);
        cache.page(slot).set(ValueLayout.JAVA_LONG_UNALIGNED, cache.offset(slot), ~key);
        assertThat(cache.bytes()).isLessThan(1024 + 4 * 64 * key + cache.pageBytes() * (key >> 14));
      }
      for (long key = 0; key < 100_000; key++) {
        int slot = cache.find(key);
        assertThat(cache.page(slot).get(ValueLayout.JAVA_LONG_UNALIGNED, cache.offset(slot)))
            .isEqualTo(~key);
      }
      while (cache.dropPage()) {
        // All are clean.
      }
      assertThat(cache.bytes()).isLessThan(1024);
      cache.addPage();
      assertThat(cache.find(5)).isEqualTo(RowCache.ABSENT);
      assertThat(cache.offset(cache.insert(5))).isZero();
      assertThat(cache.bytes()).isLessThan(1024);
    } finally {
      cache.close();
    }
  }

  @Test
  void windowsHaveEachKeyOnceAndInOrder() {
    for (int round = 0; round < 200; round++) {
      TreeSet<Long> all = new TreeSet<>(List.of(Long.MIN_VALUE, Long.MAX_VALUE));
      random.longs(random.nextInt(600), -400, 400).forEach(all::add);
      List<Long> given = new ArrayList<>();
      all.forEach(key -> given.addAll(Collections.nCopies(1 + random.nextInt(3), key)));
      if (round % 3 == 0) {
        Collections.shuffle(given, random);
      }
      List<Long> seen = new ArrayList<>();
      KeyWindow window = null;
      while (window == null || !window.isLast()) {
        var next = new KeyWindow.Builder(window == null ? Long.MIN_VALUE : window.last() + 1, 40);
        (round % 3 == 1 ? given.reversed() : given).forEach(next::accept);
        window = next.build();
        assertThat(window.keys()).hasSizeBetween(1, 40);
        Arrays.stream(window.keys()).forEach(seen::add);
      }
      assertThat(seen).isEqualTo(List.copyOf(all));
    }
  }

  /** A log entry asks for the sums, which must not take a look at thousands of tables. */
  @Test
  void sumsOverAllTablesFollowEachOfThem() {
    List<RowCache> tables = new ArrayList<>();
    for (int table = 0; table < 5; table++) {
      tables.add(new RowCache(40 + 8 * table, 1 << 20, total));
    }
    Set<RowCache> flushes = new HashSet<>();
    for (int i = 0; i < 20_000; i++) {
      RowCache table = tables.get(random.nextInt(tables.size()));
      long key = random.nextInt(500);
      int slot = table.find(key);
      switch (random.nextInt(i % 2000 < 1000 ? 5 : 9)) {
        case 0, 1, 2 -> table.markDirty(slot == RowCache.ABSENT ? table.append(key) : slot);
        case 3 -> {
          if (flushes.add(table)) {
            table.beginFlush();
          }
        }
        case 4 -> {
          if (flushes.remove(table)) {
            table.endFlush(random.nextBoolean());
          }
        }
        case 5 -> table.dropPage();
        default -> {
          if (slot != RowCache.ABSENT) {
            table.remove(slot);
          }
        }
      }
      assertThat(total.bytes).isEqualTo(tables.stream().mapToLong(RowCache::bytes).sum());
      assertThat(total.dirtyBytes).isEqualTo(tables.stream().mapToLong(RowCache::dirtyBytes).sum());
    }
    tables.forEach(RowCache::close);
    assertThat(total.bytes).isZero();
    assertThat(total.dirtyBytes + total.flushingBytes).isZero();
  }
}
