package io.tensorhold.server.shard.block;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.BlockKey;
import java.util.List;
import java.util.Random;
import java.util.TreeMap;
import java.util.TreeSet;
import org.junit.jupiter.api.Test;

class KeptIndexTest {
  @Test
  void blocksThatChangeTogetherShareTheirHistory() {
    BlockKey loaded = new BlockKey(1, 0);
    BlockKey added = new BlockKey(2, 0);
    KeptIndex index = new KeptIndex(entries -> entries.accept(loaded.at(3), true));
    index.put(loaded.at(8), true);
    index.put(added.at(3), true);
    index.put(added.at(8), true);
    assertThat(index.history(added)).isSameAs(index.history(loaded));

    assertThat(index.removeUnread(1, 2, new TreeSet<>(List.of(8L))))
        .containsExactly(loaded.at(3), added.at(3));
    assertThat(index.history(added)).isSameAs(index.history(loaded));
  }

  @Test
  void answersAsASortedMapDoes() {
    Random random = new Random(1);
    TreeMap<BlockKey, Boolean> expected = new TreeMap<>();
    KeptIndex index = new KeptIndex(expected::forEach);
    for (int i = 1; i <= 500; i++) {
      BlockKey key = new BlockKey(1, random.nextInt(5), random.nextLong(1, 40));
      BlockKey floor = expected.floorKey(key);
      assertThat(index.serving(key.at(0), key.version()))
          .isEqualTo(floor != null && floor.sameBlock(key) ? floor : null);
      assertThat(index.written(key)).isEqualTo(expected.getOrDefault(key, false));
      boolean written = random.nextBoolean();
      expected.put(key, written);
      index.put(key, written);
      if (i % 50 == 0) {
        TreeMap<BlockKey, Boolean> all = new TreeMap<>();
        index.forEach(1, 0, 5, all::put);
        assertThat(all).isEqualTo(expected);
        index = new KeptIndex(expected::forEach);
      }
    }
  }
}
