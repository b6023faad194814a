package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.wire.ShardHash;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

@Tag("long")
class ControllerTest {
  private final ClusterSecret secret = new ClusterSecret(false);

  private static void delete(ClusterNode node, String name) {
    CatalogCommand.Builder delete = CatalogCommand.newBuilder();
    delete.getDeleteBuilder().setName(name).setFlatten(true);
    node.catalog().append(delete.build()).join();
  }

  private ClusterSurvey survey(ClusterNode node) {
    secret.follow(node.catalog().state());
    return new ClusterSurvey(
        node,
        nobody -> {
          throw new IOException("there is no other server");
        },
        secret,
        () -> false);
  }

  private Controller controller(ClusterNode node, ClusterSurvey survey, LongSupplier space) {
    return new Controller(node, survey, new FullDisk(node, survey, space, 0), secret);
  }

  /** Adds a member to the catalog that only the survey's poll stands for. */
  static void addServer(ClusterNode node) {
    Server.Builder other = Server.newBuilder().setId("x").setAddress("x:1").setRaftAddress("x:2");
    node.catalog().append(CatalogCommand.newBuilder().setJoin(other).build()).join();
  }

  @Test
  void diskIsWatchedWhileARoundWaits(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      secret.follow(node.catalog().state());
      CompletableFuture<Void> waits = new CompletableFuture<>();
      CompletableFuture<Void> goesOn = new CompletableFuture<>();
      AtomicLong looks = new AtomicLong();
      ClusterSurvey survey =
          new ClusterSurvey(
              node,
              _ -> {
                waits.complete(null);
                goesOn.join();
                throw new IOException("silent");
              },
              secret,
              () -> looks.incrementAndGet() < 0);
      addServer(node);
      try (Controller controller = controller(node, survey, () -> 1L << 30)) {
        controller.start();
        waits.join();
        long before = looks.get();
        SingleServerNode.until("looks at the disk", () -> looks.get() > before + 10);
        goesOn.complete(null);
      }
    }
  }

  @Test
  void modelsAreFreedWhileAForkIsFlattened(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      CatalogState catalog = node.catalog().state();
      Model base = RowEvictorTest.create(node, "base", 0, 0);
      var _ = RowEvictorTest.create(node, "fork", base.getId(), RowEvictorTest.seal(node, base));
      Model other = RowEvictorTest.create(node, "other", 0, 0);
      delete(node, "base");
      CompletableFuture<Void> flattening = new CompletableFuture<>();
      CompletableFuture<Long> space = new CompletableFuture<>();
      LongSupplier slow =
          () -> {
            flattening.complete(null);
            return space.join();
          };
      try (Controller controller = controller(node, survey(node), slow)) {
        controller.start();
        flattening.join();

        delete(node, "other");

        SingleServerNode.until(
            "the other model to be freed", () -> catalog.byId(other.getId()) == null);
        space.complete(1L << 30);
        SingleServerNode.until("the base to be freed", () -> catalog.byId(base.getId()) == null);
      }
    }
  }

  @Test
  void forkWaitsForDiskSpaceWhileOtherModelsAreFreed(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      CatalogState catalog = node.catalog().state();
      Model base = RowEvictorTest.create(node, "base", 0, 0);
      var _ = RowEvictorTest.create(node, "fork", base.getId(), RowEvictorTest.seal(node, base));
      Model other = RowEvictorTest.create(node, "other", 0, 0);
      delete(node, "base");
      delete(node, "other");
      AtomicLong space = new AtomicLong(-1);
      ClusterSurvey survey = survey(node);
      try (Controller controller = controller(node, survey, space::get)) {
        controller.start();
        SingleServerNode.until(
            "the other model to be freed", () -> catalog.byId(other.getId()) == null);
        assertThat(
                new FlattenTask(catalog.pendingFlattens().getFirst(), catalog).done(node.shard(0)))
            .isFalse();
        SingleServerNode.until(
            "a report", () -> survey.work().toString().contains("lack of disk space"));

        space.set(1 << 30);
        SingleServerNode.until("the base to be freed", () -> catalog.byId(base.getId()) == null);
      }
    }
  }

  @Test
  void forkThatCantReadItsBaseDoesNotHoldUpLaterOnes(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model base = RowEvictorTest.create(node, "base", 0, 0);
      long version = RowEvictorTest.seal(node, base);
      var _ = RowEvictorTest.create(node, "first", base.getId(), version);
      var _ = RowEvictorTest.create(node, "second", base.getId(), version);
      delete(node, "base");
      List<CleanupTask> tasks = survey(node).tasks();
      AtomicBoolean first = new AtomicBoolean(true);
      LongSupplier failsOnce =
          () -> {
            if (first.getAndSet(false)) {
              throw new StoreException("a row is damaged");
            }
            return 1L << 30;
          };
      try (CleanupJobs jobs =
          new CleanupJobs(node, new FullDisk(node, survey(node), failsOnce, 0))) {
        assertThat(jobs.work(List.of(0), tasks))
            .singleElement()
            .asString()
            .contains("first", "a row is damaged");
        assertThat(jobs.work(List.of(0), tasks)).as("it is not tried again at once").hasSize(1);
      }

      assertThat(tasks).extracting(task -> task.done(node.shard(0))).containsExactly(false, true);
    }
  }

  @Test
  void flattenedTensorIsKnownOnlyToTheShardOfItsBlock(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 2)) {
      ClusterNode node = server.node();
      CatalogCommand.Builder create = CatalogCommand.newBuilder();
      var spec = create.getCreateBuilder().getSpecBuilder().setName("base");
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
      long id = node.catalog().append(create.build()).join().getModel().getId();
      Model base = Objects.requireNonNull(node.catalog().state().byId(id)).inspect(model -> model);
      spec.setName("fork");
      create
          .getCreateBuilder()
          .getBaseBuilder()
          .setModelId(id)
          .setVersion(RowEvictorTest.seal(node, base));
      node.catalog().append(create.build()).join();
      delete(node, "base");
      CleanupTask flatten = survey(node).tasks().getFirst();
      int home = ShardHash.shard(base.getSpec().getParameters(0).getId(), 0, 2);
      assertThat(flatten.done(node.shard(home))).isFalse();
      assertThat(flatten.done(node.shard(1 - home))).isTrue();
    }
  }

  @Test
  void unreadVersionsOfADeletedModelShareAnEntry(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ShardLog shard = server.node().shard(0);
      ParameterIds ids = ParameterIds.of(RowEvictorTest.create(server.node(), "base", 0, 0));
      for (long version = 1; version <= 20; version++) {
        byte[] seal = EntryFormat.version(VersionChange.seal(version, ids.first(), ids.last()));
        shard.append(LogEntry.of(seal)).join();
      }
      long before = shard.state().appliedIndex();

      new UnreadVersions("base", ids, Set.of(7L)).work(shard, _ -> () -> {});

      assertThat(shard.state().seals(ids.first())).containsOnlyKeys(7L);
      assertThat(shard.state().appliedIndex() - before).isLessThan(5); // some are Ratis's own
    }
  }

  /** Each call for the status asks for the tasks. */
  @Test
  void forkIsDecodedOnceWhileItIsFlattened(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model base = RowEvictorTest.create(node, "base", 0, 0);
      var _ = RowEvictorTest.create(node, "fork", base.getId(), RowEvictorTest.seal(node, base));
      delete(node, "base");
      ClusterSurvey survey = survey(node);
      CleanupTask flatten = survey.tasks().getFirst();
      assertThat(survey.tasks().getFirst()).isInstanceOf(FlattenTask.class).isSameAs(flatten);

      delete(node, "fork");
      assertThat(survey.tasks()).doesNotContain(flatten);
    }
  }

  /** Flattens may wait for the very space that the version takes. */
  @Test
  void versionIsFreedWhileManyForksWait(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model base = RowEvictorTest.create(node, "base", 0, 0);
      long version = RowEvictorTest.seal(node, base);
      for (int i = 0; i < 2 * CleanupTask.AT_ONCE; i++) {
        var _ = RowEvictorTest.create(node, "fork" + i, base.getId(), version);
      }
      delete(node, "base");
      Model other = RowEvictorTest.create(node, "other", 0, 0);
      var _ = RowEvictorTest.seal(node, other);
      CatalogCommand.Builder drop = CatalogCommand.newBuilder();
      drop.getDropVersionBuilder().setModelId(other.getId()).setName("v");
      node.catalog().append(drop.build()).join();

      assertThat(survey(node).tasks().getLast()).isInstanceOf(CleanupTask.FreeingVersion.class);
    }
  }
}
