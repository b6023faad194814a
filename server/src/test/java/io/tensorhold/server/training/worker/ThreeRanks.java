package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.LocalCatalog;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.BeforeEach;

/** A catalog with a model of three ranks, its {@link Workers}, and a clock that tests move. */
abstract class ThreeRanks {
  static final int RANKS = 3;
  static final long PATIENCE = TimeUnit.SECONDS.toNanos(30);

  final LocalCatalog catalog = new LocalCatalog();
  long now;
  final Workers workers = new Workers(catalog, () -> now);
  long model;

  CatalogReply apply(CatalogCommand.Builder command) {
    return catalog.append(command.build()).join();
  }

  @BeforeEach
  void createModel() {
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setSecret(ClusterSecret.draw());
    apply(upgrade);
    model = create("m");
  }

  void raiseFormatLevel(int level) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getUpgradeBuilder().setSecret(catalog.state().secret()).setFormatLevel(level);
    apply(command);
  }

  long create(String name) {
    return create(name, Consistency.BSP);
  }

  long create(String name, Consistency consistency) {
    CatalogCommand.Builder create = CatalogCommand.newBuilder();
    create
        .getCreateBuilder()
        .getSpecBuilder()
        .setName(name)
        .setConsistency(consistency)
        .setStaleness(consistency == Consistency.SSP ? 2 : 0)
        .setWorkers(RANKS);
    return apply(create).getModel().getId();
  }

  long join(int rank) {
    return join(rank, 3_600_000);
  }

  long join(int rank, int leaseMillis) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getJoinModelBuilder().setModelId(model).setRank(rank).setLeaseMs(leaseMillis);
    command.setNewSession(catalog.state().newSession(1));
    return apply(command).getJoined().getSession();
  }

  /** Joins as a load does. */
  long joinAlone() {
    JoinModelRequest.Builder request = JoinModelRequest.newBuilder().setModelId(model);
    return workers.join(request.setAlone(true).build(), 1, "").join().getSession();
  }

  void end(long session, boolean finished) {
    workers.end(session, finished, 0).join();
  }

  void pass(int seconds) {
    workers.sweep(); // notes who is gone
    now += TimeUnit.SECONDS.toNanos(seconds);
    workers.sweep();
  }

  /** Those that steps are made without under PROCEED. */
  Set<Integer> gone() {
    return workers.gone(model, true, PATIENCE);
  }

  Set<Integer> finished() {
    return workers.gone(model, false, PATIENCE);
  }

  JoinModelResponse joinAnyRank(int process) {
    JoinModelRequest.Builder request = JoinModelRequest.newBuilder().setModelId(model);
    return workers
        .join(request.setLabel("pid " + process).setProcess(process).build(), 1, "")
        .join();
  }
}
