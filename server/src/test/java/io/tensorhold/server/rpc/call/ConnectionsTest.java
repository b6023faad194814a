package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.rpc.call.Connections.Connection;
import io.tensorhold.wire.BearerToken;
import org.junit.jupiter.api.Test;

class ConnectionsTest {
  @Test
  void longTokensAreNotKept() {
    Connection connection = new Connection(Runnable::run);
    String token = BearerToken.random();
    assertThat(connection.sha256(token)).isSameAs(connection.sha256(token));
    String other = token.repeat(100);
    assertThat(connection.sha256(other))
        .isEqualTo(connection.sha256(other))
        .isNotSameAs(connection.sha256(other));
  }
}
