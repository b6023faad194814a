package io.tensorhold.server.shard.metadata;

import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.ShardStore;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.TreeMap;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Parameters of a shard, and which of them have changed since the last flush.
 *
 * <p>Parameters with equal update rules share one object: a rule takes more heap than the rest of
 * the record, and most parameters of a model have the same one.
 */
public final class ParameterTable {
  private static final int MAX_SHARED_RULES = 256;

  private final Map<Long, ParameterRecord> parameters = new HashMap<>();
  private final Map<List<@Nullable Object>, UpdateRule> rules = new LinkedHashMap<>();

  /** Records changed since the last flush, and those of the current one; null deletes one. */
  private TreeMap<Long, byte @Nullable []> changed = new TreeMap<>(Long::compareUnsigned);

  private TreeMap<Long, byte @Nullable []> flushing = new TreeMap<>(Long::compareUnsigned);

  void read(ShardStore store) {
    store.forEachParameter((id, bytes) -> parameters.put(id, share(ParameterRecord.of(bytes))));
  }

  private ParameterRecord share(ParameterRecord parameter) {
    UpdateRule rule = parameter.updates();
    if (rule == null) {
      return parameter;
    }
    List<@Nullable Object> content =
        Arrays.asList(
            rule.optimizer().kind(),
            rule.optimizer().hyper(),
            rule.schedule().kind(),
            rule.schedule().hyper(),
            rule.clipValue(),
            rule.clipNorm(),
            rule.stateCodec(),
            rule.rounding(),
            rule.delay());
    UpdateRule shared = rules.putIfAbsent(content, rule);
    if (rules.size() > MAX_SHARED_RULES) {
      rules.clear();
    }
    return shared == null ? parameter : parameter.with(shared);
  }

  public @Nullable ParameterRecord get(long id) {
    return parameters.get(id);
  }

  public Collection<ParameterRecord> all() {
    return parameters.values();
  }

  /** Adds a parameter; false if the table contains it. */
  boolean add(ParameterRecord parameter) {
    if (parameters.containsKey(parameter.id())) {
      return false;
    }
    replace(share(parameter));
    return true;
  }

  /** Replaces the record of a parameter. */
  public void replace(ParameterRecord parameter) {
    parameters.put(parameter.id(), parameter);
    changed.put(parameter.id(), parameter.toBytes());
  }

  /** Removes the parameters with the ids from first to last. */
  void drop(long first, long last) {
    boolean few = Long.compareUnsigned(last - first, parameters.size()) < 0;
    List<ParameterRecord> dropped =
        few
            ? LongStream.rangeClosed(first, last)
                .mapToObj(parameters::get)
                .filter(Objects::nonNull)
                .toList()
            : parameters.values().stream()
                .filter(one -> IdRanges.between(first, one.id(), last))
                .toList();
    for (ParameterRecord parameter : dropped) {
      parameters.remove(parameter.id());
      changed.put(parameter.id(), null);
    }
  }

  /** Records that a flush has to write. */
  public NavigableMap<Long, byte @Nullable []> beginFlush() {
    flushing = changed;
    changed = new TreeMap<>(Long::compareUnsigned);
    return flushing;
  }

  public void endFlush(boolean written) {
    if (!written) {
      flushing.putAll(changed); // later changes take precedence
      changed = flushing;
    }
    flushing = new TreeMap<>(Long::compareUnsigned);
  }
}
