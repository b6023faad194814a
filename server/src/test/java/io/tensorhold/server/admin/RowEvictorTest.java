package io.tensorhold.server.admin;

import static java.util.concurrent.CompletableFuture.failedFuture;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.PendingFlatten;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.shard.ParameterRecords;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.Command.VersionChange.Kind;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.AheadMark;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class RowEvictorTest {
  private static final long ROW = 5;

  private long seq;

  static Model create(ClusterNode node, String name, long base, long version) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    ParameterSpec.Builder rows =
        command
            .getCreateBuilder()
            .getSpecBuilder()
            .setName(name)
            .addParametersBuilder()
            .setName("rows")
            .setDtype(DType.F32);
    rows.getTableBuilder().setDim(1).getEvictionBuilder().setMinNorm(0.1f).setTombstoneSeconds(1);
    if (base != 0) {
      command.getCreateBuilder().getBaseBuilder().setModelId(base).setVersion(version);
    }
    return StoredModel.decode(node.catalog().append(command.build()).join().getModel());
  }

  static long seal(ClusterNode node, Model model) {
    CatalogCommand.Builder seal = CatalogCommand.newBuilder();
    seal.getSealBuilder().setModelId(model.getId()).setName("v");
    long version = node.catalog().append(seal.build()).join().getVersion().getId();
    long table = table(model).id();
    append(
        node, EntryFormat.version(new VersionChange(Kind.SEAL_COMPARING, version, table, table)));
    CatalogCommand.Builder sealed = CatalogCommand.newBuilder();
    sealed.getSealedBuilder().setVersion(version);
    node.catalog().append(sealed.build()).join();
    return version;
  }

  private static ParameterRecord table(Model model) {
    return ParameterRecords.of(model).get(model.getSpec().getParameters(0).getId());
  }

  private static void append(ClusterNode node, byte[] command) {
    node.shard(0).append(LogEntry.of(command)).join();
  }

  private void push(ClusterNode node, Model model, Operation operation, float... values) {
    push(node, model, ROW, operation, values);
  }

  private void push(ClusterNode node, Model model, long key, Operation operation, float... values) {
    append(node, EntryFormat.register(table(model)));
    Tag tag = new Tag(1, ++seq, seq);
    MemorySegment row = MemorySegment.ofArray(values);
    long[] keys = {key};
    append(
        node,
        EntryFormat.step(
            null, new RowPush(tag, operation, table(model).id(), Codec.F32, keys, row)));
  }

  /**
   * A table, a fork that has evicted its row, and a fork of that one. When the first is deleted,
   * the older fork takes over what it reads there before the other does, unless it lacks space.
   */
  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  @org.junit.jupiter.api.Tag("long")
  void evictedRowsDoNotComeBackInForksWhenTombstonesAreRemoved(
      boolean inOrder, @TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model first = create(node, "first", 0, 0);
      push(node, first, Operation.ASSIGN, 1);
      Model fork = create(node, "fork", first.getId(), seal(node, first));
      push(node, fork, Operation.EVICT);
      Model second = create(node, "second", fork.getId(), seal(node, fork));
      CatalogCommand.Builder delete = CatalogCommand.newBuilder();
      delete.getDeleteBuilder().setName("first").setFlatten(true);
      node.catalog().append(delete.build()).join();

      ShardLog shard = node.shard(0);
      List<PendingFlatten> pending = node.catalog().state().pendingFlattens();
      for (PendingFlatten due : inOrder ? pending : pending.reversed()) {
        new FlattenTask(due, node.catalog().state()).work(shard, _ -> () -> {});
        AtomicLong minutes = new AtomicLong(); // one pass for each reading of the clock
        try (RowEvictor _ =
            new RowEvictor(node, 1, () -> 60_000 * minutes.incrementAndGet(), () -> false)) {
          SingleServerNode.until("some passes", () -> minutes.get() > 5);
        }
      }
      assertThat(rows(shard, second)).isZero();
    }
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void flattenedForkStillSharesTheRowsOfParentsThatStay(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model first = create(node, "first", 0, 0);
      push(node, first, 1, Operation.ASSIGN, 1);
      Model fork = create(node, "fork", first.getId(), seal(node, first));
      push(node, fork, 2, Operation.ASSIGN, 1);
      Model second = create(node, "second", fork.getId(), seal(node, fork));
      CatalogCommand.Builder delete = CatalogCommand.newBuilder();
      delete.getDeleteBuilder().setName("fork").setFlatten(true);
      node.catalog().append(delete.build()).join();

      ShardLog shard = node.shard(0);
      new FlattenTask(node.catalog().state().pendingFlattens().getFirst(), node.catalog().state())
          .work(shard, _ -> () -> {});
      assertThat(rows(shard, second)).isEqualTo(2);
      try (RowScan own = shard.state().rows().scanOwn(table(second), 0, Long.MIN_VALUE)) {
        assertThat(own.next()).isOne();
        assertThat(own.key(0)).isEqualTo(2);
      }
    }
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void flattenGoesOnWhereItHasFailed(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model base = create(node, "base", 0, 0);
      long[] keys = LongStream.range(0, 4L * EvictRows.MOST - 100).toArray();
      append(node, EntryFormat.register(table(base)));
      for (int from = 0; from < keys.length; from += 10_000) {
        long[] some = Arrays.copyOfRange(keys, from, Math.min(keys.length, from + 10_000));
        MemorySegment rows = MemorySegment.ofArray(new float[some.length]);
        Tag tag = new Tag(1, ++seq, seq);
        long id = table(base).id();
        append(
            node,
            EntryFormat.step(null, new RowPush(tag, Operation.ASSIGN, id, Codec.F32, some, rows)));
      }
      Model fork = create(node, "fork", base.getId(), seal(node, base));
      CatalogCommand.Builder delete = CatalogCommand.newBuilder();
      delete.getDeleteBuilder().setName("base").setFlatten(true);
      node.catalog().append(delete.build()).join();
      CatalogState catalog = node.catalog().state();
      FlattenTask task = new FlattenTask(catalog.pendingFlattens().getFirst(), catalog);

      for (int attempt = 0; attempt < 4 && !task.done(node.shard(0)); attempt++) {
        AtomicLong checks = new AtomicLong(); // no attempt gets to more than two entries of rows
        var _ =
            catchThrowable(
                () ->
                    task.work(
                        node.shard(0), _ -> () -> Objects.checkIndex(checks.getAndIncrement(), 3)));
      }

      assertThat(task.done(node.shard(0))).isTrue();
      assertThat(rows(node.shard(0), fork)).isEqualTo(keys.length);
    }
  }

  /** The sweep after a deletion may not have ended, and the next one begins with a flush. */
  @Test
  @org.junit.jupiter.api.Tag("long")
  void idleShardWithRowsOfVersionsFlushesAfterItsStart(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "model", 0, 0);
      push(node, model, Operation.ASSIGN, 1);
      long version = seal(node, model);
      push(node, model, Operation.ASSIGN, 2);
      long table = table(model).id();
      append(node, EntryFormat.version(VersionChange.delete(version + 1, table, table)));
      long deleted = node.shard(0).state().appliedIndex();
      SingleServerNode.until("the flush", () -> node.shard(0).state().flushedIndex() >= deleted);
    }
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ShardLog shard = server.node().shard(0);
      shard.fence().join();
      long started = shard.state().appliedIndex();
      assertThat(shard.state().flushedIndex()).isLessThan(started);

      var _ = server.node().align(_ -> true, _ -> true);

      SingleServerNode.until("the flush", () -> shard.state().flushedIndex() >= started);
    }
  }

  /** Each replica would have other rows that are newer than the flush. */
  @Test
  @org.junit.jupiter.api.Tag("long")
  void replicaHasNoChecksumWhileItsRowsAreAheadOfTheFlush(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "m", 0, 0);
      push(node, model, Operation.ASSIGN, 1);
      var next = new AheadMark.Entry(1, node.applied(0) + 2);
      var _ =
          node.measure(
              store -> {
                store.ahead().raise(next);
                return 0;
              });
      assertThat(node.shard(0).checksum().value()).isZero();

      push(node, model, Operation.ASSIGN, 2);
      push(node, model, Operation.ASSIGN, 3);
      assertThat(node.shard(0).checksum().value()).isNotZero();
    }
  }

  /** Or a flatten that waits for disk space would use up all that it is given. */
  @Test
  void rowsThatAForkHasTakenOverAreNotWrittenAgain(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model first = create(node, "first", 0, 0);
      push(node, first, Operation.ASSIGN, 1);
      ParameterRecord fork = table(create(node, "fork", first.getId(), seal(node, first)));
      append(node, EntryFormat.register(fork));
      for (boolean written : List.of(true, false)) {
        append(node, EntryFormat.compare()); // which flushes
        append(node, EntryFormat.takeRows(new TakeRows(fork.id(), new long[] {ROW})));
        assertThat(node.shard(0).state().dirtyBytes() > 0).isEqualTo(written);
      }
    }
  }

  @Test
  void aPassThatIsStoppedEvictsNoRowsThatItHasChosen(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "m", 0, 0);
      push(node, model, Operation.ASSIGN, 0);
      ParameterSpec table = model.getSpec().getParameters(0);
      AtomicBoolean asked = new AtomicBoolean();
      new EvictionPass(node.shard(0), table, 1, 1, false).run(() -> asked.getAndSet(true));
      assertThat(rows(node.shard(0), model)).isOne();
      new EvictionPass(node.shard(0), table, 1, 1, false).run(() -> false);
      assertThat(rows(node.shard(0), model)).isZero();
    }
  }

  @Test
  void tiesAreNotDecidedByTheOrderOfKeys() {
    StepHistogram steps = new StepHistogram(1);
    IntStream.range(0, 4000).forEach(_ -> steps.add(1));
    steps.choose(1000);
    List<Integer> taken = IntStream.range(0, 4000).filter(_ -> steps.takes(1)).boxed().toList();
    assertThat(taken).hasSize(1000).filteredOn(key -> key < 1000).hasSizeBetween(200, 300);
    assertThat(steps.takes(1)).as("a row that came since").isFalse();
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void textsLoseTheirTombstonesAndNoRows(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      ParameterSpec.Builder rows = ParameterSpec.newBuilder().setDtype(DType.F32);
      rows.getTableBuilder().setDim(1);
      CatalogCommand.Builder command = CatalogCommand.newBuilder();
      var spec = command.getCreateBuilder().getSpecBuilder().setName("m");
      spec.addParameters(rows.setName("rows.texts"));
      rows.getTableBuilder().getEvictionBuilder().setTtlSeconds(1).setTombstoneSeconds(1);
      spec.addParameters(rows.setName("rows"));
      Model model = StoredModel.decode(node.catalog().append(command.build()).join().getModel());
      push(node, model, 1, Operation.ASSIGN, 1);
      push(node, model, 2, Operation.ASSIGN, 1);
      push(node, model, 1, Operation.EVICT);
      AtomicLong minutes = new AtomicLong();
      try (RowEvictor _ =
          new RowEvictor(node, 1, () -> 60_000 * minutes.incrementAndGet(), () -> false)) {
        SingleServerNode.until("some passes", () -> minutes.get() > 5);
      }
      try (RowScan stored = node.shard(0).state().rows().scanStored(table(model))) {
        assertThat(stored.next()).isOne();
        assertThat(stored.evicted(0)).isFalse();
      }
    }
  }

  @Test
  void minimumOfRowsIsThoseWithTheMostSteps(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "small", 0, 0);
      int[] steps = {3, 9, 1, 2};
      for (int key = 0; key < steps.length; key++) {
        push(node, model, key, Operation.RESTORE, Float.intBitsToFloat(steps[key]), 0);
      }
      ParameterSpec.Builder spec = model.getSpec().getParameters(0).toBuilder();
      spec.getTableBuilder().getEvictionBuilder().setKeepRows(1);
      new EvictionPass(node.shard(0), spec.build(), 1, 0, false).run(() -> false);
      try (RowScan left = node.shard(0).state().rows().scan(table(model), Long.MIN_VALUE)) {
        assertThat(left.next()).isOne();
        assertThat(left.steps(0)).isEqualTo(9);
      }
    }
  }

  @Test
  @org.junit.jupiter.api.Tag("long")
  void tableThatFailsDoesNotKeepLaterOnesFromTheirTurn(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model failing = create(node, "a", 0, 0);
      Model later = create(node, "b", 0, 0);
      push(node, failing, Operation.ASSIGN, 0);
      push(node, later, Operation.ASSIGN, 0);
      AtomicLong appends = new AtomicLong(); // of a pass: the time, then one for each table
      ShardLog shard =
          intercepted(
              ShardLog.class,
              node.shard(0),
              "append",
              () -> appends.incrementAndGet() == 2 ? failedFuture(new IOException("EIO")) : null);
      ClusterLogs logs = intercepted(ClusterLogs.class, node, "shard", () -> shard);
      LongSupplier clock =
          () -> {
            appends.set(0);
            return 1000;
          };
      try (RowEvictor _ = new RowEvictor(logs, 1, clock, () -> false)) {
        SingleServerNode.until("the later table is empty", () -> rows(shard, later) == 0);
      }
      assertThat(rows(shard, failing)).isOne();
    }
  }

  private static int rows(ShardLog shard, Model model) {
    ParameterRecord table = shard.state().parameter(table(model).id());
    try (RowScan rows = shard.state().rows().scan(table, Long.MIN_VALUE)) {
      return IntStream.generate(rows::next).takeWhile(found -> found > 0).sum();
    }
  }

  /** The real thing, but for calls of a method for which there is another result than null. */
  private static <T> T intercepted(Class<T> type, T real, String name, Supplier<?> results) {
    InvocationHandler calls =
        (_, method, arguments) -> {
          Object result = method.getName().equals(name) ? results.get() : null;
          return result == null ? method.invoke(real, arguments) : result;
        };
    return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, calls));
  }

  /** The catalog's leader may know of a pause. */
  @Test
  void nothingIsEvictedWithoutTheCatalogsLeader(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "small", 0, 0);
      push(node, model, Operation.ASSIGN, 0.01f);
      AtomicLong passes = new AtomicLong();
      Supplier<Future<?>> away =
          () -> failedFuture(new IOException("no leader in pass " + passes.incrementAndGet()));
      CatalogLog catalog = intercepted(CatalogLog.class, node.catalog(), "fence", away);
      ClusterLogs logs = intercepted(ClusterLogs.class, node, "catalog", () -> catalog);
      try (RowEvictor _ = new RowEvictor(logs, 1, () -> 0, () -> false)) {
        SingleServerNode.until("some passes", () -> passes.get() > 3);
      }
      assertThat(rows(node.shard(0), model)).isOne();
    }
  }

  @Test
  void leaderGoesOnFromTheLogsTimeWhateverItsClocksSay(@TempDir Path folder) throws IOException {
    long hour = 3_600_000;
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      var _ = create(node, "small", 0, 0);
      append(node, EntryFormat.time(hour)); // by a host that had woken up in 1970
      AtomicLong passes = new AtomicLong();
      LongSupplier clock = () -> 1000 * hour + passes.incrementAndGet();
      try (RowEvictor _ = new RowEvictor(node, 1, clock, () -> false)) {
        SingleServerNode.until("some passes", () -> passes.get() > 3);
      }
      assertThat(node.shard(0).state().rows().logTime()).isStrictlyBetween(hour, 2 * hour);

      long wall = System.currentTimeMillis();
      assertThat(new LeaderClock(clock).read(node.shard(0), FormatLevel.LEADER_TIME - 1))
          .as("beside earlier releases")
          .isBetween(wall, wall + hour);
    }
  }

  /** Rows of versions are copied as they are evicted, and no push could renew any. */
  @Test
  void nothingIsEvictedWhileTheDiskIsFull(@TempDir Path folder) throws IOException {
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      Model model = create(node, "small", 0, 0);
      push(node, model, Operation.ASSIGN, 0.01f);
      AtomicLong passes = new AtomicLong();
      AtomicBoolean full = new AtomicBoolean(true);
      try (RowEvictor _ = new RowEvictor(node, 1, passes::incrementAndGet, full::get)) {
        SingleServerNode.until("some passes", () -> passes.get() > 3);
        assertThat(rows(node.shard(0), model)).isOne();
        full.set(false);
        SingleServerNode.until("the eviction", () -> rows(node.shard(0), model) == 0);
      }
    }
  }

  /** Those of one entry have to fit the memory and the disk's reserve, with their copies. */
  @Test
  void wideRowsAreEvictedInSeveralEntries(@TempDir Path folder) throws IOException {
    int dim = 4096;
    try (SingleServerNode server = new SingleServerNode(folder, 1)) {
      ClusterNode node = server.node();
      CatalogCommand.Builder command = CatalogCommand.newBuilder();
      ParameterSpec.Builder rows =
          command.getCreateBuilder().getSpecBuilder().setName("m").addParametersBuilder();
      rows.setName("rows").setDtype(DType.F32);
      rows.getTableBuilder().setDim(dim).getEvictionBuilder().setMinNorm(0.1f);
      Model model = StoredModel.decode(node.catalog().append(command.build()).join().getModel());
      append(node, EntryFormat.register(table(model)));
      MemorySegment zeros = MemorySegment.ofArray(new float[200 * dim]);
      for (long first = 0; first < 3200; first += 200) { // 50 MiB
        long[] keys = LongStream.range(first, first + 200).toArray();
        Tag tag = new Tag(1, ++seq, seq);
        RowPush push =
            new RowPush(tag, Operation.ASSIGN, table(model).id(), Codec.F32, keys, zeros);
        append(node, EntryFormat.step(null, push));
      }
      long before = node.shard(0).state().appliedIndex();

      new EvictionPass(node.shard(0), model.getSpec().getParameters(0), 1, 0, false)
          .run(() -> false);

      assertThat(node.shard(0).state().appliedIndex() - before).isEqualTo(2);
      try (RowScan left = node.shard(0).state().rows().scan(table(model), Long.MIN_VALUE)) {
        assertThat(left.next()).isZero();
      }
    }
  }
}
