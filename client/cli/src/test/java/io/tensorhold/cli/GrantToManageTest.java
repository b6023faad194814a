package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BearerToken;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Workers and readers have no part in what is loaded, nor workers in what is run as code. */
@Timeout(600)
@Tag("long")
class GrantToManageTest {
  private static void assign(Session session, Parameter parameter, float value) {
    MemorySegment bytes = MemorySegment.ofArray(new float[] {value});
    session.push(parameter, Operation.ASSIGN, parameter.codec(), bytes).join();
  }

  @Test
  void loadsAndFilesTakeAGrantToManage(@TempDir Path data) throws Exception {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
    spec.addParametersBuilder().setName("a.py").setDtype(DType.U8).addDims(4).setAttachment(true);
    var grants = List.of(grant(Permission.PUSH, "*"));
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient owner = connect(server, BearerToken.of(open.access().init(false)));
        TensorholdClient worker =
            connect(server, BearerToken.of(owner.access().createToken("worker", null, grants)));
        Session loads = owner.openSession("load");
        Session trains = worker.openSession("train")) {
      ModelHandle loading = owner.createLoading(spec.build(), false);
      assign(loads, loading.parameter("w"), 1);
      assertThatThrownBy(() -> assign(trains, loading.parameter("w"), 2))
          .hasMessageContaining("one to manage");
      ModelHandle model = owner.publish(loading);
      assertThat(owner.pullFloats(model.parameter("w"))).containsExactly(1);

      assign(trains, model.parameter("w"), 3); // its stream has been let through from here on
      Parameter file = model.attachments().get("a.py");
      assertThatThrownBy(() -> assign(trains, file, 4)).hasMessageContaining("one to manage");
      assign(loads, file, 5);
      assertThat(owner.pullFloats(model.parameter("w"))).containsExactly(3);
    }
  }

  @Test
  void aReaderGetsNothingOfTheBaseThatALoadBeginsWith(@TempDir Path data) throws Exception {
    var grants = List.of(grant(Permission.READ, "public"));
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient owner = connect(server, BearerToken.of(open.access().init(false)));
        TensorholdClient reader =
            connect(server, BearerToken.of(owner.access().createToken("reader", null, grants)));
        Session session = owner.openSession("load")) {
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("secret");
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
      ModelHandle secret = owner.create(spec.build());
      assign(session, secret.parameter("w"), 7);
      Version base = owner.versions(secret).seal("v1");
      ModelHandle empty = owner.create(ModelSpec.newBuilder().setName("public").build());

      try (NextEdition next =
          owner.versions(empty).nextHashedEdition(spec.setName("public").build(), base)) {
        Parameter weights = next.model().parameter("w");
        assertThat(owner.pullFloats(weights)).containsExactly(7);
        assertThatThrownBy(() -> reader.pullFloats(weights)).hasMessageContaining("no model has");

        owner.delete("secret", false, true);
        Replicas.until(
            "the end of flattening",
            () ->
                owner.status(false).values().stream()
                    .allMatch(one -> one.getControllerWorkCount() == 0));
        assertThatThrownBy(() -> reader.pullFloats(weights)).hasMessageContaining("no model has");
      }
    }
  }
}
