package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.raft.ReplicaSpace;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/**
 * When the catalog's leader raises the format level of a cluster that an earlier release created.
 */
class FormatUpgradeTest {
  private static final String ME = "s1";

  private final LocalCatalog catalog = new LocalCatalog();

  /** Levels that the other servers accept, by id; those that are missing don't answer. */
  private final Map<String, Integer> accepted = new HashMap<>();

  private static Server server(String id) {
    return Server.newBuilder().setId(id).setAddress(id + ":1").setRaftAddress(id + ":2").build();
  }

  private FormatUpgrade upgrade(boolean reversible) {
    ClusterSecret secret = new ClusterSecret(reversible);
    secret.follow(catalog.state());
    ClusterSurvey survey =
        new ClusterSurvey(catalog.server(server(ME)), this::poll, secret, () -> false);
    return new FormatUpgrade(catalog, survey, secret);
  }

  private PeerStatus poll(Server server) throws IOException {
    Integer level = accepted.get(server.getId());
    if (level == null) {
      throw new IOException("silent");
    }
    return new PeerStatus(
        Server.getDefaultInstance(), List.of(), level, false, new ReplicaSpace(0, 0), false);
  }

  /** As the first release logs it. */
  @BeforeEach
  void found() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getFoundBuilder().setClusterId("c").setServer(server(ME));
    catalog.append(command.build()).join();
    for (String id : List.of("s2", "s3")) {
      catalog.append(CatalogCommand.newBuilder().setJoin(server(id)).build()).join();
      accepted.put(id, FormatLevel.LATEST);
    }
  }

  @Test
  void levelIsRaisedWhenAllServersAcceptIt() {
    assertThat(upgrade(false).advance()).isEmpty();
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.LATEST);
    assertThat(catalog.state().secret()).hasSize(ClusterSecret.BYTES);
  }

  @Test
  void levelIsThatOfTheEarliestReleaseAndTheUpgradeWaitsForIt() {
    accepted.put("s2", FormatLevel.RELEASE_0_1);
    assertThat(upgrade(false).advance()).get().asString().contains("for s2:1:");
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.RELEASE_0_1);

    accepted.put("s2", FormatLevel.RELEASE_0_2);
    assertThat(upgrade(false).advance()).get().asString().contains("for s2:1:");
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.RELEASE_0_2);
    var secret = catalog.state().secret();

    accepted.put("s2", FormatLevel.LATEST);
    assertThat(upgrade(false).advance()).isEmpty();
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.LATEST);
    assertThat(catalog.state().secret()).isEqualTo(secret);
  }

  /** It may run any release when it comes back. */
  @Test
  void levelStaysWhileAServerDoesNotAnswer() {
    accepted.remove("s3");
    assertThat(upgrade(false).advance()).isEmpty();
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.RELEASE_0_1);
  }

  @Test
  void reversibleLeaderKeepsTheLevel() {
    accepted.put("s2", FormatLevel.RELEASE_0_2);
    accepted.put("s3", FormatLevel.RELEASE_0_2);
    assertThat(upgrade(true).advance()).get().asString().contains("for s1:1, s2:1, s3:1:");
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.RELEASE_0_1);

    var _ = upgrade(false).advance();
    accepted.replaceAll((id, level) -> FormatLevel.LATEST);
    assertThat(upgrade(true).advance()).get().asString().contains("for s1:1:");
    assertThat(catalog.state().formatLevel()).isEqualTo(FormatLevel.RELEASE_0_2);
  }

  /** Until the catalog has a secret, a server takes one from whoever polls it. */
  @Test
  void aSecretThatTheLeaderWasGivenDoesNotBecomeTheClusters() {
    ByteString strangers = ClusterSecret.draw();
    ClusterSecret secret = new ClusterSecret(false);
    secret.follow(catalog.state());
    secret.give(strangers, FormatLevel.RELEASE_0_2);
    ClusterSurvey survey =
        new ClusterSurvey(
            catalog.server(server(ME)),
            other -> {
              secret.give(strangers, FormatLevel.RELEASE_0_2);
              return poll(other);
            },
            secret,
            () -> false);
    assertThat(new FormatUpgrade(catalog, survey, secret).advance()).isEmpty();
    assertThat(catalog.state().secret()).hasSize(ClusterSecret.BYTES).isNotEqualTo(strangers);
  }
}
