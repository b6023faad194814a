package io.tensorhold.client;

import io.tensorhold.proto.v1.Version;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A whole model in this process's memory, for serving. It follows a name: the latest version of the
 * model that has the name, or the version that a tag of that model points to. The next version is
 * fetched in the background, and then takes the place of the former at one moment. While the
 * servers are away, the former stays.
 *
 * <pre>{@code
 * try (ServingCopy served = client.serve("clicks")) {
 *   ModelSnapshot now = served.snapshot();   // once for each request: all of it is of one version
 *   BitSet missing = now.lookup("users", keys, rows);
 *   MemorySegment weights = now.tensor("top.weight");
 * }
 * }</pre>
 *
 * <p>Tensors travel whole with each version, tables by the rows that have changed. Thread-safe; it
 * follows as long as its client lives.
 */
public final class ServingCopy implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(ServingCopy.class);
  private static final long PAUSE_NANOS = Duration.ofMillis(500).toNanos();

  private final ClusterConnection cluster;
  private final String name;
  private final String tag;

  /** The model that had the name when it was last looked at. */
  private ModelHandle named;

  /** The version of {@link #named} that was read last; null: none. */
  private @Nullable Version last;

  private volatile ModelSnapshot snapshot;
  private volatile @Nullable Throwable failure;
  private volatile boolean closed;

  private ServingCopy(ClusterConnection cluster, String name, String tag) {
    this.cluster = cluster;
    this.name = name;
    this.tag = tag;
    this.named = ModelHandle.describe(cluster, name, false);
    ModelSnapshot first = next(null);
    if (first == null) {
      logger.warn("model \"{}\" has no {} yet: serve waits for it", name, awaited());
    }
    while (first == null) {
      first = next(null);
    }
    this.snapshot = first;
  }

  /** Waits for the first version, and follows the later ones. */
  static ServingCopy open(ClusterConnection cluster, String name, String tag) {
    ServingCopy copy = new ServingCopy(cluster, name, tag);
    Thread.ofVirtual().name("tensorhold-serving-copy").start(copy::follow);
    return copy;
  }

  /** The version that it has now. Whoever keeps it is pinned to that version. */
  public ModelSnapshot snapshot() {
    return snapshot;
  }

  /** Why its last attempt to follow failed; null if it did not. It tries again. */
  public @Nullable Throwable failure() {
    return failure;
  }

  private void follow() {
    while (!closed && !cluster.closed()) {
      try {
        ModelSnapshot next = next(snapshot);
        if (next != null && !closed) {
          snapshot = next;
        }
        failure = null;
      } catch (RuntimeException | OutOfMemoryError e) {
        failure = e;
        LockSupport.parkNanos(PAUSE_NANOS);
      }
    }
  }

  /** The version that the name stands for, if it is another within a few seconds; else null. */
  private @Nullable ModelSnapshot next(@Nullable ModelSnapshot former) {
    var _ = followName();
    ModelVersions versions = new ModelVersions(cluster, named);
    List<Version> sealed = versions.await(tag, last, Duration.ZERO);
    if (sealed.isEmpty() && lastIsDeleted(versions)) {
      sealed = versions.await(null, Duration.ZERO);
    }
    if (followName()) {
      return null;
    }
    if (sealed.isEmpty()) {
      if (former != null && last == null) {
        throw new TensorholdException(
            "VERSION_UNKNOWN",
            "another model is named \"%s\" now, and has no %s: \"%s\" of the former is served until it has"
                .formatted(name, awaited(), former.version().getName()));
      }
      return null;
    }
    Version version = sealed.getLast();
    try {
      ModelSnapshot read = new ModelSnapshot(cluster, versions.model(version), version, former);
      last = version;
      return read;
    } catch (TensorholdException e) {
      if (former == null && wasDeleted(versions, version, e)) {
        return null;
      }
      throw e;
    }
  }

  /** Whether the first read of a copy failed since its version was deleted; logs that. */
  static boolean wasDeleted(ModelVersions versions, Version version, TensorholdException failure) {
    if (!failure.is(Reason.VERSION_UNKNOWN)
        || versions.list().stream().anyMatch(one -> one.getId() == version.getId())) {
      return false;
    }
    logger.warn("version \"{}\" was deleted while it was read: reading another", version.getName());
    return true;
  }

  /** Whether the latest version is now an earlier one. A tag's version can't be deleted. */
  private boolean lastIsDeleted(ModelVersions versions) {
    if (!tag.isEmpty() || last == null) {
      return false;
    }
    Version before = Version.newBuilder().setId(last.getId() - 1).build();
    return versions.await(before, Duration.ZERO).isEmpty();
  }

  private String awaited() {
    return tag.isEmpty() ? "version" : "tag \"" + tag + "\"";
  }

  /** Goes on with the model that has the name now; returns whether that is another. */
  private boolean followName() {
    if (ModelHandle.list(cluster, name, false).stream()
        .anyMatch(one -> one.getName().equals(name) && one.getId() == named.id())) {
      return false;
    }
    named = ModelHandle.describe(cluster, name, false);
    last = null;
    return true;
  }

  /** Stops following. It keeps the version that it has. */
  @Override
  public void close() {
    closed = true;
  }
}
