package io.tensorhold.cli;

import io.tensorhold.proto.v1.Version;
import java.io.Closeable;
import java.io.IOException;
import java.nio.file.Path;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Files that {@link Following} keeps at a version of a model. */
interface FollowingCopy extends Closeable {
  /** The version that they are known to have; null: none, or one that is gone. */
  @Nullable Version present();

  /**
   * Whether somebody can use them: an update that failed may leave a file of no version, and
   * updates lead to none from another checkpoint.
   */
  boolean whole();

  /** Whether an update that failed is retried although none has succeeded yet. */
  default boolean mayPass(IOException failure) {
    return false;
  }

  /** Name of the version of which commands may not have been told by an earlier process. */
  default @Nullable String untold() {
    return null;
  }

  /** Brings them to another version. */
  void update(Version now) throws IOException;

  /** Where they are. */
  Path path();

  /** What commands are told besides. */
  default Map<String, String> environment() {
    return Map.of();
  }

  @Override
  default void close() throws IOException {}
}
