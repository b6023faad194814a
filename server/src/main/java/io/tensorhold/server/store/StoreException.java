package io.tensorhold.server.store;

import io.tensorhold.server.base.FreeSpace;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;

/** Failure of RocksDB or its files. */
public final class StoreException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  /** EMFILE, ENFILE and ENOMEM, as glibc and musl call them. */
  private static final Pattern NO_RESOURCES =
      Pattern.compile("Too many open files|No file descriptors|allocate memory|Out of memory");

  /** ENOSPC and EDQUOT. */
  private static final Pattern READING =
      Pattern.compile("While pread |for random read|While reading file sequentially");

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

  /**
   * Whether a message is RocksDB's of a part of a file that the disk or the file system can't read,
   * for another reason than a missing file, or this process's lack of resources.
   */
  public static boolean saysUnreadable(String message) {
    return READING.matcher(message).find()
        && !saysMissing(message)
        && !NO_RESOURCES.matcher(message).find();
  }

  /** Whether a message is RocksDB's of a file that is not there. */
  public static boolean saysMissing(String message) {
    return message.contains("No such file");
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
        && saysMissing(String.valueOf(failure.getMessage()));
  }

  /** Whether the disk is full. */
  public boolean lacksSpace() {
    return saysNoSpace(String.valueOf(getMessage()));
  }

  /** Whether a message is of a full disk. */
  public static boolean saysNoSpace(String message) {
    return FreeSpace.isLacking(message);
  }

  /** Whether the files are damaged. */
  public boolean damage() {
    return damage;
  }

  /** Whether the files are damaged, and no other replica can mend them. */
  public boolean damagedForGood() {
    return damage && !beingMended;
  }

  /**
   * Whether a part of a file is damaged or unreadable, and is not being replaced. It may be of any
   * model, so what can do without the answer goes on.
   */
  public boolean isOfOnlyCopy() {
    return !beingMended && (damage || saysUnreadable(String.valueOf(getMessage())));
  }

  /** Whether a retry later or on another replica helps. */
  public boolean beingMended() {
    return beingMended;
  }
}
