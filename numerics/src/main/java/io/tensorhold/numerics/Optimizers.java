package io.tensorhold.numerics;

import io.tensorhold.numerics.optimizer.Coefficients;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;

/**
 * The kinds of {@link Optimizer}: their hyper-parameters with defaults, their slots, and what a
 * step computes with.
 *
 * <p>Powers are StrictMath's: Math.pow may differ in its last bit between processors, and so would
 * replicas.
 */
final class Optimizers {
  /** Most elements that a row of adagrad_row may have. */
  private static final int LONGEST_ROW = 65_536;

  /** Hyper-parameters that define what the state is. */
  private static final List<String> OF_STATE = List.of("row", "initial_accumulator", "centered");

  private Optimizers() {}

  /**
   * The state of an optimizer.
   *
   * @param slots values for each element, or for each row
   * @param signed a bit for each slot that may be negative, the lowest for the first
   * @param initial value of a slot before the first step
   * @param row elements that share a value
   * @param needsF32 the reason why it must be kept as f32; empty if 8 bits suffice
   */
  private record State(int slots, int signed, float initial, int row, String needsF32) {
    State(int slots, int signed) {
      this(slots, signed, 0, 1, "");
    }

    State onlyF32(String why) {
      return new State(slots, signed, initial, row, why);
    }
  }

  /** An optimizer defined by its state and its coefficients. */
  private static final class Rule extends Optimizer {
    private final State state;
    private final Function<Step, Coefficients> coefficients;

    Rule(
        String kind,
        HyperParameters values,
        State state,
        Function<Step, Coefficients> coefficients) {
      super(kind, values);
      this.state = state;
      this.coefficients = coefficients;
    }

    @Override
    public Optimizer with(Map<String, Double> changes) {
      Map<String, Double> all = new HashMap<>(hyper());
      all.putAll(changes);
      Rule changed = (Rule) Optimizer.of(kind(), all);
      for (String name : OF_STATE) {
        Double was = hyper().get(name);
        if (!Objects.equals(was, changed.hyper().get(name))) {
          throw new IllegalArgumentException(
              "%s of %s defines the stored state, and stays as it was created: value=%s allowed=%s"
                  .formatted(name, kind(), changed.hyper().get(name), was));
        }
      }
      if (changed.slots() > slots()) {
        String name = hyper().containsKey("amsgrad") ? "amsgrad" : "momentum";
        throw new IllegalArgumentException(
            ("%1$s was created with %2$s=0, and keeps no state for it: value=%3$s allowed=0; to change"
                    + " %2$s during training, create the model with another one")
                .formatted(kind(), name, changed.hyper().get(name)));
      }
      return new Rule(kind(), changed.values, state, changed.coefficients);
    }

    @Override
    public int slots() {
      return state.slots;
    }

    @Override
    public float initial(int slot) {
      return state.initial;
    }

    @Override
    boolean signed(int slot) {
      return (state.signed >> slot & 1) != 0;
    }

    @Override
    public String needsF32State() {
      return state.needsF32;
    }

    @Override
    public int row() {
      return state.row;
    }

    @Override
    Coefficients coefficients(Step step) {
      return coefficients.apply(step);
    }
  }

  static Optimizer of(String kind, HyperParameters values) {
    return switch (kind) {
      case "sgd" -> sgd(values);
      case "adam", "adamw" -> adam(kind, values);
      case "sparse_adam" -> sparseAdam(values);
      case "adagrad" -> adagrad(values);
      case "adagrad_row" -> rowAdagrad(values);
      case "rmsprop" -> rmsProp(values);
      case "adadelta" -> adadelta(values);
      case "ftrl" -> ftrl(values);
      case "lion" -> lion(values);
      case "lamb" -> lamb(values);
      case "average" -> average(values);
      default ->
          throw new IllegalArgumentException(
              "unknown optimizer: value=\"%s\" known=%s".formatted(kind, Optimizer.KINDS));
    };
  }

