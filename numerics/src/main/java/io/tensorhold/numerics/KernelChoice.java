package io.tensorhold.numerics;

import java.util.function.BooleanSupplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The choice of kernels, made once at first use. {@link VectorKernels} is not loaded where its
 * incubator module is absent.
 */
final class KernelChoice {
  static final Kernels BEST =
      choose(VectorModule::load, System.getProperty("java.vm.info", "mixed mode"));

  private KernelChoice() {}

  /**
   * The kernels for a JVM; logs which, and the reason if they are not SIMD.
   *
   * @param vectorApi whether it has the Vector API; asked only if its compiler makes use of it
   * @param compilation its mode, as in HotSpot's {@code java.vm.info}: "mixed mode", "mixed mode,
   *     emulated-client" without the optimizing compiler, "interpreted mode"
   */
  static Kernels choose(BooleanSupplier vectorApi, String compilation) {
    Logger log = LoggerFactory.getLogger(Kernels.class);
    if (compilation.contains("emulated-client") || compilation.contains("interpreted")) {
      log.warn(
          "Scalar kernels, several times slower: the JVM runs without its optimizing compiler (\"{}\"),"
              + " and the Vector API would be slower still; leave out -XX:TieredStopAtLevel or -Xint",
          compilation);
      return Kernels.scalar();
    }
    if (!vectorApi.getAsBoolean()) {
      log.warn(
          "Scalar kernels, several times slower: the JVM runs without the Vector API;"
              + " start it with --add-modules=jdk.incubator.vector");
      return Kernels.scalar();
    }
    if (VectorKernels.lanes() < VectorKernels.FEWEST_LANES) {
      log.info(
          "Scalar kernels: this processor's vectors are too short: value={} f32 lanes limit>={}",
          VectorKernels.lanes(),
          VectorKernels.FEWEST_LANES);
      return Kernels.scalar();
    }
    Kernels simd = new StagingKernels(new WarmingKernels(new VectorKernels(), false));
    log.info("numbers are computed with the processor's vectors: {}", simd.name());
    return simd;
  }
}
