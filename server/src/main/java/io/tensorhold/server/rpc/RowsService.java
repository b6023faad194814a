package io.tensorhold.server.rpc;

import io.grpc.BindableService;
import io.grpc.ServerServiceDefinition;
import io.grpc.ServiceDescriptor;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.PullRowsHeader;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.proto.v1.ScanRowsHeader;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.RowChecks;
import io.tensorhold.server.rpc.pull.PullStream;
import io.tensorhold.server.rpc.pull.RowScanStream;
import io.tensorhold.server.rpc.pull.ScanSlots;
import io.tensorhold.server.rpc.push.PushStream;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;

/** The Rows service over our own marshallers. */
final class RowsService implements BindableService {
  private final ServiceContext server;
  private final RowChecks checks;
  private final ScanSlots scans;

  RowsService(ServiceContext server) {
    this.server = server;
    this.checks = new RowChecks(server);
    this.scans = new ScanSlots(Limits.SCANS, System::nanoTime);
  }

  @Override
  public ServerServiceDefinition bindService() {
    ServiceDescriptor generated = RowsGrpc.getServiceDescriptor();
    ServiceDescriptor.Builder ours =
        ServiceDescriptor.newBuilder(generated.getName())
            .setSchemaDescriptor(generated.getSchemaDescriptor())
            .addMethod(DataMethods.PULL_ROWS)
            .addMethod(DataMethods.PUSH_ROWS)
            .addMethod(DataMethods.SCAN_ROWS);
    return ServerServiceDefinition.builder(ours.build())
        .addMethod(DataMethods.PULL_ROWS, ServerCalls.asyncBidiStreamingCall(this::pull))
        .addMethod(DataMethods.PUSH_ROWS, ServerCalls.asyncBidiStreamingCall(this::push))
        .addMethod(DataMethods.SCAN_ROWS, ServerCalls.asyncServerStreamingCall(this::scan))
        .build();
  }

  private StreamObserver<PullRowsRequest> pull(StreamObserver<Frame<PullRowsHeader>> out) {
    return PullStream.ofRows(server, checks, out);
  }

  private void scan(ScanRowsRequest request, StreamObserver<Frame<ScanRowsHeader>> out) {
    RowScanStream.begin(server, checks, request, scans, out);
  }

  private StreamObserver<Frame<PushRowsHeader>> push(StreamObserver<PushResponse> out) {
    return PushStream.begin(server, checks, DataMethods.PUSH_ROWS, out);
  }
}
