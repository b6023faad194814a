package io.tensorhold.client;

import io.tensorhold.proto.v1.Version;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * The copies that a client has of a model's tables: all get each version at the same moment. They
 * follow the latest version, or a tag. If the model is deleted, they go on with the one that then
 * has its name. If one of them doesn't fit that model, all copies of the former stay at their
 * version until it is closed; copies that were opened on the new model follow meanwhile.
 */
final class TableFollowers {
  /** What copies have in common that follow together. */
  record Key(long model, String tag) {}

  private static final Duration PATIENCE = Duration.ofSeconds(30);
  private static final long PAUSE_NANOS = TimeUnit.MILLISECONDS.toNanos(500);

  private final ClusterConnection cluster;
  private final String tag;

  /** Of the copies that are open. Lookups in all of them go on with a new map at one moment. */
  private volatile Map<TableCopy, CopiedRows> states = Map.of();

  private volatile ModelHandle model;

  /** Whether the model is another than that of some copies. */
  private volatile boolean replaced;

  private boolean following;

  /** Held while the map is replaced. */
  private final Object changes = new Object();

  TableFollowers(ClusterConnection cluster, ModelHandle model, String tag) {
    this.cluster = cluster;
    this.model = model;
    this.tag = tag;
  }

  /** Gives a copy the version that the others have, and then each later one. */
  synchronized void add(TableCopy copy, Table table) { // no version changes meanwhile
    CopiedRows first = first(table);
    synchronized (changes) {
      Map<TableCopy, CopiedRows> next = new HashMap<>(states);
      next.put(copy, first);
      states = next;
    }
    if (!following) {
      following = true;
      Thread.ofVirtual().name("tensorhold-table-copies").start(this::follow);
    }
  }

  private CopiedRows first(Table table) {
    Version present = oldest();
    if (present != null && !replaced) {
      try {
        return CopiedRows.read(cluster, table, present, null);
      } catch (TensorholdException e) {
        if (!e.is(Reason.VERSION_UNKNOWN)) {
          throw e;
        } // else it was deleted
      }
    }
    while (true) {
      List<Version> known = versions().await(tag, null, PATIENCE);
      if (known.isEmpty()) {
        continue;
      }
      try {
        CopiedRows rows = CopiedRows.read(cluster, table, known.getLast(), null);
        change(known.getLast()); // the others only wait for a later one
        return rows;
      } catch (TensorholdException e) {
        if (!ServingCopy.wasDeleted(versions(), known.getLast(), e)) {
          throw e;
        }
      }
    }
  }

  /** What a copy has now; null if it was removed. */
  @Nullable CopiedRows state(TableCopy copy) {
    return states.get(copy);
  }

  /** Ends with a copy, which keeps what it has. */
  void remove(TableCopy copy) {
    synchronized (changes) {
      CopiedRows last = states.get(copy);
      if (last != null) {
        copy.keep(last); // before it is removed, since lookups go on
        Map<TableCopy, CopiedRows> next = new HashMap<>(states);
        next.remove(copy);
        states = next;
      }
    }
  }

  private synchronized boolean unused() {
    following = !states.isEmpty();
    return !following;
  }

  private ModelVersions versions() {
    return new ModelVersions(cluster, model);
  }

  private void follow() {
    while (!cluster.closed() && !unused()) {
      try {
        List<Version> sealed = versions().await(tag, replaced ? null : oldest(), PATIENCE);
        if (!sealed.isEmpty()) {
          change(sealed.getLast());
        }
        TensorholdException misfit = misfit();
        states.forEach((copy, state) -> copy.failed(isFormer(state) ? misfit : null));
        if (replaced) {
          LockSupport.parkNanos(PAUSE_NANOS);
        }
      } catch (TensorholdException | OutOfMemoryError e) {
        states.keySet().forEach(copy -> copy.failed(e));
        boolean deleted = e instanceof TensorholdException gone && gone.is(Reason.MODEL_UNKNOWN);
        if (!deleted || !foundAgain()) {
          LockSupport.parkNanos(PAUSE_NANOS);
        }
      }
    }
  }

  private @Nullable Version oldest() {
    return states.values().stream()
        .map(CopiedRows::version)
        .min(Comparator.comparingLong(Version::getId))
        .orElse(null);
  }

  /** Goes on with the model that now has the name of the deleted one, if there is one. */
  private boolean foundAgain() {
    try {
      ModelHandle present = ModelHandle.describe(cluster, model.name(), false);
      if (present.id() == model.id()) {
        return false; // a server answered that has not heard of the deletion yet
      }
      cluster.followers().putIfAbsent(new Key(present.id(), tag), this);
      replaced = true;
      model = present;
      return true;
    } catch (TensorholdException e) {
      return false;
    }
  }

  private synchronized void change(Version version) {
    Map<TableCopy, CopiedRows> read = new HashMap<>();
    boolean held = misfit() != null;
    states.forEach(
        (copy, state) -> read.put(copy, held && isFormer(state) ? state : next(state, version)));
    synchronized (changes) {
      read.keySet().retainAll(states.keySet()); // without those that were closed meanwhile
      states = read;
    }
    replaced = held;
  }

  private CopiedRows next(CopiedRows former, Version version) {
    return former.version().getId() == version.getId()
        ? former
        : CopiedRows.read(cluster, fitting(former), version, former);
  }

  private boolean isFormer(CopiedRows state) {
    return state.table().model().id() != model.id();
  }

  /** Why the copies of a former model can't go on with this one; null if they can. */
  private @Nullable TensorholdException misfit() {
    try {
      states.values().forEach(this::fitting);
      return null;
    } catch (TensorholdException e) {
      return e;
    }
  }

  /** The model's table of the same name; refuses another dim. */
  private Table fitting(CopiedRows former) {
    Table table = model.table(former.table().name());
    if (table.dim() != former.table().dim()) {
      throw new TensorholdException(
          "SHAPE_INVALID",
          "%s of %s has rows of %d values now, not of %d: close its copy, and follow it anew"
              .formatted(table.name(), model.name(), table.dim(), former.table().dim()));
    }
    return table;
  }
}
