package io.tensorhold.server.store;

import org.jspecify.annotations.Nullable;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;

/** Failure of RocksDB or its files. */
public final class StoreException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  private final boolean damage;
  private final boolean beingMended;

  /** Damage of the files. */
  public StoreException(String message) {
    this(message, null, true, false);
  }

  /**
   * A failure.
   *
   * @param damage whether the files are damaged, and not merely inaccessible
   * @param beingMended whether the damaged data will be replaced by another replica's copy
   */
  public StoreException(
      String message, @Nullable Throwable cause, boolean damage, boolean beingMended) {
    super(message, cause);
    this.damage = damage;
    this.beingMended = beingMended;
  }

  /** Whether a message is RocksDB's of a part of a table file that the disk can't read (EIO). */
  public static boolean saysUnreadable(String message) {
    return message.contains("While pread ")
        && (message.endsWith("Input/output error") || message.endsWith("I/O error")); // glibc, musl
  }

  /** Whether a failed call says that files are damaged or missing. */
  static boolean isDamage(Exception failure) {
    if (!(failure instanceof RocksDBException rocks) || rocks.getStatus() == null) {
      return false;
    }
    Status.Code code = rocks.getStatus().getCode();
    return code == Status.Code.Corruption || isMissing(failure);
  }

  /** Whether a failed call says that a file is not there. */
  static boolean isMissing(Exception failure) {
    return failure instanceof RocksDBException rocks
        && rocks.getStatus() != null
        && rocks.getStatus().getCode() == Status.Code.IOError
        && String.valueOf(failure.getMessage()).contains("No such file");
  }

  /** Whether the files are damaged. */
  public boolean damage() {
    return damage;
  }

  /** Whether the files are damaged, and no other replica can mend them. */
  public boolean damagedForGood() {
    return damage && !beingMended;
  }

  /** Whether a retry later or on another replica helps. */
  public boolean beingMended() {
    return beingMended;
  }
}
