package io.tensorhold.simulation;

import java.util.SplittableRandom;
import java.util.UUID;
import java.util.function.Supplier;

/** Replaces {@link java.util.concurrent.ThreadLocalRandom} in simulated code. */
public final class SimulatedRandom {
  private static final SimulatedRandom ONLY =
      new SimulatedRandom(() -> Simulation.current().random());

  private final Supplier<SplittableRandom> source;

  private SimulatedRandom(Supplier<SplittableRandom> source) {
    this.source = source;
  }

  /** The numbers of the current simulation. */
  public static SimulatedRandom current() {
    return ONLY;
  }

  /**
   * Replaces {@link #current} in the initializer of a class. That runs in the first schedule alone,
   * which would otherwise draw more numbers than it does after another.
   */
  public static SimulatedRandom fixed() {
    SplittableRandom own = new SplittableRandom(1);
    return new SimulatedRandom(() -> own);
  }

  /** Replaces {@link UUID#randomUUID}. */
  public static UUID randomUUID() {
    return new UUID(ONLY.nextLong(), ONLY.nextLong());
  }

  /** As of the class that it replaces. */
  public long nextLong() {
    return source.get().nextLong();
  }

  /** As of the class that it replaces. */
  public long nextLong(long bound) {
    return source.get().nextLong(bound);
  }

  /** As of the class that it replaces. */
  public int nextInt() {
    return source.get().nextInt();
  }

  /** As of the class that it replaces. */
  public int nextInt(int bound) {
    return source.get().nextInt(bound);
  }
}
