package io.tensorhold.server.rpc;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.KeepLoadingRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.rpc.call.Connections.Connection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The leases of clients on the names of models that they are loading. While a lease lasts, no other
 * client can create a model of that name, not even to resume the load.
 *
 * <p>The catalog's leader keeps them in memory, and clients renew them every second. So a new
 * leader learns of the loads that began before it led. Until the leases that it can't know have
 * expired, it lets nobody replace a model that is being loaded.
 *
 * <p>Clients of release 0.2 and earlier renew nothing: theirs last as long as their connections.
 */
final class ModelLoaders {
  /** Longer than a client is paused, or needs to find a new leader. */
  private static final long LEASE_MILLIS = 15_000;

  /**
   * The lease of a client whose connection has ended, which as a rule means that its process has:
   * one that lives renews it through another connection.
   */
  private static final long DISCONNECTED_MILLIS = 3_000;

  private final CatalogLog catalog;
  private final LongSupplier nanos;
  private final Map<String, Lease> leases = new HashMap<>();

  private final class Lease {
    /** Chosen by the client; 0 if it renews nothing. */
    final long loader;

    /** Of the last request. */
    Connection client;

    long nonce;
    long renewedAt = nanos.getAsLong();

    /** Requests to create the model that have not ended. */
    int creating;

    /** Id of the last model that they have created; 0 if there is none. */
    long model;

    Lease(long loader, Connection client) {
      this.loader = loader;
      this.client = client;
    }

    /** Whether a request comes from the client that has the lease. */
    boolean isOf(CreateModelRequest request, Connection from) {
      return loader == request.getLoader()
          && (loader != 0 || client == from || (nonce != 0 && nonce == request.getNonce()));
    }

    long ageMillis() {
      return TimeUnit.NANOSECONDS.toMillis(nanos.getAsLong() - renewedAt);
    }

    boolean expired() {
      if (creating > 0) {
        return false;
      }
      return loader == 0
          ? client.closed()
          : ageMillis() > (client.closed() ? DISCONNECTED_MILLIS : LEASE_MILLIS);
    }

    /** Whether another server may have renewed it since, or its model is no longer LOADING. */
    boolean outdated() {
      if (creating > 0) {
        return false;
      }
      StoredModel created = catalog.state().byId(model);
      return created == null
          || created.state() != ModelState.LOADING
          || (loader != 0 && ageMillis() > catalog.millisLed());
    }
  }

  /**
   * Leases of no clients yet.
   *
   * @param nanos the clock, such as {@link System#nanoTime}
   */
  ModelLoaders(CatalogLog catalog, LongSupplier nanos) {
    this.catalog = catalog;
    this.nanos = nanos;
  }

  /**
   * Creates a model, in place of what a loader that has ended has left under its name. If it is to
   * be loaded, the client gets a lease on the name.
   *
   * @param creation has the catalog create the model
   * @throws Refusal MODEL_EXISTS if another client is loading a model of that name; UNAVAILABLE
   *     while it is not known whether that client lives
   */
  CompletableFuture<Model> create(
      CreateModelRequest request,
      Connection client,
      Function<CreateModelRequest, CompletableFuture<Model>> creation) {
    String name = request.getSpec().getName();
    if (!catalog.leadership().leads()) {
      return creation.apply(request);
    }
    if (!request.getLoading()) {
      if (present(name) == null) {
        requireNoUnknownLoader(request);
      }
      CreateModelRequest plain = request.toBuilder().clearResume().build(); // it resumes no load
      return creation.apply(isLoading(name) ? plain : replacing(plain));
    }
    Lease lease;
    CreateModelRequest accepted = request;
    synchronized (this) {
      leases.values().removeIf(Lease::outdated);
      Lease present = present(name);
      if (present == null || present.expired()) {
        if (present == null) {
          requireNoUnknownLoader(request);
        }
        accepted = replacing(request);
        lease = new Lease(request.getLoader(), client);
        leases.put(name, lease);
      } else if (present.isOf(request, client)) {
        lease = present;
      } else {
        throw refusal(name, present.loader != 0 && present.client.closed());
      }
      lease.client = client;
      lease.nonce = request.getNonce();
      lease.renewedAt = nanos.getAsLong();
      lease.creating++;
    }
    return CompletableFuture.completedFuture(accepted)
        .thenCompose(creation)
        .whenComplete((model, failure) -> created(lease, model));
  }

