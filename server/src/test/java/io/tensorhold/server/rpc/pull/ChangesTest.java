package io.tensorhold.server.rpc.pull;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.ScanRowsHeader;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.rpc.call.BoundedExecutor;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.LeadingNode;
import io.tensorhold.server.rpc.call.ReadyCall;
import io.tensorhold.server.rpc.call.ResponseMemory;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.RowChecks.CheckedPull;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Responses that are much smaller than what is read for them. */
class ChangesTest {
  private static final ParameterRecord TENSOR =
      new ParameterRecord(1, DType.F32, Codec.F32, 256, 256, null);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          2,
          DType.F32,
          Codec.F32,
          0,
          256,
          null,
          new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));

  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private ShardStore store;
  private ShardState state;
  private long seq;

  @BeforeEach
  void start(@TempDir Path folder) {
    store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
    state = new ShardState(0, store, () -> 8 << 20, Kernels.best());
    apply(LogEntry.of(EntryFormat.register(TENSOR)));
    apply(LogEntry.of(EntryFormat.register(TABLE)));
  }

  @AfterEach
  void stop() {
    state.close();
    store.close();
    rocks.close();
  }

  private void apply(LogEntry entry) {
    state.apply(1, state.appliedIndex() + 1, entry.pieces());
    entry.release();
  }

  private static MemorySegment ones(int count, int length) {
    float[] values = new float[length];
    Arrays.fill(values, 0, count, 1);
    return MemorySegment.ofArray(new byte[Float.BYTES * length])
        .copyFrom(MemorySegment.ofArray(values));
  }

  private void changeRows(long... keys) {
    var tag = new Push.Tag(1, ++seq, 1);
    var values = ones(keys.length, keys.length);
    apply(LogEntry.of(null, new RowPush(tag, Push.Operation.ADD, 2, Codec.F32, keys, values)));
  }

  @Test
  void slowScanReportsProgressWhileItSkipsRows() {
    changeRows(LongStream.range(0, 1000).toArray());
    var request = ScanRowsRequest.newBuilder().setSince(state.appliedIndex()).build();
    changeRows(511, 512);
    var traffic = new TrafficCounters();
    var errors = new Errors("", id -> null, traffic);
    var memory = new ResponseMemory(new BoundedExecutor(Runnable::run));
    var node = LeadingNode.of(() -> state, () -> 1);
    var server =
        new ServiceContext(
            node, null, null, errors, traffic, null, null, null, null, memory, null, Runnable::run);
    AtomicLong now = new AtomicLong();
    var slots = new ScanSlots(1, () -> now.addAndGet(RowScanStream.MESSAGE_NANOS));
    var checked = new CheckedPull(TABLE, Codec.F32, new long[0]);
    List<ScanRowsHeader> sent = new CopyOnWriteArrayList<>();
    new RowScanStream(
            server, request, checked, slots, new ReadyCall<>(one -> sent.add(one.header())))
        .start();
    SingleServerNode.until("the end", () -> !sent.isEmpty() && memory.claimed() == 0);
    assertThat(sent).map(ScanRowsHeader::getLast).containsExactly(255L, 511L, 767L, Long.MAX_VALUE);
    assertThat(sent).flatMap(ScanRowsHeader::getKeysList).containsExactly(511L, 512L);
  }

  @Test
  void scanIsAmortizedAfterHalfOfTheDirtyRows() {
    changeRows(LongStream.range(0, 1000).toArray());
    try (var scan = state.rows().changes(TABLE, 0, 0, state.appliedIndex())) {
      assertThat(scan.nextPage()).isZero();
      assertThat(scan.isAmortized()).isFalse();
      assertThat(scan.nextPage()).isZero();
      assertThat(scan.isAmortized()).isTrue();
    }
  }

  @Test
  void messageRetainsABlockOnlyIfItIsSentWhole() {
    apply(LogEntry.of(EntryFormat.version(VersionChange.seal(1, 1, 2))));
    for (int changed : new int[] {1, 256}) {
      var parts = List.of(new BlockPush.Part(1, 0, Codec.F32, 1024, new int[0]));
      var tags = List.of(new Push.Tag(1, ++seq, 1));
      apply(LogEntry.of(null, new BlockPush(tags, Push.Operation.ADD, parts, ones(changed, 256))));
      BlockBuffer cached = state.read(TENSOR, 0);
      cached.release();
      BlockBatch message = new BlockBatch(PullRequest.newBuilder().setSince(1).build());
      message.add(state, TENSOR, 0, null);
      assertThat(message.bytes()).isEqualTo((long) changed * Float.BYTES);
      assertThat(cached.shared()).isEqualTo(changed == 256);
      message.release();
      assertThat(cached.shared()).isFalse();
    }
  }
}
