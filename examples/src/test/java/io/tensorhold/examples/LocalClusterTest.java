package io.tensorhold.examples;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

@Tag("long")
class LocalClusterTest {
  /** Drawn independently, one in forty of such clusters would have a port twice. */
  @Test
  void serversThatDoNotListenYetGetDifferentPorts() throws IOException {
    for (int cluster = 0; cluster < 300; cluster++) {
      List<Integer> ports = new ArrayList<>();
      for (int i = 0; i < 24; i++) {
        ports.add(LocalCluster.freePort());
      }
      assertThat(ports).doesNotHaveDuplicates();
    }
  }
}
