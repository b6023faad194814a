package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.ModelSpec;
import org.junit.jupiter.api.Test;

class SnapshotTest {
  private static final int ENTRIES = 10_000;

  @Test
  void anAliasCountsLikeATensor() {
    ModelSpec.Builder spec = ModelSpec.newBuilder();
    for (int i = 0; i < ENTRIES; i++) {
      spec.addAliasesBuilder().setName("a" + i).setOf("w");
    }
    assertThat(Snapshot.heapBytes(spec.build())).isGreaterThan(1000L * ENTRIES);
  }

  @Test
  void shortEntriesCountWithTheirObjects() {
    ModelSpec.Builder spec = ModelSpec.newBuilder();
    for (int i = 0; i < ENTRIES; i++) {
      spec.putMetadata(Integer.toString(i), "").addFilesBuilder();
    }
    assertThat(Snapshot.heapBytes(spec.build())).isGreaterThan(200L * ENTRIES);
  }
}
