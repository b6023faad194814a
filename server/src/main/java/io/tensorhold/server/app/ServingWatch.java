package io.tensorhold.server.app;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.rpc.peer.ClusterClient;
import io.tensorhold.server.rpc.peer.JoinCheck;
import io.tensorhold.wire.channel.TlsIdentity;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Notices that this process will never serve again: Raft has ended in it, its data directory is
 * gone, or the server was removed from its cluster. A removed server hears from no leader, and
 * nobody tells it why, so it asks the others. Nor does a server serve that nobody can find: see
 * {@link OwnAddress}.
 */
final class ServingWatch implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(ServingWatch.class);

  /**
   * Seconds without a leader of the catalog after which the others are asked; elections take less.
   */
  private static final int SILENCE = 3;

  /** Seconds between questions to the others. */
  private static final int PAUSE = 2;

  private final ClusterNode node;
  private final ClusterClient joined;
  private final ClusterSecret secret;
  private final OwnAddress address;
  private final DataDirectory data;
  private final @Nullable TlsIdentity tls;
  private final CompletableFuture<StartFailure> ended = new CompletableFuture<>();
  private final ScheduledExecutorService loop = loop("serving-watch");

  /** Others may take long to answer, and the seconds of silence are counted meanwhile. */
  private final ScheduledExecutorService questions = loop("serving-questions");

  /** Touches no file: it has to go on while the disk hangs. */
  private final ScheduledExecutorService leaderships = loop("leaderships");

  /**
   * Watches a server.
   *
   * @param joined the cluster that it was started to join
   */
  ServingWatch(
      ClusterNode node,
      ClusterClient joined,
      ClusterSecret secret,
      DataDirectory data,
      @Nullable TlsIdentity tls) {
    this.secret = secret;
    this.node = node;
    this.joined = joined;
    this.address = new OwnAddress(node, joined, tls);
    this.data = data;
    this.tls = tls;
  }

  private static ScheduledExecutorService loop(String name) {
    return Executors.newSingleThreadScheduledExecutor(
        Thread.ofPlatform().name(name).daemon().factory());
  }

  void start() {
    var _ =
        leaderships.scheduleWithFixedDelay(
            () -> attempt(node::checkLeaderships), 1, 1, TimeUnit.SECONDS);
    var _ = loop.scheduleWithFixedDelay(() -> attempt(this::check), 1, 1, TimeUnit.SECONDS);
    var _ =
        questions.scheduleWithFixedDelay(
            () -> attempt(this::askOthers), 1, PAUSE, TimeUnit.SECONDS);
  }

  /** Completes when the server can't serve any more, with the cause and what to do. */
  CompletableFuture<StartFailure> ended() {
    return ended;
  }

  private static void attempt(Runnable look) {
    try {
      look.run();
    } catch (RuntimeException e) {
      log.error("the server does not know whether it can serve; it looks again", e);
    }
  }

  private void check() {
    StartFailure loss = data.loss();
    if (loss != null) {
      ended.complete(loss);
      return;
    }
    if (node.hasEnded()) {
      ended.complete(
          new StartFailure(
              "Raft has ended in this process after an error that the log names; start it again"));
      return;
    }
    if (node.hasLostCatalog()) {
      ended.complete(
          new StartFailure(
              "its replica of the catalog has ended after an error that the log names; start it again"));
      return;
    }
    node.listenToCatalog();
    data.raiseFormat(node.catalog().state().formatLevel());
  }

  private void askOthers() {
    if (node.secondsWithoutCatalog() < SILENCE) {
      address.announce().ifPresent(ended::complete);
      return;
    }
    ClusterMap own = node.catalog().state().map();
    boolean removed =
        own.getServersCount() == 0
            ? refusedBy(joined)
            : own.getServersList().stream()
                .anyMatch(
                    other -> !other.getId().equals(node.me().getId()) && removedBy(own, other));
    if (removed) {
      ended.complete(StartFailure.unwanted(JoinCheck.removed(node.me().getId())));
    }
  }

  /**
   * Whether others no longer know this server as a member. A server that nobody answered at its
   * start knows no others but those that it joined: only a leader says which entries of its log are
   * committed.
   */
  private boolean refusedBy(ClusterClient others) {
    try {
      secret.expect(others.rejoin(node.me(), node.clusterId()));
      return false;
    } catch (Refusal e) {
      return e.details().containsKey("removed");
    }
  }

  /**
   * Whether another server leads the catalog, and this one is not in it. Its map may be older than
   * what it has just been elected to lead, so it is asked to make sure.
   */
  private boolean removedBy(ClusterMap own, Server other) {
    try {
      ClusterClient leader = new ClusterClient(List.of(other.getAddress()), tls);
      ClusterMap map = leader.map();
      return map.getClusterId().equals(own.getClusterId())
          && map.getCatalogLeader().equals(other.getId())
          && ClusterClient.address(map, node.me().getId()) == null
          && refusedBy(leader);
    } catch (Refusal silent) {
      return false;
    }
  }

  @Override
  public void close() {
    loop.shutdownNow();
    questions.shutdownNow();
    leaderships.shutdownNow();
  }
}
