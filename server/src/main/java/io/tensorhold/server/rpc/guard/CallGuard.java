package io.tensorhold.server.rpc.guard;

import com.google.protobuf.Descriptors.Descriptor;
import io.grpc.BindableService;
import io.grpc.Context;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerMethodDefinition;
import io.grpc.ServerServiceDefinition;
import io.grpc.ServiceDescriptor;
import io.grpc.protobuf.ProtoMethodDescriptorSupplier;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.access.AccessControl;
import io.tensorhold.server.rpc.access.CallAccess;
import io.tensorhold.server.rpc.call.Connections;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Executor;

/** Wraps every method of every service in a {@link GuardedCall}. */
public final class CallGuard {
  private final ParsedHeap heap = new ParsedHeap(Runtime.getRuntime().maxMemory());
  private final Errors errors;
  private final Set<String> quick;
  private final AccessControl access;

  /**
   * Guards for the services of a server.
   *
   * @param quick full names of the methods whose calls are handled by event loops
   * @param traffic shows the heap that requests take
   */
  public CallGuard(
      Errors errors, Set<String> quick, TrafficCounters traffic, AccessControl access) {
    this.errors = errors;
    this.access = access;
    this.quick = quick;
    traffic.watchMemory("requests", heap.limit, heap::taken);
  }

  /** The service with all its methods guarded. */
  public ServerServiceDefinition on(BindableService service) {
    ServerServiceDefinition plain = service.bindService();
    ServiceDescriptor.Builder descriptor =
        ServiceDescriptor.newBuilder(plain.getServiceDescriptor().getName())
            .setSchemaDescriptor(plain.getServiceDescriptor().getSchemaDescriptor());
    List<ServerMethodDefinition<?, ?>> methods = new ArrayList<>();
    for (ServerMethodDefinition<?, ?> method : plain.getMethods()) {
      ServerMethodDefinition<?, ?> guarded = on(method);
      descriptor.addMethod(guarded.getMethodDescriptor());
      methods.add(guarded);
    }
    ServerServiceDefinition.Builder result = ServerServiceDefinition.builder(descriptor.build());
    methods.forEach(result::addMethod);
    return result.build();
  }

  private <Q, A> ServerMethodDefinition<ReceivedRequest<Q>, A> on(
      ServerMethodDefinition<Q, A> method) {
    MethodDescriptor<Q, A> plain = method.getMethodDescriptor();
    Descriptor request =
        ((ProtoMethodDescriptorSupplier) Objects.requireNonNull(plain.getSchemaDescriptor()))
            .getMethodDescriptor()
            .getInputType();
    boolean onLoop = quick.contains(plain.getFullMethodName());
    AccessControl.MethodAccess<Q, A> allowed = access.on(plain);
    MethodDescriptor<ReceivedRequest<Q>, A> received =
        plain.toBuilder(
                new RequestMarshaller<>(plain, request, heap, onLoop, allowed.isForAnybody()),
                plain.getResponseMarshaller())
            .build();
    return ServerMethodDefinition.create(
        received,
        (call, headers) -> {
          CallAccess<Q, A> caller = allowed.begin(call, headers);
          try {
            Call.current().heap().begin();
            caller.begin();
          } catch (Refusal why) {
            errors.close(call, why);
            return new ServerCall.Listener<>() {};
          }
          GuardedCall<Q, A> guarded = new GuardedCall<>(call, plain, errors, caller);
          ServerCall.Listener<ReceivedRequest<Q>> requests =
              guarded.start(method.getServerCallHandler(), headers);
          return onLoop
              ? new LargeRequests<>(requests, threadsOf(call), caller::mayWait, guarded::refuse)
              : requests;
        });
  }

  /**
   * Threads that have the present call's context, in which its method finds the caller's limits.
   */
  private static Executor threadsOf(ServerCall<?, ?> call) {
    return Context.current().fixedContextExecutor(Connections.of(call).threads());
  }
}
