package io.tensorhold.numerics;

import io.tensorhold.numerics.optimizer.Coefficients;
import java.lang.foreign.MemorySegment;
import java.util.Map;

/**
 * The rule by which a gradient changes weights. Those that PyTorch has follow its names, defaults
 * and order of operations; the others name their paper.
 *
 * <p>It holds hyper-parameters only. What a rule remembers of an element, its slots, belongs to the
 * caller: f32 values, which {@link StateCodec} may keep in fewer bytes between steps.
 *
 * <p>Every rule but ftrl and average takes {@code l1}: l1 · sign(w) is added to the gradient before
 * the rule sees it, by {@link UpdateRule}. Its {@code weight_decay} is L2 likewise, in the rule.
 */
public abstract class Optimizer {
  /** The kinds that {@link #of} takes, for messages. */
  public static final String KINDS =
      "sgd, adam, adamw, sparse_adam, adagrad, adagrad_row, rmsprop, adadelta, ftrl, lion, lamb, average";

  /** The hyper-parameter by which an optimizer that {@link #countsModelSteps} learns the step. */
  public static final String MODEL_STEP = "step";

  private final String kind;
  private final float l1;
  final HyperParameters values;

  /**
   * A step of a block.
   *
   * @param number counts from 1 for each block
   * @param rate factor of the learning rate: the schedule's, less for a stale gradient
   * @param trust LAMB's trust ratio of the whole parameter; ignored by others
   */
  public record Step(long number, double rate, float trust) {
    /** A step at the constant rate. */
    public static Step of(long number) {
      return new Step(number, 1, 1);
    }
  }

  Optimizer(String kind, HyperParameters values) {
    this.kind = kind;
    this.values = values;
    this.l1 = kind.equals("ftrl") ? 0 : values.l1();
  }

  /**
   * The optimizer of a kind, one of {@link #KINDS}; hyper-parameters that are absent take PyTorch's
   * defaults, or the paper's.
   *
   * @throws IllegalArgumentException if the kind or a name is unknown, a value is out of its range,
   *     or two contradict each other; the message names the value and the range
   */
  public static Optimizer of(String kind, Map<String, Double> given) {
    HyperParameters values = new HyperParameters(kind, given);
    Optimizer optimizer = Optimizers.of(kind, values);
    values.refuseUnknown();
    return optimizer;
  }

  /** The kind that {@link #of} takes. */
  public final String kind() {
    return kind;
  }

  /** All hyper-parameters, defaults included, in a fixed order; {@link #of} takes them back. */
  public final Map<String, Double> hyper() {
    return values.complete();
  }

  /** The name of the hyper-parameter that a {@link Schedule} multiplies. */
  public final String rate() {
    return kind.equals("average") ? "weight" : "lr";
  }

  /**
   * The same optimizer over the same state, with some hyper-parameters changed.
   *
   * @throws IllegalArgumentException as of {@link #of}, and if the stored state does not fit them
   */
  public abstract Optimizer with(Map<String, Double> changes);

  /** The number of state values for each element (adagrad_row: for each row). */
  public abstract int slots();

  /** The value of a slot before the first step. */
  public float initial(int slot) {
    return 0;
  }

  /** Whether a slot may hold negative values; a sum or mean of squares may not. */
  boolean signed(int slot) {
    return false;
  }

  /** The reason why the slots must be kept as f32; empty if 8 bits suffice. */
  public String needsF32State() {
    return "";
  }

  /** Whether {@link Step#trust} must be known: it takes sums over all blocks of the parameter. */
  public boolean needsTrust() {
    return kind.equals("lamb");
  }

  /**
   * Whether its bias correction is meant to count the steps of the model, and not those of a block
   * or row. Each gradient then comes with {@link #MODEL_STEP}.
   */
  public final boolean countsModelSteps() {
    return kind.equals("sparse_adam") && !hyper().containsKey(MODEL_STEP);
  }

  /** Elements that share each slot's value: more than 1 for adagrad_row only. */
  public int row() {
    return 1;
  }

  /** Whether a {@link Schedule} may change its rate. */
  public boolean hasRate() {
    return !kind.equals("ftrl");
  }

  /** Strength of the L1 penalty that is added to the gradient; ftrl's is inside the rule. */
  float l1() {
    return l1;
  }

  /** The number of f32 values in all slots of a run of elements. */
  public final long stateValues(int elements) {
    return (long) slots() * Math.ceilDiv(elements, row());
  }

  /**
   * {@link #step(Kernels, Step, MemorySegment, long, MemorySegment, long, MemorySegment, long,
   * long, int)} at the constant rate.
   */
  public final void step(
      Kernels k,
      long number,
      MemorySegment w,
      long wOff,
      MemorySegment g,
      long gOff,
      MemorySegment state,
      long stateOff,
      long slotStride,
      int n) {
    step(k, Step.of(number), w, wOff, g, gOff, state, stateOff, slotStride, n);
  }

  /**
   * Makes one step over {@code n} elements, all f32: weights {@code w} are updated from gradients
   * {@code g}. Slot s of element i lies at {@code stateOff + s * slotStride + 4 * (i / row)}.
   *
   * <p>Slots hold {@link #initial} before step 1. Factors that depend on the step alone are
   * computed in f64, with StrictMath, and rounded to f32 once per call.
   *
   * @throws IllegalArgumentException if the step's number is below 1
   * @throws IndexOutOfBoundsException if a segment is too short; nothing is written then
   */
  public final void step(
      Kernels k,
      Step step,
      MemorySegment w,
      long wOff,
      MemorySegment g,
      long gOff,
      MemorySegment state,
      long stateOff,
      long slotStride,
      int n) {
    if (step.number() < 1) {
      throw new IllegalArgumentException("step out of range: value=" + step.number() + " limit>=1");
    }
    HyperParameters.checkOperand(w, wOff, n);
    HyperParameters.checkOperand(g, gOff, n);
    for (int slot = 0; slot < slots(); slot++) {
      HyperParameters.checkOperand(state, stateOff + slot * slotStride, Math.ceilDiv(n, row()));
    }
    k.optimizers().step(coefficients(step), w, wOff, g, gOff, state, stateOff, slotStride, n);
  }

  /** The coefficients of a step. */
  abstract Coefficients coefficients(Step step);

  /**
   * Replaces gradients by LAMB's directions u, along which {@code step} would move the weights;
   * nothing else changes. Operands are as in {@code step}.
   *
   * @throws IllegalStateException if this is another optimizer
   */
  final void direction(
      Kernels k,
      Step step,
      MemorySegment w,
      long wOff,
      MemorySegment g,
      long gOff,
      MemorySegment s,
      long sOff,
      long stride,
      int n) {
    if (!(coefficients(step) instanceof Coefficients.Lamb lamb)) {
      throw new IllegalStateException(kind + " has no direction to measure");
    }
    HyperParameters.checkOperand(w, wOff, n);
    HyperParameters.checkOperand(g, gOff, n);
    HyperParameters.checkOperand(s, sOff, n);
    HyperParameters.checkOperand(s, sOff + stride, n);
    k.optimizers().lambDirection(lamb, w, wOff, g, gOff, s, sOff, stride, n);
  }

  @Override
  public final boolean equals(Object other) {
    return other instanceof Optimizer that
        && kind.equals(that.kind)
        && hyper().equals(that.hyper());
  }

  @Override
  public final int hashCode() {
    return hyper().hashCode();
  }

  /** Such as {@code sgd {lr=0.1, momentum=0.9}}. */
  @Override
  public final String toString() {
    return kind + " " + hyper();
  }
}
