package io.tensorhold.server.rpc.access;

import io.grpc.MethodDescriptor.MethodType;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.Principal;
import java.util.HashSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * The requests of a call that were let through, to be decided again by later grants. Thread-safe.
 */
final class Admitted<Q> {
  /** A stream that has named more models ends at any change of grants; its client opens another. */
  private static final int MODELS = 256;

  private final MethodRule<Q, ?> rule;
  private final boolean single;
  private final Set<Long> models = new HashSet<>();
  private @Nullable Q only;
  private boolean any;

  /** The table that is known to allow all of them; null: none. */
  private volatile @Nullable AccessTable allowing;

  Admitted(MethodRule<Q, ?> rule, MethodType type) {
    this.rule = rule;
    this.single = type.clientSendsOneMessage();
  }

  /** Adds and returns a request as it is handled, which a table has allowed. */
  synchronized Q add(Q request, AccessTable table) {
    if (single) {
      only = request;
    }
    if (rule.id() != null && models.size() <= MODELS) {
      models.add(rule.id().applyAsLong(request));
    }
    allowing = !any || allowing == table ? table : null;
    any = true;
    return request;
  }

  /** Whether a table is known to allow them all. */
  boolean by(AccessTable table) {
    return allowing == table;
  }

  /** Has them decided again, also by the same table. */
  void doubt() {
    allowing = null;
  }

  /** Whether a caller could send them all now; their models may have been renamed. */
  synchronized boolean areAllowed(Principal who, AccessTable table, ModelLookup lookup) {
    if (models.size() > MODELS) {
      return allowing == table;
    }
    for (long id : models) {
      String name = lookup.name(id);
      if (name != null && !rule.allows(who, name, only)) {
        return false;
      }
    }
    if (only != null && !passes(only, who, lookup)) {
      return false;
    }
    allowing = table;
    return true;
  }

  private boolean passes(Q request, Principal who, ModelLookup lookup) {
    if (rule.permission() == Permission.OPERATE) {
      return who.operates();
    }
    if (rule.name() != null && !who.may(rule.permission(), rule.name().apply(request))) {
      return false;
    }
    try {
      return rule.check() == null || rule.check().pass(request, who, lookup).equals(request);
    } catch (Refusal refused) {
      return false;
    }
  }
}
