package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import com.google.protobuf.CodedOutputStream;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.HyperGroups;
import java.lang.foreign.MemorySegment;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * Hyper-parameters of a model's parameters, in general or for one step: as far as they differ from
 * those that the parameters were created with. Shards know the latter, and a push in the log has
 * the former.
 *
 * <p>Immutable, except for a cache of the latest step's, which all its messages ask for.
 */
public final class ModelHyper {
  /** Those of a model without parameters. */
  public static final ModelHyper NONE = of(ModelSpec.getDefaultInstance(), List.of());

  private static final int UNNAMED = -1;
  private static final int UNUSED_BYTES = 1024;
  private static final int SHOWN_RUNS = 32;

  /** Heap of a group and of each of its values, as given and as changes. */
  private static final long GROUP_BYTES = 384;

  private static final long VALUE_BYTES = 192;

  private final ModelSpec spec;

  /** By parameter, the rule that it was created with, if it has an optimizer. */
  private final List<Optional<UpdateRule>> created;

  private final List<Map<String, Double>> changes;

  /** What a step has given for it; empty in general. */
  private final List<HyperGroup> given;

  private final boolean logged;
  private volatile @Nullable ModelHyper latest;

  private ModelHyper(
      ModelSpec spec,
      List<Optional<UpdateRule>> created,
      List<Map<String, Double>> changes,
      List<HyperGroup> given) {
    this.spec = spec;
    this.created = created;
    this.changes = changes;
    this.given = given;
    this.logged =
        changes.stream().anyMatch(one -> !one.isEmpty())
            || created.stream().anyMatch(ModelHyper::countsModelSteps);
  }

  private static boolean countsModelSteps(Optional<UpdateRule> rule) {
    return rule.isPresent()
        && (rule.get().schedule().modelSteps() || rule.get().optimizer().countsModelSteps());
  }

  /** Estimated heap of what a step has given; 0 for those of the model itself. */
  public long stepHeapBytes() {
    return given.isEmpty() ? 0 : (long) Integer.BYTES * changes.size() + heapBytes(given);
  }

  /** Estimated heap of groups. */
  static long heapBytes(List<HyperGroup> groups) {
    long bytes = 0;
    for (HyperGroup group : groups) {
      bytes +=
          GROUP_BYTES
              + VALUE_BYTES * group.getHyperCount()
              + (long) Long.BYTES * group.getParametersCount();
    }
    return bytes;
  }

  /** Whether the log has something of them: a gradient of some parameter changes them. */
  public boolean logged() {
    return logged;
  }

  /**
   * The hyper-parameters of a model.
   *
   * @param spec that it was created with
   * @param changed since, as {@link #groups} gives them
   */
  public static ModelHyper of(ModelSpec spec, List<HyperGroup> changed) {
    Map<String, Optional<UpdateRule>> rules = new HashMap<>();
    String common = OptimizerCheck.key(spec.getOptimizer());
    List<Optional<UpdateRule>> created = new ArrayList<>(spec.getParametersCount());
    for (int i = 0; i < spec.getParametersCount(); i++) {
      boolean computable = Codec.ofId(spec.getParameters(i).getCodecValue()).computable();
      OptimizerSpec one = optimizer(spec, i);
      String key = spec.getParameters(i).hasOptimizer() ? OptimizerCheck.key(one) : common;
      created.add(
          computable
              ? rules.computeIfAbsent(key, _ -> Optional.ofNullable(OptimizerCheck.rule(one)))
              : Optional.empty());
    }
    List<Map<String, Double>> none = Collections.nCopies(created.size(), Map.of());
    ModelHyper unchanged = new ModelHyper(spec, created, none, List.of());
    return changed.isEmpty()
        ? unchanged
        : new ModelHyper(spec, created, unchanged.changed(changed), List.of());
  }

  private static OptimizerSpec optimizer(ModelSpec spec, int parameter) {
    ParameterSpec own = spec.getParameters(parameter);
    return own.hasOptimizer() ? own.getOptimizer() : spec.getOptimizer();
  }

  private String name(int parameter) {
    return quote(spec.getParameters(parameter).getName());
  }