  private synchronized void created(Lease lease, @Nullable Model model) {
    lease.creating--;
    lease.renewedAt = nanos.getAsLong();
    if (model != null) {
      lease.model = Math.max(lease.model, model.getId());
    }
  }

  /**
   * Renews a lease; false if the client has none, and can't get one.
   *
   * @throws Refusal MODEL_UNKNOWN
   */
  synchronized boolean renew(KeepLoadingRequest request, Connection client) {
    StoredModel model = catalog.state().byId(request.getModelId());
    if (model == null) {
      long id = RefusedModel.shown(request.getModelId());
      throw new Refusal(Reason.MODEL_UNKNOWN, "no model has id " + Long.toUnsignedString(id));
    }
    if (model.state() != ModelState.LOADING) {
      return false;
    }
    Lease lease = present(model.name());
    if (lease == null) {
      lease = new Lease(request.getLoader(), client);
      lease.model = model.id();
      leases.put(model.name(), lease);
    }
    if (lease.loader != request.getLoader()) {
      return false;
    }
    lease.client = client;
    lease.renewedAt = nanos.getAsLong();
    return true;
  }

  /** Whether this server leads the catalog, and a client that may be alive loads such a model. */
  synchronized boolean isLoading(String name) {
    if (!catalog.leadership().leads()) {
      return false;
    }
    Lease lease = present(name);
    return lease == null ? hasUnknownLoader(loadingModel(name)) : !lease.expired();
  }

  /** The next edition of a model if its loader has ended, as far as this server leads; or null. */
  synchronized @Nullable StoredModel abandonedEdition(String name) {
    StoredModel model = catalog.leadership().leads() ? loadingModel(name) : null;
    return model != null && model.next() && !isLoading(name) ? model : null;
  }

  /** The lease on a name, expired or not; null if this server knows of none. */
  private synchronized @Nullable Lease present(String name) {
    Lease lease = leases.get(name);
    return lease == null || lease.outdated() ? null : lease;
  }

  private void requireNoUnknownLoader(CreateModelRequest request) {
    StoredModel model = loadingModel(request.getSpec().getName());
    if (model != null && hasUnknownLoader(model)) {
      boolean retry = model.nonce() != 0 && model.nonce() == request.getNonce();
      if (!retry) {
        throw refusal(model.name(), true);
      }
    }
  }

  /** Whether a model may have a loader that has not renewed its lease since this server leads. */
  private boolean hasUnknownLoader(@Nullable StoredModel model) {
    return model != null && catalog.millisLed() < LEASE_MILLIS;
  }

  private @Nullable StoredModel loadingModel(String name) {
    return catalog.state().loading(name);
  }

  /** The request so that it replaces what a loader that has ended has left. */
  private CreateModelRequest replacing(CreateModelRequest request) {
    boolean left = loadingModel(request.getSpec().getName()) != null;
    boolean ofRelease02 = request.getLoading() && request.getLoader() == 0;
    if (!left || ofRelease02 || request.getResume()) {
      return request;
    }
    CreateModelRequest.Builder replacing = request.toBuilder().setResume(true);
    if (request.getLoading() && request.getSpec().getLoadId() == 0) { // never continues the load
      replacing.getSpecBuilder().setLoadId(request.getLoader());
    }
    return replacing.build();
  }

  private static Refusal refusal(String name, boolean perhapsOver) {
    return perhapsOver
        ? new Refusal(
                Reason.UNAVAILABLE,
                "a model named %s is being loaded, and its loader may have ended: retry for %d s"
                    .formatted(quote(name), LEASE_MILLIS / 1000))
            .with("model", name)
        : new Refusal(
                Reason.MODEL_EXISTS,
                "a model named %s is being loaded by another client: choose another name, or wait until it has ended"
                    .formatted(quote(name)))
            .with("model", name);
  }
}
