package io.tensorhold.server.rpc;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerCallExecutorSupplier;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CheckpointRequest;
import io.tensorhold.proto.v1.CheckpointResponse;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.rpc.access.AccessControl;
import io.tensorhold.server.rpc.access.AuditLog;
import io.tensorhold.server.rpc.call.Connections;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.FairExecutor;
import io.tensorhold.server.rpc.call.OpenCalls;
import io.tensorhold.server.rpc.guard.CallGuard;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TokenHeader;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Calls count against the limit of open calls wherever they wait, also after a cancellation. */
@Timeout(20)
class WaitingCallsTest {
  private static final String REFUSED = "open calls from your address";
  private static final long FUTURE_INDEX = 1L << 40;

  private final LocalCatalog catalog = new LocalCatalog();
  private final TrafficCounters traffic = new TrafficCounters();
  private final Errors errors = new Errors("", id -> null, traffic);
  private final CompletableFuture<CheckpointResponse> result = new CompletableFuture<>();
  private final CompletableFuture<Call> begun = new CompletableFuture<>();
  private final CompletableFuture<Void> cancelled = new CompletableFuture<>();
  private final BlockingQueue<Status> ended = new LinkedBlockingQueue<>();
  private volatile Executor threads = Thread::startVirtualThread;
  private AccessControl access;
  private io.grpc.Server server;
  private ManagedChannel channel;

  @BeforeEach
  void start(@TempDir Path data) throws IOException {
    access =
        new AccessControl(
            catalog,
            new CatalogCache(catalog),
            data.resolve("closed"),
            () -> false,
            new AuditLog("waiting-calls"),
            new StoredRows(catalog.server(Server.getDefaultInstance())));
    var builder =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    Connections.install(
        builder,
        new FairExecutor(Thread::startVirtualThread, 1, 1),
        traffic,
        new OpenCalls(1200 << 10),
        null);
    builder.callExecutor(
        new ServerCallExecutorSupplier() {
          @Override
          public <Q, A> Executor getExecutor(ServerCall<Q, A> call, Metadata headers) {
            return Call.current().heap().admit(headers, threads);
          }
        });
    CallGuard guard =
        new CallGuard(errors, Set.of(DataMethods.PULL.getFullMethodName()), traffic, access);
    server = builder.addService(guard.on(this::service)).build().start();
    channel =
        ChannelSettings.client("127.0.0.1", server.getPort())
            .intercept(new TokenHeader(BearerToken.of("operator")))
            .build();
  }

  @AfterEach
  void stop() {
    catalog.awaited.complete(null);
    channel.shutdownNow();
    server.shutdownNow();
    access.close();
  }

  private ServerServiceDefinition service() {
    return ServerServiceDefinition.builder(BlocksGrpc.SERVICE_NAME)
        .addMethod(DataMethods.PULL, ServerCalls.asyncServerStreamingCall((_, out) -> watch(out)))
        .addMethod(
            DataMethods.PUSH,
            (call, _) -> {
              call.request(1);
              return new ServerCall.Listener<>() {};
            })
        .addMethod(
            DataMethods.CHECKPOINT,
            ServerCalls.asyncUnaryCall(
                (_, out) -> {
                  watch(out);
                  errors.respond(out, () -> result);
                }))
        .build();
  }

  private void watch(StreamObserver<?> out) {
    ((ServerCallStreamObserver<?>) out).setOnCancelHandler(() -> cancelled.complete(null));
    begun.complete(Call.current());
  }

