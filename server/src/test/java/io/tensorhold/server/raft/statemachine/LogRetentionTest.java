package io.tensorhold.server.raft.statemachine;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

/** A server that was away catches up from what stays in the log. */
class LogRetentionTest {
  private final LogRetention retention = new LogRetention();

  @Test
  void flushPurgesOnlyWhatIsFurtherBackThanTheBytesKept() {
    retention.add(100);
    assertThat(retention.purgeable(10, 250)).isNegative();
    retention.add(200);
    assertThat(retention.purgeable(30, 250)).isNegative();
    retention.add(50);
    assertThat(retention.purgeable(30, 250)).isEqualTo(10);
    retention.add(200);
    assertThat(retention.purgeable(30, 250)).isEqualTo(30);
  }

  @Test
  void nothingIsKeptWhileTheDiskIsFull() {
    retention.add(100);
    assertThat(retention.purgeable(10, 250)).isNegative();

    retention.release();

    assertThat(retention.purgeable(10, 250)).isEqualTo(10);
  }

  /** Ratis has each entry in the heap, however short it is. */
  @Test
  void entriesThatAreTooManyGoOnceTheyAreFlushed() {
    retention.add(100);
    retention.releaseUpTo(7);
    assertThat(retention.purgeable(10, 250)).isEqualTo(7);
    retention.releaseUpTo(12);
    assertThat(retention.purgeable(10, 250)).isEqualTo(10);
    assertThat(retention.purgeable(30, 250)).isEqualTo(12);
  }

  /** It neither grows with each restart, nor is it gone when the next server is restarted. */
  @Test
  void logOfFormerStartsGoesAsNewEntriesCome() {
    retention.open(1600, 1000);
    assertThat(retention.purgeable(1160, 1200)).isEqualTo(1040);
    retention.add(600);
    assertThat(retention.purgeable(1160, 1200)).isEqualTo(1100);
    retention.add(600);
    assertThat(retention.purgeable(1160, 1200)).isEqualTo(1160);
  }

  /** The copy of a database may end before what the former one had. */
  @Test
  void logAfterTheDatabaseStays() {
    retention.add(100);
    assertThat(retention.purgeable(10, 250)).isNegative();

    assertThat(retention.purgeable(8, 0)).isEqualTo(8);
  }
}
