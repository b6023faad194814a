package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

class MeanWindowTest {
  @Test
  void meansBeyondItAreSentInOrderAsOthersEnd() {
    MeanWindow window = new MeanWindow();
    List<Integer> sent = new ArrayList<>();
    long half = MeanWindow.BYTES / 2;
    List.of(1, 2, 3, 4).forEach(mean -> window.submit(half, () -> sent.add(mean)));
    assertThat(sent).containsExactly(1, 2);

    window.release(half);
    assertThat(sent).containsExactly(1, 2, 3);
  }
}
