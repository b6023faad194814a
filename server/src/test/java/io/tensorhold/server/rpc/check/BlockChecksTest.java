package io.tensorhold.server.rpc.check;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.PushHeader;
import org.junit.jupiter.api.Test;

class BlockChecksTest {
  @Test
  void runsOfAbsentBlocksAreNotKept() {
    PushHeader.Builder push = PushHeader.newBuilder().setSeq(3);
    push.addBlocksBuilder().addRuns(1).addRuns(2);
    push.addBlocksBuilder().setAbsent(true);
    PushHeader plain = push.build();
    push.getBlocksBuilder(1).addRuns(1).addRuns(2);

    BlockChecks checks = new BlockChecks(null);
    assertThat(checks.envelope(plain)).isSameAs(plain);
    assertThat(checks.envelope(push.build())).isEqualTo(plain);
  }
}
