package io.tensorhold.server.catalog;

import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.server.base.Refusal;
import java.util.HashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Number and size of the models that each identity has created, for its limits. Guarded by the
 * catalog's lock.
 */
public final class OwnedModels {
  /**
   * The models of one identity.
   *
   * @param bytes of their tensors by their specifications
   */
  public record Total(long models, long bytes) {
    private static final Total NONE = new Total(0, 0);

    private Total with(StoredModel model, int sign) {
      return new Total(models + sign, bytes + sign * model.storedBytes());
    }
  }

  private final Map<String, Total> totals = new HashMap<>();

  void add(StoredModel model) {
    count(model, 1);
  }

  void remove(StoredModel model) {
    count(model, -1);
  }

  private void count(StoredModel model, int sign) {
    boolean named = !model.replaced() && !model.next(); // other editions are as versions are
    if (!model.owner().isEmpty() && model.state() != ModelState.DELETING && named) {
      Total now = totals.getOrDefault(model.owner(), Total.NONE).with(model, sign);
      if (now.models == 0) {
        totals.remove(model.owner());
      } else {
        totals.put(model.owner(), now);
      }
    }
  }

  Map<String, Total> totals() {
    return Map.copyOf(totals);
  }

  /**
   * Checks that an identity may create a model.
   *
   * @param replaced model whose place it takes; null: none
   * @throws Refusal LIMIT
   */
  void require(IdentityLimits limits, StoredModel created, @Nullable StoredModel replaced) {
    Total now = totals.getOrDefault(created.owner(), Total.NONE);
    if (replaced != null && replaced.owner().equals(created.owner())) {
      now = now.with(replaced, -1);
    }
    Total then = now.with(created, 1);
    require("models", created, then.models, limits.getModels());
    require("stored-bytes", created, then.bytes, limits.getStoredBytes());
  }

  private static void require(String name, StoredModel created, long value, long limit) {
    if (limit > 0 && value > limit) {
      throw Refusal.limit(
          name,
          value,
          limit,
          "%s of %s with this model: value=%%d limit=%%d; delete some of its models, or ask an operator for more (tensorhold access limit)"
              .formatted(name, created.owner().replace("%", "%%")));
    }
  }
}
