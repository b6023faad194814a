package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Clients that together send several times the server's memory for requests, at one moment. */
@Tag("long")
class ManyPushersTest {
  private static final int CLIENTS = 16;
  private static final int ELEMENTS = 16 << 20;

  @Test
  void allPushesAreAppliedAndNoConnectionIsClosed() throws Exception {
    List<TensorholdClient> clients = new ArrayList<>();
    try (LocalCluster processes = new LocalCluster("-XX:MaxDirectMemorySize=256m")) {
      processes.startServers(1, "--local-socket=false");
      MemorySegment values = Arena.ofAuto().allocate(ValueLayout.JAVA_FLOAT, ELEMENTS);
      for (int i = 0; i < ELEMENTS; i++) {
        values.setAtIndex(ValueLayout.JAVA_FLOAT, i, 1);
      }
      try {
        for (int i = 0; i < CLIENTS; i++) {
          clients.add(Replicas.connect(processes));
        }
        var spec = AccessTest.model("m").toBuilder();
        spec.getParametersBuilder(0).setDims(0, ELEMENTS);
        Parameter w = clients.getFirst().create(spec.build()).parameter("w");
        List<Session> sessions = clients.stream().map(one -> one.openSession("many")).toList();
        sessions.stream()
            .map(
                one ->
                    CompletableFuture.runAsync(
                        () -> one.push(w, Operation.ADD, Codec.F32, values).join(),
                        Thread::startVirtualThread))
            .toList()
            .forEach(CompletableFuture::join);
        clients.getFirst().pull(w, Codec.F32, values);
      } finally {
        clients.forEach(TensorholdClient::close);
      }
      for (int i = 0; i < ELEMENTS; i += 9999) {
        assertThat(values.getAtIndex(ValueLayout.JAVA_FLOAT, i)).isEqualTo(CLIENTS);
      }
      assertThat(processes.log(0)).doesNotContain("not whole");
    }
  }
}
