package io.tensorhold.server.rpc.push;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.rpc.Code;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.LeadingNode;
import io.tensorhold.server.rpc.call.ManualExecutor;
import io.tensorhold.server.rpc.call.ReadyCall;
import io.tensorhold.server.rpc.call.ResponseMemory;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.StepNeeds;
import java.lang.ref.WeakReference;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Acknowledgements whose blocks are read long after their push was applied. */
class PushPullStreamTest {
  private final Queue<Runnable> tasks = new ArrayDeque<>();
  private final List<PushPullHeader> answers = new ArrayList<>();
  private ShardState replica;

  private WeakReference<PushHeader> acknowledge() {
    ClusterLogs node = LeadingNode.of(() -> replica, () -> 0);
    var traffic = new TrafficCounters();
    var errors = new Errors("", id -> null, traffic);
    var memory = new ResponseMemory(new ManualExecutor(tasks));
    var server =
        new ServiceContext(
            node, null, null, errors, traffic, null, null, null, null, memory, null, null);
    var stream =
        PushPullStream.begin(server, null, new ReadyCall<>(one -> answers.add(one.header())));
    var records = Map.of(1L, new ParameterRecord(1, DType.F32, Codec.F32, 4, 256, null));
    var model =
        new CachedModel(Model.getDefaultInstance(), records, StepNeeds.NONE, ModelHyper.NONE);
    var push =
        PushHeader.newBuilder().addBlocks(BlockHeader.newBuilder().setParameterId(1)).build();
    ((PushPullStream) stream)
        .acknowledge(
            PushResponse.getDefaultInstance(),
            push,
            new ClientPush(model, 0, null, Set.of(), null, 0, 0, null),
            0);
    return new WeakReference<>(push);
  }

  @Test
  void aQueuedAcknowledgementDoesNotKeepTheHeaderOfItsPush() {
    WeakReference<PushHeader> push = acknowledge();
    System.gc();
    assertThat(push.get()).isNull();
    assertThat(tasks).hasSize(1);
  }

  @Test
  void blocksDoNotComeFromAReplicaThatReplacedTheOneWithThePush(@TempDir Path folder) {
    try (var rocks = new RocksDbResources(1 << 20);
        var store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
        var empty = new ShardState(0, store, () -> 1 << 20, Kernels.best())) {
      try (var applied = new ShardState(0, store, () -> 1 << 20, Kernels.best())) {
        replica = applied;
        acknowledge();
      }
      replica = empty;
      tasks.remove().run();
    }
    assertThat(answers.getFirst().getBlocksList()).isEmpty();
    assertThat(answers.getFirst().getAck().getError().getCode()).isEqualTo(Code.UNAVAILABLE_VALUE);
  }
}
