package io.tensorhold.wire;

import static org.assertj.core.api.Assertions.assertThat;

import java.math.BigInteger;
import java.util.Arrays;
import java.util.Random;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

/** Where rows lie. Expected values: docs/formats.md in arbitrary-precision integers. */
class RowShardsTest {
  private static final long[] KEYS = LongStream.range(-2, 10).toArray();

  private static int[] pieces(RowShards places, int pieces) {
    return Arrays.stream(KEYS).mapToInt(key -> places.piece(key, pieces)).toArray();
  }

  @Test
  void aTableOnFewShardsHasItsRowsOnThoseThatFollowItsFirst() {
    RowShards places = RowShards.of(77, 3, 8);
    assertThat(places.first()).isEqualTo(1);
    assertThat(pieces(places, 1)).containsExactly(1, 1, 2, 2, 2, 2, 1, 3, 1, 2, 3, 1);
    assertThat(pieces(places, 2)).containsExactly(3, 2, 5, 4, 5, 4, 2, 7, 3, 5, 6, 2);
  }

  @Test
  void aRangeHasTheHashesOfItsPieces() {
    Random random = new Random(1);
    for (int i = 0; i < 100_000; i++) {
      int shards = 1 + random.nextInt(1 << random.nextInt(9));
      int pieces = 1 + random.nextInt(1 << random.nextInt(17));
      int shard = random.nextInt(shards);
      int piece = random.nextInt(pieces);
      int count = 1 + random.nextInt(pieces - piece);
      long begin = (long) shard * pieces + piece;
      long all = (long) shards * pieces;
      assertThat(RowShards.of(5, 0, shards).range(shard, piece, count, pieces))
          .isEqualTo(new RowRange(5, firstHash(begin, all), firstHash(begin + count, all) - 1));
    }
  }

  /** ⌈piece · 2⁶⁴ / all⌉ modulo 2⁶⁴. */
  private static long firstHash(long piece, long all) {
    BigInteger scaled = BigInteger.valueOf(piece).shiftLeft(Long.SIZE);
    return scaled.add(BigInteger.valueOf(all - 1)).divide(BigInteger.valueOf(all)).longValue();
  }

  @Test
  void oneOnAllShardsHasThemWhereItsKeysAreHashedTo() {
    for (int asked : new int[] {0, 8, 200}) {
      RowShards places = RowShards.of(5, asked, 8);
      for (long key : KEYS) {
        assertThat(places.shard(key)).isEqualTo(ShardHash.shard(5, key, 8));
        assertThat(places.piece(key, 3)).isEqualTo(ShardHash.shard(5, key, 24));
      }
    }
  }
}