  /** The changes, as the catalog stores them. */
  List<HyperGroup> groups() {
    return HyperGroups.of(changes);
  }

  /**
   * These with what a step gives.
   *
   * @throws Refusal OPTIMIZER_INVALID if an optimizer can't have it
   */
  public ModelHyper with(List<HyperGroup> groups) {
    if (groups.isEmpty()) {
      return this;
    }
    ModelHyper known = latest;
    if (known == null || !known.given.equals(groups)) {
      known = new ModelHyper(spec, created, changed(groups), List.copyOf(groups));
      latest = known;
    }
    return known;
  }

  private List<Map<String, Double>> changed(List<HyperGroup> groups) {
    int[] groupOf = groupOf(groups);
    requireFewUnused(groups, groupOf);
    IdentityHashMap<UpdateRule, Map<List<Object>, Map<String, Double>>> made =
        new IdentityHashMap<>();
    List<Map<String, Double>> changed = new ArrayList<>(changes);
    for (int i = 0; i < groupOf.length; i++) {
      UpdateRule rule = created.get(i).orElse(null);
      if (rule != null && groupOf[i] != UNNAMED) {
        int parameter = i;
        Map<String, Double> values = groups.get(groupOf[i]).getHyperMap();
        changed.set(
            i,
            made.computeIfAbsent(rule, key -> new HashMap<>())
                .computeIfAbsent(
                    List.of(groupOf[i], changes.get(i)), key -> changed(parameter, rule, values)));
      }
    }
    return changed;
  }

  /** Groups are kept, so the model has to bound their size: it does for those that it uses. */
  private void requireFewUnused(List<HyperGroup> groups, int[] groupOf) {
    int[] members = new int[groups.size()];
    for (int i = 0; i < groupOf.length; i++) {
      if (groupOf[i] != UNNAMED && created.get(i).isPresent()) {
        members[groupOf[i]]++;
      }
    }
    long unused = 0;
    for (int i = 0; i < members.length; i++) {
      HyperGroup group = groups.get(i);
      int emptyRuns = Math.max(0, group.getParametersCount() - 2 * members[i]);
      unused += members[i] == 0 ? group.getSerializedSize() : emptyRuns;
    }
    if (unused > UNUSED_BYTES) {
      throw refusal(
          "bytes of groups of hyper-parameters, and of runs, that name no parameter: value=%d limit=%d; leave them out"
              .formatted(unused, UNUSED_BYTES));
    }
  }

  /** The group of each parameter; UNNAMED: of none. */
  private int[] groupOf(List<HyperGroup> groups) {
    int[] groupOf = new int[created.size()];
    Arrays.fill(groupOf, UNNAMED);
    int others = UNNAMED;
    for (int group = 0; group < groups.size(); group++) {
      if (groups.get(group).getParametersCount() > 0) {
        nameMembers(groups.get(group).getParametersList(), group, groupOf);
      } else if (others == UNNAMED) {
        others = group;
      } else {
        throw refusal("two groups of hyper-parameters are for all parameters that no group names");
      }
    }
    for (int i = 0; i < groupOf.length; i++) {
      groupOf[i] = groupOf[i] == UNNAMED ? others : groupOf[i];
    }
    return groupOf;
  }

  /** Marks the members of a group, which are given by alternating gaps and lengths. */
  private void nameMembers(List<Integer> runs, int group, int[] groupOf) {
    long at = 0;
    for (int run = 0; run < runs.size(); run++) {
      long end = at + Integer.toUnsignedLong(runs.get(run));
      if (end > groupOf.length || runs.size() % 2 != 0) {
        throw refusal(
            "a group of hyper-parameters names its parameters by gaps and lengths: value=%s of %d parameters"
                .formatted(
                    runs.stream().limit(SHOWN_RUNS).map(Integer::toUnsignedString).toList(),
                    groupOf.length));
      }
      for (int i = (int) at; run % 2 != 0 && i < end; i++) {
        if (created.get(i).isEmpty()) {
          throw refusal("%s has no optimizer, and no hyper-parameters".formatted(name(i)));
        }
        if (groupOf[i] != UNNAMED) {
          throw refusal("%s is in two groups of hyper-parameters".formatted(name(i)));
        }
        groupOf[i] = group;
      }
      at = end;
    }
  }

