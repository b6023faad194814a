package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.GetSealedStepsRequest;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.SealedSteps;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.server.FreePort;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.channel.ChannelSettings;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Steps in a cluster that servers of earlier releases may be in. */
class ReversibleStepsTest {
  private static final byte[] PAYLOAD = new byte[16];

  /** The last checksum of the last rank (docs/formats.md), before the latest step with factors. */
  private static final int FROM_END = Long.BYTES + Long.BYTES;

  /**
   * A worker sends a message again when the leader has changed, and the new one may be of an
   * earlier release: it compares the checksum that is in the log with its own.
   */
  @Test
  @Tag("long")
  void messagesHaveTheChecksumsOfEarlierReleases(@TempDir Path folder) throws Exception {
    ByteBuffer steps = steps(folder, true);
    ByteBuffer both = ByteBuffer.allocate(8);
    int one = Crc32c.of(MemorySegment.ofArray(PAYLOAD));
    both.putInt(one).putInt(one).flip();
    long expected = Integer.toUnsignedLong(Crc32c.of(MemorySegment.ofBuffer(both)));
    assertThat(steps.getLong(steps.limit() - FROM_END)).isEqualTo(expected);
  }

  /** The rest grows with ranks × tensors, and would stay in the heap with each version. */
  @Test
  @Tag("long")
  void withoutEarlierReleasesAVersionKeepsOnlyCounters(@TempDir Path folder) throws Exception {
    int counter = 24;
    int counterOfRank = counter + Integer.BYTES + 28;
    ByteBuffer steps = steps(folder, false);
    assertThat(steps.limit()).isEqualTo(counterOfRank + counter + Long.BYTES);
    assertThat(steps.getLong(counterOfRank)).as("whole steps").isOne();
  }

  private static ByteBuffer steps(Path folder, boolean reversible) throws Exception {
    int port = FreePort.find();
    String[] flags = {
      "--shards=1",
      "--memory.budget=32MiB",
      "--data-dir=" + folder,
      "--listen=127.0.0.1:" + port,
      "--raft.listen=127.0.0.1:" + FreePort.find(),
      "--upgrade.reversible=" + reversible
    };
    ManagedChannel channel = ChannelSettings.client("127.0.0.1", port).build();
    try (TensorholdServer server = TensorholdServer.start(ConfigSource.read(flags, Map.of()))) {
      assertThat(server.clusterId()).isNotEmpty();
      return ByteBuffer.wrap(steps(channel).getSteps().toByteArray());
    } finally {
      channel.shutdownNow();
    }
  }

  /** Makes a step of two tensors in one message, and gives what the shard has of it. */
  private static SealedSteps steps(ManagedChannel channel) throws Exception {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder()
            .setName("m")
            .setWorkers(1)
            .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1));
    for (String name : new String[] {"a", "b"}) {
      spec.addParameters(ParameterSpec.newBuilder().setName(name).setDtype(DType.F32).addDims(4));
    }
    Model model =
        CatalogGrpc.newBlockingStub(channel)
            .createModel(CreateModelRequest.newBuilder().setSpec(spec).build());
    JoinModelResponse worker =
        TrainingGrpc.newBlockingStub(channel)
            .joinModel(JoinModelRequest.newBuilder().setModelId(model.getId()).build());
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setSession(worker.getSession())
            .setSeq(1)
            .setAckedBelow(1)
            .setModelId(model.getId())
            .setCatalogIndex(worker.getCatalogIndex())
            .setOperation(Operation.GRADIENT)
            .setStep(1);
    for (ParameterSpec parameter : model.getSpec().getParametersList()) {
      header.addBlocks(
          BlockHeader.newBuilder()
              .setParameterId(parameter.getId())
              .setCodec(Codec.CODEC_F32)
              .setPayloadBytes(PAYLOAD.length));
    }
    CompletableFuture<PushResponse> acked = new CompletableFuture<>();
    StreamObserver<PushRequest> pushes =
        BlocksGrpc.newStub(channel)
            .push(
                new StreamObserver<>() {
                  @Override
                  public void onNext(PushResponse answer) {
                    acked.complete(answer);
                  }

                  @Override
                  public void onError(Throwable failure) {
                    acked.completeExceptionally(failure);
                  }

                  @Override
                  public void onCompleted() {}
                });
    ByteString payload = ByteString.copyFrom(PAYLOAD).concat(ByteString.copyFrom(PAYLOAD));
    pushes.onNext(PushRequest.newBuilder().setHeader(header).setPayload(payload).build());
    assertThat(acked.get(1, TimeUnit.MINUTES).hasError()).isFalse();
    var versions = VersionsGrpc.newBlockingStub(channel);
    Version version =
        versions.sealVersion(
            SealVersionRequest.newBuilder().setModelId(model.getId()).setName("v").build());
    return versions.getSealedSteps(
        GetSealedStepsRequest.newBuilder()
            .setModelId(model.getId())
            .setVersion(version.getId())
            .build());
  }
}
