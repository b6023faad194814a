package io.tensorhold.server.lookup;

import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.CatalogView;
import io.tensorhold.server.catalog.StoredModel;
import java.lang.ref.SoftReference;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReferenceArray;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;

/**
 * The catalog as requests look it up: decoded models, and verified sessions. A server has one, for
 * all of its services and pushes. Thread-safe.
 *
 * <p>The catalog keeps the specification of a model as bytes, and a session's number has a message
 * authentication code: to decode the one or verify the other for each push would take longer than
 * the rest of a small push. What was looked up stays valid until the catalog applies another entry,
 * and is then compared with it. Models take an eighth of the heap at most: if another one does not
 * fit, large ones are dropped first. These are decoded again only if the heap was needed meanwhile.
 */
public final class CatalogCache {
  /** Longest wait for a catalog replica that is behind. */
  private static final long FENCE_SECONDS = 5;

  /** Of the heap, an eighth. */
  private static final int HEAP_SHARE = 8;

  /** Estimated bytes of the heap for a parameter. */
  private static final int PARAMETER_BYTES = 400;

  /** What a model takes besides its parameters, counted in parameters. */
  private static final int MODEL = 16;

  /** So many parents of a fork's parameter take as much as the parameter. */
  private static final int PARENTS = 4;

  /** Parameters of a model that is decoded by whoever needs it, and dropped last. */
  private static final int SMALL = 1024;

  private static final int SESSION_BITS = 10;
  private static final CompletableFuture<Void> CAUGHT_UP = CompletableFuture.completedFuture(null);

  /** A model, and the catalog index at which it was last found unchanged. */
  private static final class Entry {
    final CachedModel model;
    final long size;
    volatile long validAt;

    Entry(CachedModel model, long size, long validAt) {
      this.model = model;
      this.size = size;
      this.validAt = validAt;
    }

    boolean isCurrent(StoredModel stored) {
      return model.model().getCatalogIndex() == stored.catalogIndex();
    }
  }

  /**
   * A session that exists, at a catalog index.
   *
   * @param ended whether it was a worker's and has ended
   * @param worker its live worker; null if there is none
   */
  public record Session(
      long number, boolean ended, @Nullable WorkerSession worker, String identity, long validAt) {}

  private final CatalogView catalog;
  private final CatalogState state;
  private final long maxParameters;
  private final Map<Long, Entry> models = new ConcurrentHashMap<>();

  /** Large models that were dropped, until the garbage collector needs their heap. */
  private final Map<Long, SoftReference<Entry>> dropped = new HashMap<>();

  private final Object decoding = new Object();
  private long parameters;

  /** Sessions by a hash of their numbers; of those with the same hash the last one is kept. */
  private final AtomicReferenceArray<@Nullable Session> sessions =
      new AtomicReferenceArray<>(1 << SESSION_BITS);

  /** An empty cache of this server's replica of the catalog. */
  public CatalogCache(CatalogView catalog) {
    this(catalog, Runtime.getRuntime().maxMemory() / HEAP_SHARE / PARAMETER_BYTES);
  }

  CatalogCache(CatalogView catalog, long maxParameters) {
    this.maxParameters = maxParameters;
    this.catalog = catalog;
    this.state = catalog.state();
  }

  /**
   * Completes once this server's catalog has caught up to the index; fails with a {@link
   * java.util.concurrent.TimeoutException} after some seconds.
   */
  public CompletableFuture<Void> caughtUp(long catalogIndex) {
    return state.appliedIndex() >= catalogIndex
        ? CAUGHT_UP
        : catalog.until(() -> state.appliedIndex() >= catalogIndex);
  }

  /** The model, once this server's catalog has caught up to the index; blocks until then. */
  public CachedModel model(long id, long catalogIndex, boolean loading) {
    var _ = caughtUp(catalogIndex).join();
    return model(id, loading);
  }

  /**
   * The model as this server's catalog has it now.
   *
   * @param loading whether one that is still being loaded is asked for too
   * @throws Refusal MODEL_UNKNOWN
   */
  public CachedModel model(long id, boolean loading) {
    long now = state.appliedIndex();
    Entry entry = models.get(id);
    if (entry == null || entry.validAt != now) {
      StoredModel stored = stored(id, true);
      entry = entry != null && entry.isCurrent(stored) ? entry : decode(stored);
      entry.validAt = now;
    }
    if (!loading && entry.model.model().getState() == ModelState.LOADING) {
      throw unknown(id, ": it is still being loaded");
    }
    return entry.model;
  }

  /** The same without decoding it. */
  public StoredModel stored(long id, boolean loading) {
    StoredModel stored = state.byId(id);
    if (stored == null || stored.state() == ModelState.DELETING) {
      remove(id);
      throw unknown(id, stored == null ? "" : ": it was deleted");
    }
    if (!loading && stored.state() == ModelState.LOADING) {
      throw unknown(id, ": it is still being loaded");
    }
    return stored;
  }

  private static Refusal unknown(long id, String why) {
    String number = Long.toUnsignedString(RefusedModel.shown(id));
    if (RefusedModel.isReadOnly(id)) {
      return new Refusal(
              Reason.PERMISSION_DENIED,
              "the model with the id %s may be read, but not pushed to: that takes a grant to push; for its files, or while it is being loaded, one to manage"
                  .formatted(number))
          .with("model", number);
    }
    return new Refusal(Reason.MODEL_UNKNOWN, "no model has the id " + number + why)
        .with("model", number);
  }