  private Map<String, Double> changed(int i, UpdateRule rule, Map<String, Double> values) {
    Map<String, Double> all = new TreeMap<>(changes.get(i));
    all.putAll(values);
    try {
      all.putAll(rule.with(all).optimizer().hyper()); // −0 becomes 0
    } catch (IllegalArgumentException e) {
      String advice =
          spec.getParameters(i).hasOptimizer()
                  && String.valueOf(e.getMessage()).startsWith("unknown")
              ? "; if what all others get is not meant for it, give it an empty entry"
              : "";
      throw refusal("%s: %s%s".formatted(name(i), e.getMessage(), advice))
          .with("parameter", spec.getParameters(i).getName());
    }
    all.entrySet().removeAll(rule.optimizer().hyper().entrySet());
    return all.isEmpty() ? Map.of() : all;
  }

  /**
   * Refuses changes that only a step may make: a model that was created with them would store less
   * optimizer state.
   *
   * @throws Refusal OPTIMIZER_INVALID
   */
  void requireLasting() {
    IdentityHashMap<Map<String, Double>, Boolean> checked = new IdentityHashMap<>();
    for (int i = 0; i < created.size(); i++) {
      if (changes.get(i).isEmpty() || checked.put(changes.get(i), true) != null) {
        continue;
      }
      Optimizer before = created.get(i).orElseThrow().optimizer();
      Map<String, Double> now = before.with(changes.get(i)).hyper();
      if (Optimizer.of(before.kind(), now).slots() < before.slots()) {
        throw refusal(
            "%s was created with state for its momentum or amsgrad, which can be 0 for a step, and not for good: value=%s"
                .formatted(name(i), changes.get(i)));
      }
    }
  }

  private static Refusal refusal(String message) {
    return new Refusal(Reason.OPTIMIZER_INVALID, message);
  }

  /**
   * The changes for a gradient of a parameter.
   *
   * @param parameter its position in the model
   * @param step of the worker that sends it; 0 if it belongs to none
   * @throws Refusal OPTIMIZER_INVALID if the parameter's schedule or optimizer counts the steps of
   *     workers, and there is none
   */
  public Map<String, Double> of(int parameter, long step) {
    Map<String, Double> own = changes.get(parameter);
    if (!countsModelSteps(created.get(parameter))) {
      return own;
    }
    UpdateRule rule = created.get(parameter).orElseThrow();
    Map<String, Double> ofStep = new TreeMap<>(own);
    if (rule.schedule().modelSteps()) {
      requireStep(step, "the schedule (model_steps=1)", parameter);
      String rate = rule.optimizer().rate();
      ofStep.put(rate, value(parameter, rate) * rule.schedule().factor(step));
    }
    if (rule.optimizer().countsModelSteps() && own.getOrDefault(Optimizer.MODEL_STEP, 0.0) == 0) {
      requireStep(step, rule.optimizer().kind(), parameter);
      ofStep.put(Optimizer.MODEL_STEP, (double) step);
    }
    return ofStep;
  }

  private void requireStep(long step, String counter, int parameter) {
    if (step <= 0) {
      throw refusal(
          "%s of %s counts the steps of workers: join the model, and send its gradients with a step"
              .formatted(counter, name(parameter)));
    }
  }

  private double value(int parameter, String name) {
    Double changed = changes.get(parameter).get(name);
    return changed != null // options that are off have no entry
        ? changed
        : created.get(parameter).orElseThrow().optimizer().hyper().getOrDefault(name, 0.0);
  }

