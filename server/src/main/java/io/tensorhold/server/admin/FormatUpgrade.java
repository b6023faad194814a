package io.tensorhold.server.admin;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.CatalogLog;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Collectors;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Raises the cluster's {@link FormatLevel} once all servers accept a higher one. Used by the
 * catalog's leader.
 */
final class FormatUpgrade {
  private static final Logger log = LoggerFactory.getLogger(FormatUpgrade.class);

  private final CatalogLog catalog;
  private final ClusterSurvey survey;
  private final ClusterSecret secret;

  /** For a cluster without a secret. One that this server has received can be any caller's. */
  private final ByteString drawn = ClusterSecret.draw();

  FormatUpgrade(CatalogLog catalog, ClusterSurvey survey, ClusterSecret secret) {
    this.catalog = catalog;
    this.survey = survey;
    this.secret = secret;
  }

  /**
   * Polls all servers, and raises the level if they allow it. A cluster of the first release has no
   * secret: one is drawn, and sent to each server in this poll.
   *
   * @return what keeps the cluster from the latest level; empty if nothing does, or only servers
   *     that don't answer
   */
  Optional<String> advance() {
    int present = catalog.state().formatLevel();
    boolean first = !secret.required();
    if (first) {
      secret.give(drawn, present);
    }
    List<Server> servers = catalog.state().map().getServersList();
    Map<String, PeerStatus> answers = survey.reports();
    int accepted =
        answers.values().stream()
            .mapToInt(PeerStatus::formatLevel)
            .reduce(FormatLevel.LATEST, Math::min);
    if (accepted > present && answers.size() == servers.size()) {
      CatalogCommand.Upgrade.Builder upgrade =
          CatalogCommand.Upgrade.newBuilder()
              .setFormatLevel(accepted)
              .setSecret(first ? drawn : secret.value());
      catalog.append(CatalogCommand.newBuilder().setUpgrade(upgrade).build()).join();
      log.info(
          "all servers can read format level {}: those of earlier releases are refused from now on",
          accepted);
    }
    String behind =
        servers.stream()
            .filter(server -> answers.containsKey(server.getId()))
            .filter(server -> answers.get(server.getId()).formatLevel() < FormatLevel.LATEST)
            .map(Server::getAddress)
            .collect(Collectors.joining(", "));
    return behind.isEmpty()
        ? Optional.empty()
        : Optional.of(
            "upgrade: the cluster keeps to what an earlier release can read, for %s: upgrade it, or restart it without upgrade.reversible"
                .formatted(behind));
  }
}
