package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Path;
import org.apache.ratis.protocol.ClientId;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class RefusedGroupTest {
  /** As when the files of a former replica can't be deleted now. It takes a race to stay. */
  @Test
  void groupThatGetsNoStateMachineCanBeAddedAgain(@TempDir Path directory) throws IOException {
    try (SingleServerNode node = new SingleServerNode(directory, 1)) {
      RaftServer server = node.node().member(0).getRaftServer();
      RaftGroup group = RaftGroup.valueOf(RaftGroupId.randomId());
      for (int call = 0; call < 2000; call++) {
        var add = GroupManagementRequest.newAdd(ClientId.randomId(), server.getId(), call, group);
        assertThatThrownBy(() -> server.groupManagement(add)).hasMessageContaining("no group of");
        assertThat(server.getGroupIds()).doesNotContain(group.getGroupId());
      }
    }
  }
}