  /**
   * Refuses different hyper-parameters of two ranks for one bulk synchronous step.
   *
   * @throws Refusal OPTIMIZER_INVALID naming a parameter, both values and the ranks
   */
  public void requireSame(int rank, ModelHyper other, int otherRank) {
    if (given.equals(other.given)) {
      return;
    }
    for (int i = 0; i < created.size(); i++) {
      Map<String, Double> names = new TreeMap<>(changes.get(i));
      names.putAll(other.changes.get(i));
      for (String name : names.keySet()) {
        double mine = value(i, name);
        double others = other.value(i, name);
        if (mine != others) {
          throw refusal(
                  "the ranks of a step give different hyper-parameters: %s of %s is %s on rank %d and %s on rank %d; give the same on all ranks"
                      .formatted(name, name(i), mine, rank, others, otherRank))
              .with("parameter", spec.getParameters(i).getName());
        }
      }
    }
  }

  /** Adds what a step has given to a checksum, by which retries of its pushes are recognised. */
  public void addTo(Crc32c crc) {
    for (HyperGroup group : given) {
      StringBuilder text = new StringBuilder(group.getParametersList().toString());
      new TreeMap<>(group.getHyperMap())
          .forEach(
              (name, value) ->
                  text.append(' ').append(name).append(' ').append(Double.doubleToLongBits(value)));
      crc.update(MemorySegment.ofArray(text.toString().getBytes(StandardCharsets.UTF_8)));
    }
  }

  /** The specification of a model that is created with these. */
  ModelSpec applied() {
    Map<String, Double> shared = shared();
    ModelSpec.Builder applied = spec.toBuilder().setOptimizer(with(spec.getOptimizer(), shared));
    Map<String, OptimizerSpec> made = new HashMap<>();
    for (int i = 0; i < created.size(); i++) {
      if (differs(i, shared)) {
        OptimizerSpec before = optimizer(spec, i);
        Map<String, Double> own = described(i, shared);
        OptimizerSpec changed =
            made.computeIfAbsent(own + OptimizerCheck.key(before), _ -> with(before, own));
        applied.setParameters(i, spec.getParameters(i).toBuilder().setOptimizer(changed).build());
      }
    }
    return applied.build();
  }

  /** Bytes of {@link #applied}, without its heap. */
  long appliedBytes() {
    Map<String, Double> shared = shared();
    long bytes =
        spec.toBuilder()
            .setOptimizer(with(spec.getOptimizer(), shared))
            .build()
            .getSerializedSize();
    for (int i = 0; i < created.size(); i++) {
      if (differs(i, shared)) {
        ParameterSpec before = spec.getParameters(i);
        ParameterSpec changed =
            before.toBuilder().setOptimizer(with(optimizer(spec, i), described(i, shared))).build();
        bytes +=
            CodedOutputStream.computeMessageSizeNoTag(changed)
                - CodedOutputStream.computeMessageSizeNoTag(before);
      }
    }
    return bytes;
  }

  /** The changes to the model's own optimizer: those of the first parameter that has it. */
  private Map<String, Double> shared() {
    for (int i = 0; i < created.size(); i++) {
      if (created.get(i).isPresent() && !spec.getParameters(i).hasOptimizer()) {
        return changes.get(i);
      }
    }
    return Map.of();
  }

  /** Whether a parameter is described with another optimizer than it was created with. */
  private boolean differs(int parameter, Map<String, Double> shared) {
    boolean own = spec.getParameters(parameter).hasOptimizer();
    return created.get(parameter).isPresent()
        && !(own ? described(parameter, shared).isEmpty() : changes.get(parameter).equals(shared));
  }

  /**
   * The changes of a parameter, and its options that are off while the model's optimizer has them:
   * without an entry it would inherit them when a model is created.
   */
  private Map<String, Double> described(int parameter, Map<String, Double> shared) {
    OptimizerSpec before = optimizer(spec, parameter);
    Map<String, Double> described = new TreeMap<>(changes.get(parameter));
    if (before.getKind().equals(spec.getOptimizer().getKind())) {
      shared.keySet().stream()
          .filter(name -> !before.containsHyper(name))
          .forEach(name -> described.putIfAbsent(name, value(parameter, name)));
    }
    return described;
  }

  private static OptimizerSpec with(OptimizerSpec optimizer, Map<String, Double> changes) {
    return changes.isEmpty() ? optimizer : optimizer.toBuilder().putAllHyper(changes).build();
  }
}
