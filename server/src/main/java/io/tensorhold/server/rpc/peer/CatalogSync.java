package io.tensorhold.server.rpc.peer;

import io.grpc.ManagedChannel;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.sealing.SealRequest;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Has the other servers apply the catalog's latest changes. Otherwise a follower learns only with
 * the next heartbeat that an entry is committed, and checks pushes against the former state.
 */
public final class CatalogSync {
  private static final Logger logger = LoggerFactory.getLogger(CatalogSync.class);

  /** Less than the SDKs wait for an attempt. */
  private static final int SECONDS = 3;

  private final ClusterLogs node;
  private final Executor executor;
  private final ClusterSurvey survey;
  private final PeerCalls calls;

  /** For a server that may lead the catalog. */
  public CatalogSync(ServiceContext server, ClusterSurvey survey, PeerCalls calls) {
    this.node = server.node();
    this.executor = server.executor();
    this.survey = survey;
    this.calls = calls;
  }

  /** Completes when all servers that respond have applied what was acknowledged; never fails. */
  public CompletableFuture<Void> awaitOthers() {
    Set<String> silent = survey.unreachable().keySet();
    return CompletableFuture.allOf(
        node.catalog().state().map().getServersList().stream()
            .filter(one -> !one.getId().equals(node.me().getId()) && !silent.contains(one.getId()))
            .map(one -> CompletableFuture.runAsync(() -> await(one), executor))
            .toArray(CompletableFuture[]::new));
  }

  private void await(Server server) {
    try {
      ManagedChannel channel = calls.channel(Address.of(server.getAddress()));
      try {
        var _ =
            SealingGrpc.newBlockingStub(channel)
                .withDeadlineAfter(SECONDS, TimeUnit.SECONDS)
                .prepare(SealRequest.newBuilder().setClusterId(node.clusterId()).build());
      } finally {
        channel.shutdownNow();
      }
    } catch (RuntimeException e) {
      logger.info(
          "server {} may lack the catalog's last change: {}", server.getId(), e.getMessage());
    }
  }
}
