package io.tensorhold.server.rpc;

import io.grpc.BindableService;
import io.grpc.ServerServiceDefinition;
import io.grpc.ServiceDescriptor;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CheckpointRequest;
import io.tensorhold.proto.v1.CheckpointResponse;
import io.tensorhold.proto.v1.EndSessionRequest;
import io.tensorhold.proto.v1.EndSessionResponse;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.BlockChecks;
import io.tensorhold.server.rpc.pull.BlockStream;
import io.tensorhold.server.rpc.pull.PullStream;
import io.tensorhold.server.rpc.push.PushPullStream;
import io.tensorhold.server.rpc.push.PushStream;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.util.TreeSet;

/** The Blocks service over our own marshallers. */
final class BlocksService implements BindableService {
  private final ServiceContext server;
  private final Errors errors;
  private final BlockChecks checks;

  BlocksService(ServiceContext server) {
    this.server = server;
    this.errors = server.errors();
    this.checks = new BlockChecks(server);
  }

  @Override
  public ServerServiceDefinition bindService() {
    // The generated descriptor carries the file that reflection shows; the methods are ours.
    ServiceDescriptor generated = BlocksGrpc.getServiceDescriptor();
    ServiceDescriptor.Builder ours =
        ServiceDescriptor.newBuilder(generated.getName())
            .setSchemaDescriptor(generated.getSchemaDescriptor())
            .addMethod(DataMethods.PULL)
            .addMethod(DataMethods.PULL_EACH)
            .addMethod(DataMethods.PUSH)
            .addMethod(DataMethods.PUSH_PULL)
            .addMethod(DataMethods.CHECKPOINT)
            .addMethod(DataMethods.END_SESSION);
    return ServerServiceDefinition.builder(ours.build())
        .addMethod(DataMethods.PULL, ServerCalls.asyncServerStreamingCall(this::pull))
        .addMethod(DataMethods.PULL_EACH, ServerCalls.asyncBidiStreamingCall(this::pullEach))
        .addMethod(DataMethods.PUSH, ServerCalls.asyncBidiStreamingCall(this::push))
        .addMethod(DataMethods.PUSH_PULL, ServerCalls.asyncBidiStreamingCall(this::pushPull))
        .addMethod(DataMethods.CHECKPOINT, ServerCalls.asyncUnaryCall(this::checkpoint))
        .addMethod(DataMethods.END_SESSION, ServerCalls.asyncUnaryCall(this::endSession))
        .build();
  }

  private void pull(PullRequest request, StreamObserver<Frame<PullHeader>> out) {
    BlockStream.begin(server, checks, request, out);
  }

  private StreamObserver<PullRequest> pullEach(StreamObserver<Frame<PullHeader>> out) {
    return PullStream.ofBlocks(server, checks, out);
  }

  private StreamObserver<Frame<PushHeader>> push(StreamObserver<PushResponse> out) {
    return PushStream.begin(server, checks, DataMethods.PUSH, out);
  }

  private StreamObserver<Frame<PushHeader>> pushPull(StreamObserver<Frame<PushPullHeader>> out) {
    return PushPullStream.begin(server, checks, out);
  }

  private void endSession(EndSessionRequest request, StreamObserver<EndSessionResponse> reply) {
    errors.respondNow(
        reply,
        () -> {
          request.getShardsList().forEach(server::checkShard);
          server.sessions().require(request.getSession(), 0);
          if (!server.disk().refusesWrites()) {
            server
                .writePath()
                .endSession(request.getSession(), new TreeSet<>(request.getShardsList()));
          }
          return EndSessionResponse.getDefaultInstance();
        });
  }

  private void checkpoint(CheckpointRequest request, StreamObserver<CheckpointResponse> reply) {
    errors.respond(
        reply,
        () -> {
          server.checkShard(request.getShard());
          if (server.disk().refusesWrites() && !server.disk().takesCheckpoints()) {
            server.requireDiskSpace(server.node().shard(request.getShard()).leadership());
          }
          CachedModel cached =
              server
                  .node()
                  .catalogCache()
                  .model(request.getModelId(), request.getCatalogIndex(), true);
          return server
              .writePath()
              .checkpoint(
                  cached.model(), request.getShard(), cached.records(), request.getExpectTerm())
              .thenApply(
                  done ->
                      CheckpointResponse.newBuilder()
                          .setLogIndex(done.logIndex())
                          .setBlocks(done.blocks())
                          .setBytes(done.bytes())
                          .build());
        });
  }
}