  private void enforceAccess() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command
        .getChangeAccessBuilder()
        .getInitBuilder()
        .getTokenBuilder()
        .setSha256(ByteString.copyFrom(BearerToken.sha256("operator")));
    assertThat(catalog.append(command.build()).join().hasRefused()).isFalse();
  }

  /** Fields whose objects fit the limit once, and not twice. */
  private static UnknownFieldSet heavy() {
    UnknownFieldSet.Builder fields = UnknownFieldSet.newBuilder();
    for (int number = 100; number < 1200; number++) {
      fields.mergeVarintField(number, 0);
    }
    return fields.build();
  }

  private static PullRequest pull() {
    return PullRequest.newBuilder()
        .setModelId(9)
        .setCatalogIndex(FUTURE_INDEX)
        .setUnknownFields(heavy())
        .build();
  }

  private <Q> ClientCall<Q, ?> send(MethodDescriptor<Q, ?> method, Q request) {
    return send(method, request, new Metadata());
  }

  private <Q, A> ClientCall<Q, A> send(MethodDescriptor<Q, A> method, Q request, Metadata headers) {
    ClientCall<Q, A> call = channel.newCall(method, CallOptions.DEFAULT);
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onClose(Status status, Metadata trailers) {
            if (status.getCode() != Status.Code.CANCELLED) {
              ended.add(status);
            }
          }
        },
        headers);
    call.request(1);
    call.sendMessage(request);
    call.halfClose();
    return call;
  }

  private <Q> void assertCountsAfterCancellation(MethodDescriptor<Q, ?> method, Q request)
      throws Exception {
    ClientCall<Q, ?> first = send(method, request);
    begun.get();
    first.cancel("given up", null);
    cancelled.get();
    send(method, request);
    assertThat(ended.take().getDescription()).contains(REFUSED);
  }

  @Test
  void aCancelledCallCountsUntilItsWorkEnds() throws Exception {
    catalog.awaited.complete(null);
    CheckpointRequest request = CheckpointRequest.newBuilder().setUnknownFields(heavy()).build();
    assertCountsAfterCancellation(DataMethods.CHECKPOINT, request);
    result.complete(CheckpointResponse.getDefaultInstance());
    do {
      send(DataMethods.CHECKPOINT, request);
    } while (!ended.take().isOk());
  }

  @Test
  void aCancelledPullCountsWhileItWaitsForTheCatalog() throws Exception {
    assertCountsAfterCancellation(DataMethods.PULL, pull());
  }

  @Test
  @Tag("long")
  void pullsCountWhileAccessControlWaits() throws Exception {
    enforceAccess();
    send(DataMethods.PULL, pull());
    send(DataMethods.PULL, pull());
    assertThat(ended.take().getDescription()).contains(REFUSED);
  }

  @Test
  void pushesCountWhileTheyWaitForTheCatalog() throws Exception {
    enforceAccess();
    PushHeader push =
        PushHeader.newBuilder()
            .setModelId(9)
            .setCatalogIndex(FUTURE_INDEX)
            .addAllBlocks(Collections.nCopies(2400, BlockHeader.getDefaultInstance()))
            .build();
    for (int i = 0; i < 2; i++) {
      send(DataMethods.PUSH, Frame.of(push, List.of(), () -> {}));
    }
    assertThat(ended.take().getDescription()).contains(REFUSED);
  }

  /** Their methods would wait for the model too, and go on whatever grants came with it. */
  @Test
  void pushesAndPullsToSharedMemoryAreNotLetInBeforeTheirModelIsKnown() throws Exception {
    catalog.awaited.complete(null);
    PushHeader push = PushHeader.newBuilder().setModelId(9).setCatalogIndex(FUTURE_INDEX).build();
    send(DataMethods.PUSH, Frame.of(push, List.of(), () -> {}));
    assertThat(ended.take().getDescription()).contains("does not have the model yet");
    PullRequest.Builder pull = PullRequest.newBuilder().setModelId(9).setCatalogIndex(FUTURE_INDEX);
    pull.getRoomBuilder().setMemory(1);
    send(DataMethods.PULL, pull.build());
    assertThat(ended.take().getDescription()).contains("does not have the model yet");
  }

  @Test
  void metadataCountsWhileACallWaitsForAThread() throws Exception {
    threads = _ -> {};
    for (int i = 0; i < 10; i++) {
      Metadata headers = new Metadata();
      headers.put(Metadata.Key.of("x", Metadata.ASCII_STRING_MARSHALLER), "a".repeat(60_000));
      send(DataMethods.CHECKPOINT, CheckpointRequest.getDefaultInstance(), headers);
    }
    assertThat(ended.take().getDescription()).contains(REFUSED);
  }

  @Test
  @Tag("long")
  void aLargePullKeepsItsConnection() throws Exception {
    UnknownFieldSet.Builder large = UnknownFieldSet.newBuilder();
    large.mergeLengthDelimitedField(100, ByteString.copyFrom(new byte[7 << 20]));
    send(DataMethods.PULL, PullRequest.newBuilder().setUnknownFields(large.build()).build());
    assertThat(begun.get().connection().client).isEqualTo("127.0.0.1");
  }
}