  /** Large ones in turn, since many clients begin with the same at once; small ones don't wait. */
  private Entry decode(StoredModel model) {
    Entry kept = findDecoded(model);
    if (kept != null) {
      return kept;
    }
    long size = MODEL + (long) model.parameters() * (PARENTS + model.parents().size()) / PARENTS;
    size += model.hyper().size(); // a group takes about as much as a parameter
    size += model.tableCount(); // a table, as two
    size += 2 * model.ruleBytes() / PARAMETER_BYTES; // as messages and as rules
    if (size <= SMALL && !model.isLarge()) {
      return add(model.id(), new Entry(CachedModel.of(model), size, -1));
    }
    synchronized (decoding) {
      Entry known = findDecoded(model);
      if (known != null) {
        return known;
      }
      makeSpace(model.id(), size);
      return add(model.id(), new Entry(CachedModel.of(model), size, -1));
    }
  }

  /** The current entry of a model, also one that was dropped; null if it must be decoded. */
  private synchronized @Nullable Entry findDecoded(StoredModel model) {
    SoftReference<Entry> soft = dropped.remove(model.id());
    Entry entry = soft == null ? models.get(model.id()) : soft.get();
    return entry != null && entry.isCurrent(model) ? add(model.id(), entry) : null;
  }

  private synchronized Entry add(long id, Entry decoded) {
    makeSpace(id, decoded.size);
    models.put(id, decoded);
    parameters += decoded.size;
    return decoded;
  }

  /** Drops a model's entry, and large ones if that is not enough; small ones only after these. */
  private synchronized void makeSpace(long id, long size) {
    remove(id);
    drop(size, entry -> entry.size > SMALL);
    drop(size, _ -> true);
  }

  private void drop(long needed, Predicate<Entry> which) {
    for (Map.Entry<Long, Entry> one : models.entrySet()) {
      if (parameters + needed <= maxParameters) {
        return;
      }
      if (which.test(one.getValue())) {
        remove(one.getKey());
        if (one.getValue().size > SMALL) {
          dropped.values().removeIf(soft -> soft.refersTo(null));
          dropped.put(one.getKey(), new SoftReference<>(one.getValue()));
        }
      }
    }
  }

  private synchronized void remove(long id) {
    dropped.remove(id);
    Entry removed = models.remove(id);
    if (removed != null) {
      parameters -= removed.size;
    }
  }

  /** Whether a model is cached as it is now, so that finding it takes no time. */
  public boolean isCached(long model) {
    Entry entry = models.get(model);
    return entry != null && (entry.validAt == state.appliedIndex() || isCurrent(entry, model));
  }

  private boolean isCurrent(Entry entry, long id) {
    StoredModel stored = state.byId(id);
    return stored != null && entry.isCurrent(stored);
  }

  /**
   * The model that a push goes by. A catalog that has only its last snapshot may lack a new
   * learning rate, or that the model takes no more pushes, whatever index the client knows.
   *
   * @throws Refusal UNAVAILABLE until the catalog has caught up once since the start
   */
  public CachedModel modelToWrite(long id, long catalogIndex, boolean loading) {
    if (!catalog.hasCaughtUp()) {
      fence("has had no leader since its start");
    }
    return model(id, catalogIndex, loading);
  }

  /**
   * Refuses a push that a load would overwrite, or seal as its own.
   *
   * @throws Refusal UNAVAILABLE while the load runs, REQUEST_INVALID after it was killed
   */
  public void requireNoOtherLoad(long model, long session) {
    if (!state.isLoadedByOther(model, session) && !state.isPartlyLoaded(model)) {
      return;
    }
    Session pusher = session(session);
    if (pusher.ended || (pusher.worker != null && pusher.worker.getModelId() == model)) {
      return; // it is told that it has ended, or it is the load
    }
    if (!state.isLoadedByOther(model, session)) {
      fence("has an unfinished load of the model");
    }
    StoredModel stored = stored(model, true);
    if (state.isLoadedByOther(model, session)) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "the next version of model \"%s\" is being loaded: push again when that has ended"
              .formatted(stored.name()));
    }
    state.requireWhole(stored);
  }

  private void fence(String why) {
    try {
      var _ = catalog.fence().orTimeout(FENCE_SECONDS, TimeUnit.SECONDS).join();
    } catch (RuntimeException e) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this server's catalog %s, and may be behind: try again".formatted(why));
    }
  }

  private static int slot(long session) {
    return (int) ((session * 0x9E3779B97F4A7C15L) >>> (Long.SIZE - SESSION_BITS));
  }

  /**
   * Refuses a session that was never opened. This server's catalog may not have a young one yet, so
   * it first catches up to all that was acknowledged.
   *
   * @throws Refusal SESSION_UNKNOWN, or UNAVAILABLE while the catalog can't catch up
   */
  public void requireSession(long session) {
    Session known = sessions.get(slot(session));
    if (known != null && known.number == session) {
      return;
    }
    String number = Long.toUnsignedString(session);
    if (!state.hasSession(session) && !state.impossibleSession(session)) {
      fence("does not know session " + number);
    }
    if (!state.hasSession(session)) {
      throw new Refusal(
              Reason.SESSION_UNKNOWN, "no session has the number %s: open one".formatted(number))
          .with("value", number);
    }
    sessions.set(slot(session), new Session(session, false, null, "", -1));
  }

  /**
   * A session as far as this server's catalog knows it. That of a worker has its worker or has
   * ended, also while the catalog changes: it is never taken for one without a rank.
   */
  public Session session(long session) {
    long now = state.appliedIndex();
    Session known = sessions.get(slot(session));
    boolean verified = known != null && known.number == session;
    if (verified && known.validAt == now) {
      return known;
    }
    String identity = state.workerIdentity(session);
    WorkerSession worker = state.worker(session); // first: a session that has ended remains so
    Session current =
        new Session(session, worker == null && state.ended(session), worker, identity, now);
    if (verified) {
      sessions.set(slot(session), current);
    }
    return current;
  }
}
