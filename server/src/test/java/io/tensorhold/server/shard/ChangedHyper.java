package io.tensorhold.server.shard;

import io.tensorhold.numerics.Optimizer;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import java.util.Map;
import java.util.Random;

/** Random hyper-parameters of a push in a test's log. */
final class ChangedHyper {
  private ChangedHyper() {}

  static Map<String, Double> of(ParameterRecord parameter, Operation operation, Random random) {
    boolean changes = random.nextInt(3) == 0;
    if (!changes || operation != Operation.GRADIENT || !parameter.trained()) {
      return Map.of();
    }
    Optimizer optimizer = parameter.rule().optimizer();
    return optimizer.hasRate()
        ? Map.of(optimizer.rate(), random.nextDouble(), "l1", 0.001 * random.nextInt(3))
        : Map.of("alpha", 0.1 + random.nextDouble());
  }
}
