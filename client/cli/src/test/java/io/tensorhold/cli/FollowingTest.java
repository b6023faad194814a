package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** How soon {@code watch} notices what happens to the name that it follows. */
@ExtendWith(SharedServer.class)
@Tag("long")
class FollowingTest {
  private final TensorholdClient client = SharedServer.client();

  @Test
  @Timeout(30)
  void rollbackIsFollowedWithinSeconds() throws Exception {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("following/undone");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(3);
    ModelHandle model = client.create(spec.build());
    client.versions(model).seal("good");
    FollowingCopy copy = new RollingBack(model, client.versions(model).seal("bad"));
    List<String> seen = new ArrayList<>();
    try (Following following =
        new Following(client, new ModelAt(model, null), null, null, (_, _, _, _) -> copy)) {
      following.follow(1, version -> seen.add(version.getName()));
    }
    assertThat(seen).containsExactly("good");
  }

  /** Rolls its model back at the worst moment: right after the name was checked. */
  private final class RollingBack implements FollowingCopy {
    private final ModelHandle model;
    private final Version present;
    private boolean rolledBack;

    RollingBack(ModelHandle model, Version present) {
      this.model = model;
      this.present = present;
    }

    @Override
    public Version present() {
      return present;
    }

    @Override
    public boolean whole() {
      if (!rolledBack) {
        rolledBack = true;
        var _ = client.rollBack(model, "good", "following/undone-before");
      }
      return true;
    }

    @Override
    public void update(Version now) {}

    @Override
    public Path path() {
      return Path.of("nowhere");
    }
  }
}
