package io.tensorhold.server.rpc.pull;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.rpc.pull.ScanSlots.Turn;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Which scans get one of two slots. The first letter of a scan's name is its client. */
class ScanSlotsTest {
  private final List<String> woken = new ArrayList<>();
  private long now;
  private final ScanSlots slots = new ScanSlots(2, () -> now);
  private final Turn first = request("a1");
  private final Turn second = request("a2");

  private Turn request(String name) {
    return slots.request(name.charAt(0), () -> woken.add(name));
  }

  @Test
  void holdersAreWokenWhenAnotherScanWaits() {
    assertThat(slots.contended()).isFalse();
    woken.clear();
    Turn third = request("b");
    assertThat(woken).containsExactly("a1", "a2");
    assertThat(third.hasSlot()).isFalse();
    first.close();
    assertThat(woken).endsWith("b");
    assertThat(third.hasSlot()).isTrue();
  }

  @Test
  void turnIsOverOnlyAfterItsTimeAndIfOthersWait() {
    now += ScanSlots.TURN_NANOS;
    assertThat(first.isOver()).isFalse();
    Turn third = request("b");
    request("c");
    assertThat(first.isOver()).isTrue();
    first.close();
    assertThat(third.isOver()).isFalse();
  }

  @Test
  void nextSlotIsForTheClientWithTheFewest() {
    List<Turn> turns = List.of(request("a3"), request("a4"), request("b"));
    first.close();
    assertThat(turns).map(Turn::hasSlot).containsExactly(false, false, true);
    second.close();
    assertThat(turns).map(Turn::hasSlot).containsExactly(true, false, true);
  }

  @Test
  void scanThatLeavesTheQueueGetsNoSlot() {
    request("b").close();
    first.close();
    assertThat(request("c").hasSlot()).isTrue();
  }
}
