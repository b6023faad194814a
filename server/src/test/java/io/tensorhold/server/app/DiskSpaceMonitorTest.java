package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.Refusal;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;

/** A disk with a reserve of 100 bytes. */
class DiskSpaceMonitorTest {
  private final AtomicLong free = new AtomicLong(1000);
  private final AtomicLong checkpoints = new AtomicLong();
  private final DiskSpaceMonitor disk = new DiskSpaceMonitor(free::get, checkpoints::get, 100, 0);

  @Test
  void fullDiskRefusesUntilThereIsAQuarterMoreThanTheReserve() {
    assertThat(disk.getAsBoolean()).isFalse();
    free.set(99);
    assertThat(disk.getAsBoolean()).isTrue();
    free.set(110);
    assertThat(disk.getAsBoolean()).isTrue();
    free.set(125);
    assertThat(disk.getAsBoolean()).isFalse();
  }

  @Test
  void entriesUnderWayLeaveHalfOfTheReserve() {
    disk.claim(900);
    disk.claim(50);
    assertThatThrownBy(() -> disk.claim(1)).isInstanceOf(Refusal.class);
    free.set(600);
    disk.release(900);
    assertThatThrownBy(() -> disk.claim(501)).isInstanceOf(Refusal.class);
    disk.claim(500);
  }

  @Test
  void anEntryThatIsAlonePassesUnlessTheDiskIsFull() {
    disk.claim(2000);
    disk.release(2000);
    free.set(99);
    assertThatThrownBy(() -> disk.claim(50)).isInstanceOf(Refusal.class);
    disk.claim(49);
  }

  @Test
  void checkpointsFillTheDiskForOthersAndNotForThemselves() {
    checkpoints.set(901);
    assertThat(disk.getAsBoolean()).isTrue();
    disk.claim(450);
    disk.claim(450);
  }
}