  /** PyTorch's SGD: momentum, dampening, weight decay, Nesterov. Its slot is the momentum. */
  private static Optimizer sgd(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-3);
    double exactMomentum = values.nonNegative("momentum", 0);
    double dampening = values.signed("dampening", 0);
    float weightDecay = (float) values.nonNegative("weight_decay", 0);
    boolean nesterov = values.flag("nesterov");
    values.nonNegative("l1", 0);
    if (nesterov && (exactMomentum == 0 || dampening != 0)) {
      throw new IllegalArgumentException(
          "nesterov=1 needs momentum above 0 and dampening 0: value=%s and %s"
              .formatted(exactMomentum, dampening));
    }
    float momentum = (float) exactMomentum;
    float gain = (float) (1 - dampening);
    return new Rule(
        "sgd",
        values,
        new State(momentum == 0 ? 0 : 1, 1),
        step -> {
          float rate = (float) (lr * step.rate());
          return new Coefficients.Sgd(
              rate, momentum, gain, weightDecay, nesterov, step.number() == 1);
        });
  }

  /**
   * PyTorch's Adam, whose weight decay is added to the gradient, and AdamW, whose weight decay
   * shrinks the weights directly. Slots: the mean of the gradients, that of their squares and, with
   * amsgrad, the largest that this has been.
   */
  private static Optimizer adam(String kind, HyperParameters values) {
    boolean decoupled = kind.equals("adamw");
    double lr = values.nonNegative("lr", 1e-3);
    double beta1 = values.belowOne("beta1", 0.9);
    double beta2 = values.belowOne("beta2", 0.999);
    double eps = values.nonNegative("eps", 1e-8);
    double weightDecay = values.nonNegative("weight_decay", decoupled ? 1e-2 : 0);
    boolean amsgrad = values.flag("amsgrad");
    values.nonNegative("l1", 0);
    State state =
        amsgrad
            ? new State(3, 1).onlyF32("rounding would raise amsgrad's maximum again and again")
            : new State(2, 1);
    return new Rule(
        kind,
        values,
        state,
        step -> {
          double rate = lr * step.rate();
          return new Coefficients.Adam(
              decoupled ? (float) (1 - rate * weightDecay) : 1f,
              decoupled ? 0f : (float) weightDecay,
              (float) (1 - beta1),
              (float) beta2,
              (float) (1 - beta2),
              (float) (rate / correction(beta1, step)),
              (float) Math.sqrt(correction(beta2, step)),
              (float) eps,
              amsgrad);
        });
  }

  /**
   * PyTorch's SparseAdam: Adam whose bias correction counts the steps of the model, and whose eps
   * is added before that correction. Without {@link Optimizer#MODEL_STEP} it counts its own.
   */
  private static Optimizer sparseAdam(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-3);
    double beta1 = values.belowOne("beta1", 0.9);
    double beta2 = values.belowOne("beta2", 0.999);
    double eps = values.nonNegative("eps", 1e-8);
    values.nonNegative("l1", 0);
    long modelStep = values.optionalCount(Optimizer.MODEL_STEP);
    return new Rule(
        "sparse_adam",
        values,
        new State(2, 1),
        own -> {
          Optimizer.Step step = modelStep == 0 ? own : Optimizer.Step.of(modelStep);
          double corrections = Math.sqrt(correction(beta2, step)) / correction(beta1, step);
          return new Coefficients.Adam(
              1f,
              0f,
              (float) (1 - beta1),
              (float) beta2,
              (float) (1 - beta2),
              (float) (lr * own.rate() * corrections),
              1f,
              (float) eps,
              false);
        });
  }

  /** 1 − beta^step, by which a mean that began at 0 is too small. */
  private static double correction(double beta, Optimizer.Step step) {
    return 1 - StrictMath.pow(beta, (double) step.number());
  }

  /** PyTorch's Adagrad. Its slot is the sum of the gradients' squares. */
  private static Optimizer adagrad(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-2);
    double lrDecay = values.nonNegative("lr_decay", 0);
    float weightDecay = (float) values.nonNegative("weight_decay", 0);
    float initial = (float) values.nonNegative("initial_accumulator", 0);
    float eps = (float) values.nonNegative("eps", 1e-10);
    values.nonNegative("l1", 0);
    return new Rule(
        "adagrad",
        values,
        new State(1, 0, initial, 1, ""),
        step -> {
          double stepSize = lr * step.rate() / (1 + (step.number() - 1) * lrDecay);
          return new Coefficients.Adagrad((float) stepSize, weightDecay, eps);
        });
  }

  /**
   * Row-wise Adagrad: one accumulator for each row of an embedding table, of the mean of the row's
   * squared gradients (Gupta, Bennett, Raghavan, Pan: "Training Recommender Systems at Scale",
   * 2014; as FBGEMM's exact row-wise Adagrad).
   *
   * <p>A row is {@code row} consecutive elements; the last one of a tensor may be shorter. It
   * divides the block size, so that no row lies in two blocks. A push of a part of a block names
   * whole rows.
   */
  private static Optimizer rowAdagrad(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-2);
    float initial = (float) values.nonNegative("initial_accumulator", 0);
    float eps = (float) values.nonNegative("eps", 1e-10);
    int row = (int) values.whole("row", 64, 1, LONGEST_ROW);
    values.nonNegative("l1", 0);
    return new Rule(
        "adagrad_row",
        values,
        new State(1, 0, initial, row, "it keeps one value a row only"),
        step -> new Coefficients.RowAdagrad((float) (lr * step.rate()), eps, row));
  }

  /**
   * PyTorch's RMSprop. Slots: the mean of the gradients' squares, the mean of the gradients if
   * centered, and the momentum buffer if there is momentum.
   */
  private static Optimizer rmsProp(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-2);
    double alpha = values.belowOne("alpha", 0.99);
    float eps = (float) values.nonNegative("eps", 1e-8);
    float weightDecay = (float) values.nonNegative("weight_decay", 0);
    float momentum = (float) values.nonNegative("momentum", 0);
    boolean centered = values.flag("centered");
    values.nonNegative("l1", 0);
    State state = new State(1 + (centered ? 1 : 0) + (momentum > 0 ? 1 : 0), 0b110);
    return new Rule(
        "rmsprop",
        values,
        centered
            ? state.onlyF32("a variance, the difference of two means, would lose its sign")
            : state,
        step ->
            new Coefficients.RmsProp(
                (float) (lr * step.rate()),
                (float) alpha,
                (float) (1 - alpha),
                eps,
                weightDecay,
                momentum,
                centered));
  }

  /** PyTorch's Adadelta. Slots: the means of the gradients' squares and of the updates'. */
  private static Optimizer adadelta(HyperParameters values) {
    double lr = values.nonNegative("lr", 1);
    double rho = values.belowOne("rho", 0.9);
    float eps = (float) values.nonNegative("eps", 1e-6);
    float weightDecay = (float) values.nonNegative("weight_decay", 0);
    values.nonNegative("l1", 0);
    return new Rule(
        "adadelta",
        values,
        new State(2, 0),
        step ->
            new Coefficients.Adadelta(
                (float) (lr * step.rate()), (float) rho, (float) (1 - rho), eps, weightDecay));
  }

  /**
   * FTRL-Proximal with per-coordinate rates (McMahan et al.: "Ad Click Prediction: a View from the
   * Trenches", KDD 2013, algorithm 1). Slots: z, and the sum of the gradients' squares.
   *
   * <p>Weights are a function of both: what they were before a block's first step counts only by
   * its share σ · w in z. l1 and l2 are the paper's λ1 and λ2, inside the rule.
   */
  private static Optimizer ftrl(HyperParameters values) {
    double alpha = values.positive("alpha", 0.1);
    double beta = values.nonNegative("beta", 1);
    double l1 = values.nonNegative("l1", 0);
    double l2 = values.nonNegative("l2", 0);
    Coefficients always =
        new Coefficients.Ftrl((float) (1 / alpha), (float) (beta / alpha + l2), (float) l1);
    return new Rule(
        "ftrl",
        values,
        new State(2, 1).onlyF32("its weights are computed from its state"),
        step -> always);
  }

  /**
   * Lion (Chen et al.: "Symbolic Discovery of Optimization Algorithms", 2023, algorithm 2), its
   * weight decay decoupled. Its slot is the momentum.
   */
  private static Optimizer lion(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-4);
    double beta1 = values.belowOne("beta1", 0.9);
    double beta2 = values.belowOne("beta2", 0.99);
    double weightDecay = values.nonNegative("weight_decay", 0);
    values.nonNegative("l1", 0);
    return new Rule(
        "lion",
        values,
        new State(1, 1),
        step -> {
          double rate = lr * step.rate();
          return new Coefficients.Lion(
              (float) rate,
              (float) (1 - rate * weightDecay),
              (float) beta1,
              (float) (1 - beta1),
              (float) beta2,
              (float) (1 - beta2));
        });
  }

  /**
   * LAMB (You et al.: "Large Batch Optimization for Deep Learning", ICLR 2020, algorithm 2), with φ
   * the identity. Slots are Adam's.
   *
   * <p>The direction u is Adam's plus weight decay · w, and the weights move by lr · trust · u. The
   * trust ratio ‖w‖ / ‖u‖ of a whole parameter comes with the step, from {@link
   * SquaredNorms#trustRatio} over the directions of every block.
   */
  private static Optimizer lamb(HyperParameters values) {
    double lr = values.nonNegative("lr", 1e-3);
    double beta1 = values.belowOne("beta1", 0.9);
    double beta2 = values.belowOne("beta2", 0.999);
    double eps = values.nonNegative("eps", 1e-6);
    double weightDecay = values.nonNegative("weight_decay", 0.01);
    values.nonNegative("l1", 0);
    return new Rule(
        "lamb",
        values,
        new State(2, 1),
        step ->
            new Coefficients.Lamb(
                (float) Math.min(Float.MAX_VALUE, lr * step.rate() * step.trust()),
                (float) (1 - beta1),
                (float) beta2,
                (float) (1 - beta2),
                (float) (1 / correction(beta1, step)),
                (float) (1 / Math.sqrt(correction(beta2, step))),
                (float) eps,
                (float) weightDecay));
  }

  /**
   * Model averaging: what workers send are their weights, not gradients, and the stored weights
   * move towards them by a share {@code weight} of the distance: elastic averaging (Zhang,
   * Choromanska, LeCun: "Deep learning with Elastic Averaging SGD", 2015). With weight 1 in a bulk
   * synchronous model they become the mean of all workers' weights.
   */
  private static Optimizer average(HyperParameters values) {
    double weight = values.share("weight", 0.5);
    return new Rule(
        "average",
        values,
        new State(0, 0),
        step -> new Coefficients.Average((float) (weight * step.rate())));
  }
}
