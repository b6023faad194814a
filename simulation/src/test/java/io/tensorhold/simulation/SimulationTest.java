package io.tensorhold.simulation;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Checks the promises in random schedules. {@code ./build simulate SEED} reproduces a failure. */
@Tag("long")
class SimulationTest {
  private static final String JOBS = "simulation.jobs";

  /** The first schedules take seconds each, until the JVM has compiled the servers. */
  private static final long SCHEDULES = "1".equals(System.getenv("TENSORHOLD_LONG")) ? 1000 : 30;

  @Test
  void promisesHoldWhateverTheOrderOfEvents() {
    runSchedules();
  }

  private static void runSchedules() {
    Schedules schedules = new Schedules(System.out);
    long first = Long.getLong("simulation.first", 1);
    long count = Long.getLong("simulation.schedules", SCHEDULES);
    for (long seed = first; seed < first + count; seed++) {
      assertThat(schedules.run(seed))
          .describedAs("schedule %d, after %d events in all", seed, schedules.events())
          .isEmpty();
    }
    System.out.printf("%d schedules, %d events%n", count, schedules.events());
  }

  @Test
  void roundsOfAQuorumAreThoseOfTheReference() {
    String before = System.getProperty(JOBS, "");
    System.setProperty(JOBS, "quorum");
    try {
      runSchedules();
    } finally {
      System.setProperty(JOBS, before);
    }
  }

  @Test
  void aSeedGivesTheSameHistoryAgain() {
    String before = System.getProperty(JOBS, "");
    for (String jobs : List.of("", "-any-", "restored")) {
      System.setProperty(JOBS, jobs);
      try {
        Schedules schedules = new Schedules(System.out); // only its first one initializes classes
        assertThat(trace(schedules)).describedAs("jobs \"%s\"", jobs).isEqualTo(trace(schedules));
      } finally {
        System.setProperty(JOBS, before);
      }
    }
  }

  private static long trace(Schedules schedules) {
    assertThat(schedules.run(1)).isEmpty();
    return Simulation.current().trace();
  }
}
