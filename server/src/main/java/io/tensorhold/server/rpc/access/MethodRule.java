package io.tensorhold.server.rpc.access;

import io.tensorhold.proto.v1.Permission;
import io.tensorhold.server.catalog.Principal;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.ToLongFunction;
import org.jspecify.annotations.Nullable;

/**
 * What the calls of one method need.
 *
 * @param <Q> type of requests
 * @param <A> type of responses
 * @param needs what the caller must be, or must have been granted
 * @param permission for the model that a request names; OPERATE is for no model
 * @param name gives the model's name in a request, with OPERATE what the audit log is to say; null:
 *     requests do not name one so
 * @param id gives the model's id in a request; null: as above
 * @param check checks what else a request names, and returns the request to handle; null: nothing
 * @param shown returns what of a response the caller may see; null: all of it
 * @param backup whether a grant to back up the model allows a request, too; null: never
 */
record MethodRule<Q, A>(
    Needs needs,
    Permission permission,
    @Nullable Function<Q, String> name,
    @Nullable ToLongFunction<Q> id,
    @Nullable Check<Q> check,
    @Nullable Shown<A> shown,
    @Nullable Predicate<Q> backup) {

  /** Who may call. */
  enum Needs {
    /** Anybody. */
    NOTHING,
    /** Servers of the cluster, which {@link io.tensorhold.server.rpc.peer.PeerCalls} checks. */
    SERVER,
    /** Anybody whom the cluster knows. */
    IDENTITY,
    /** Those with a grant. */
    GRANT
  }

  /** A further check of requests. */
  interface Check<Q> {
    /**
     * The request to handle.
     *
     * @throws io.tensorhold.server.base.Refusal if the caller may not send it
     */
    Q pass(Q request, Principal caller, ModelLookup models);
  }

  /** A selection of what a caller may see. */
  interface Shown<A> {
    A of(A response, Principal caller, ModelLookup models);
  }

  static <Q, A> MethodRule<Q, A> needing(Needs needs) {
    return new MethodRule<>(needs, Permission.PERMISSION_UNSPECIFIED, null, null, null, null, null);
  }

  static <Q, A> MethodRule<Q, A> operating(@Nullable Function<Q, String> on) {
    return new MethodRule<>(Needs.GRANT, Permission.OPERATE, on, null, null, null, null);
  }

  static <Q, A> MethodRule<Q, A> named(Permission permission, Function<Q, String> name) {
    return new MethodRule<>(Needs.GRANT, permission, name, null, null, null, null);
  }

  static <Q, A> MethodRule<Q, A> numbered(Permission permission, ToLongFunction<Q> id) {
    return new MethodRule<>(Needs.GRANT, permission, null, id, null, null, null);
  }

  MethodRule<Q, A> checking(Check<Q> further) {
    return new MethodRule<>(needs, permission, name, id, further, shown, backup);
  }

  MethodRule<Q, A> showing(Shown<A> selection) {
    return new MethodRule<>(needs, permission, name, id, check, selection, backup);
  }

  /** The same for those who may back up models, with some of the requests. */
  MethodRule<Q, A> forBackups(Predicate<Q> requests) {
    return new MethodRule<>(needs, permission, name, id, check, shown, requests);
  }

  /** Whether a caller may send a request about a model; null: any that the rule is for. */
  boolean allows(Principal caller, String model, @Nullable Q request) {
    return caller.may(permission, model)
        || (backup != null
            && (request == null || backup.test(request))
            && caller.may(Permission.BACKUP, model));
  }

  /** Whether successful calls are audited: those that change models, servers or access. */
  boolean audited() {
    return permission == Permission.MANAGE || (permission == Permission.OPERATE && name != null);
  }
}
