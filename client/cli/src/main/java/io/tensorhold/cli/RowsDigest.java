package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Table;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;

/**
 * A digest of the rows of a table in any order: the sum of the SHA-256 of each key and its values
 * as f32, as four numbers modulo 2⁶⁴.
 */
final class RowsDigest {
  private final MessageDigest sha = sha256();
  private final ByteBuffer row;
  private final long[] sums = new long[4];
  private final int dim;
  private long rows;

  private RowsDigest(int dim) {
    this.dim = dim;
    this.row = ByteBuffer.allocate(Long.BYTES + Float.BYTES * dim).order(ByteOrder.LITTLE_ENDIAN);
  }

  static MessageDigest sha256() {
    try {
      return MessageDigest.getInstance("SHA-256");
    } catch (NoSuchAlgorithmException e) {
      throw new AssertionError(e);
    }
  }

  /** Of a table of a model. */
  static String of(ModelSource source, Table table) {
    RowsDigest digest = new RowsDigest(table.dim());
    source.scanValues(table, digest::add);
    return digest.toString();
  }

  private boolean add(long[] keys, float[] values) {
    for (int i = 0; i < keys.length; i++) {
      row.clear().putLong(keys[i]).asFloatBuffer().put(values, i * dim, dim);
      ByteBuffer hash = ByteBuffer.wrap(sha.digest(row.array()));
      for (int word = 0; word < sums.length; word++) {
        sums[word] += hash.getLong();
      }
    }
    rows += keys.length;
    return true;
  }

  /** The sums in hexadecimal, and what they are of. A file without rows may not say their size. */
  @Override
  public String toString() {
    return "%016x%016x%016x%016x %d rows".formatted(sums[0], sums[1], sums[2], sums[3], rows)
        + (rows == 0 ? "" : " of " + dim);
  }
}
