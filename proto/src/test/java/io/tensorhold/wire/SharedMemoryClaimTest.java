package io.tensorhold.wire;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.lang.foreign.Arena;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;

@EnabledOnOs(OS.LINUX)
@Tag("long")
class SharedMemoryClaimTest {
  @Test
  void onlyOneOfTwoCallersGetsTheMemory() throws Exception {
    CyclicBarrier start = new CyclicBarrier(2);
    try (ExecutorService threads = Executors.newFixedThreadPool(2)) {
      for (int round = 0; round < 300; round++) {
        String name = SharedMemory.newName();
        var _ = SharedMemory.create(name, 1);
        Callable<Boolean> open =
            () -> {
              start.await();
              try (Arena arena = Arena.ofConfined()) {
                return SharedMemory.open(name, 1, arena).isMapped();
              } catch (IOException taken) {
                return false;
              }
            };
        assertThat(threads.invokeAll(List.of(open, open)))
            .extracting(Future::resultNow)
            .containsExactlyInAnyOrder(true, false);
      }
    }
  }
}
