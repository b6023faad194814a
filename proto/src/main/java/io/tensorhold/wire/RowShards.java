package io.tensorhold.wire;

/**
 * The shards that hold the rows of a table. Clients and servers compute them alike: this is part of
 * the protocol and of the data on disk, do not change it.
 *
 * <p>A table on all shards has each row on {@link ShardHash#shard} of its key. One on fewer shards
 * starts at a shard derived from its id, and its rows are hashed over that one and those that
 * follow.
 *
 * @param table its id
 * @param first shard with rows of it
 * @param spread number of shards, from the first one on and wrapping to 0, that have rows of it
 * @param shards of the cluster
 */
public record RowShards(long table, int first, int spread, int shards) {
  /** Of a table that asks for so many shards; 0, and more than there are, mean all. */
  public static RowShards of(long table, int asked, int shards) {
    return asked == 0 || asked >= shards
        ? new RowShards(table, 0, shards, shards)
        : new RowShards(table, ShardHash.shard(table, -1, shards), asked, shards);
  }

  /** The shard of a row. */
  public int shard(long key) {
    return piece(key, 1);
  }

  /**
   * The shard of a row times {@code pieces}, plus the piece of the shard's rows that it belongs to
   * where they are cut into so many.
   */
  public int piece(long key, int pieces) {
    int piece = ShardHash.shard(table, key, spread * pieces);
    return spread == shards ? piece : (first + piece / pieces) % shards * pieces + piece % pieces;
  }

  /**
   * Consecutive pieces of a shard's rows, where these are cut into {@code pieces}: the keys for
   * which {@link #piece} gives one of them. A shard without rows has distinct ranges, too.
   */
  public RowRange range(int shard, int piece, int count, int pieces) {
    int place = Math.floorMod(shard - first, shards);
    long begin = (long) place * pieces + piece;
    long all = (long) (place < spread ? spread : shards) * pieces;
    return new RowRange(table, firstHash(begin, all), firstHash(begin + count, all) - 1);
  }

  /** The least hash whose product with {@code all} has at least {@code piece} as its upper half. */
  private static long firstHash(long piece, long all) {
    long quotient = Long.divideUnsigned(-1, all); // 2^64 = quotient * all + remainder
    long remainder = Long.remainderUnsigned(-1, all) + 1;
    return piece * quotient + Math.ceilDiv(Math.multiplyExact(piece, remainder), all);
  }
}
