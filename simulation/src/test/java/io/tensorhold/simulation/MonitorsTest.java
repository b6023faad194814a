package io.tensorhold.simulation;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.ref.Cleaner;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

@Tag("long")
class MonitorsTest {
  private final Cleaner cleaner = Cleaner.create();

  @Test
  void aRealThreadAtWorkInACleanerChangesNoHistory() throws InterruptedException {
    long alone = trace();
    AtomicBoolean over = new AtomicBoolean();
    Thread real =
        Thread.ofPlatform()
            .start(
                () -> {
                  while (!over.get()) {
                    useCleaner();
                  }
                });
    try {
      assertThat(trace()).isEqualTo(alone);
    } finally {
      over.set(true);
      real.join();
    }
  }

  private long trace() {
    Simulation simulation = new Simulation(1);
    Thread simulated =
        new Host(simulation, "host")
            .start(
                "main",
                () -> {
                  for (int i = 0; i < 1000; i++) {
                    useCleaner();
                    SimulatedLockSupport.parkNanos(1000);
                  }
                });
    assertThat(simulation.run(() -> !simulated.isAlive(), 1_000_000_000)).isTrue();
    return simulation.trace();
  }

  /** As opening and closing files does. */
  private void useCleaner() {
    for (int i = 0; i < 200; i++) {
      cleaner.register(this, () -> {}).clean();
    }
  }
}
