package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.DynamicMessage;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.Message;
import com.google.rpc.ErrorInfo;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServiceDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoMethodDescriptorSupplier;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.protobuf.StatusProto;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TokenHeader;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Every method of every service, with every grant, for own, foreign and unknown models. */
@Timeout(600)
@Tag("long")
class AccessMatrixTest {
  private static final List<ServiceDescriptor> SERVICES =
      List.of(
          AccessGrpc.getServiceDescriptor(),
          BlocksGrpc.getServiceDescriptor(),
          CatalogGrpc.getServiceDescriptor(),
          ClusterGrpc.getServiceDescriptor(),
          RowsGrpc.getServiceDescriptor(),
          TrainingGrpc.getServiceDescriptor(),
          VersionsGrpc.getServiceDescriptor(),
          ReplicationGrpc.getServiceDescriptor(),
          SealingGrpc.getServiceDescriptor());

  /**
   * What each method needs, written down a second time: nothing, an identity, operate, server, or a
   * permission for the model that is named by its name or id.
   */
  private static final Map<String, String> NEEDS =
      Map.ofEntries(
          Map.entry("Access/ChangeAccess", "operate"),
          Map.entry("Access/GetAccess", "operate"),
          Map.entry("Access/WhoAmI", "nothing"),
          Map.entry("Blocks/Pull", "read id"),
          Map.entry("Blocks/PullEach", "read id"),
          Map.entry("Blocks/Push", "push id"),
          Map.entry("Blocks/PushPull", "push id"),
          Map.entry("Blocks/Checkpoint", "push id"),
          Map.entry("Blocks/EndSession", "identity"),
          Map.entry("Catalog/CreateModel", "manage name"),
          Map.entry("Catalog/KeepLoading", "manage id"),
          Map.entry("Catalog/PublishModel", "manage id"),
          Map.entry("Catalog/DescribeModel", "read name"),
          Map.entry("Catalog/ListModels", "identity"),
          Map.entry("Catalog/DeleteModel", "manage name"),
          Map.entry("Catalog/RenameModel", "manage id"),
          Map.entry("Catalog/PauseEviction", "manage name"),
          Map.entry("Catalog/SetOptimizer", "push id"),
          Map.entry("Catalog/OpenSession", "identity"),
          Map.entry("Cluster/GetClusterMap", "nothing"),
          Map.entry("Cluster/Join", "operate"),
          Map.entry("Cluster/RemoveServer", "operate"),
          Map.entry("Cluster/DrainServer", "operate"),
          Map.entry("Cluster/MoveLeaders", "operate"),
          Map.entry("Cluster/ShareMemory", "identity"),
          Map.entry("Cluster/GetServerStatus", "identity"),
          Map.entry("Cluster/MeasureModel", "read id"),
          Map.entry("Rows/PullRows", "read id"),
          Map.entry("Rows/PushRows", "push id"),
          Map.entry("Rows/ScanRows", "read id"),
          Map.entry("Training/JoinModel", "push id"),
          Map.entry("Training/ClaimRank", "push id"),
          Map.entry("Training/Heartbeat", "identity"),
          Map.entry("Training/Leave", "identity"),
          Map.entry("Training/GetTrainingStatus", "identity"),
          Map.entry("Versions/SealVersion", "manage id"),
          Map.entry("Versions/ListVersions", "read id"),
          Map.entry("Versions/DeleteVersion", "manage id"),
          Map.entry("Versions/TagVersion", "manage id"),
          Map.entry("Versions/GetSealedSteps", "read id"),
          Map.entry("Versions/MeasureSharing", "identity"),
          Map.entry("Replication/OpenCopy", "server"),
          Map.entry("Replication/ReadFile", "server"),
          Map.entry("Replication/Compare", "server"),
          Map.entry("Replication/Survey", "server"),
          Map.entry("Sealing/Prepare", "server"),
          Map.entry("Sealing/Hold", "server"),
          Map.entry("Sealing/Seal", "server"),
          Map.entry("Sealing/Release", "server"));

  private static final List<String> LEVELS = List.of("read", "push", "manage");
  private static final long UNKNOWN_ID = 987_654;

  @TempDir private static Path data;
  private static @Nullable LocalServer server;
  private static @Nullable TensorholdClient operator;
  private static @Nullable ManagedChannel channel;

  /** By what it was granted for models own/*: an identity's token. */
  private static final Map<String, BearerToken> TOKENS = new LinkedHashMap<>();

  /** How a call ended: a reason, OK or the code, and the text. */
  private record End(String reason, String text) {
    boolean passed() {
      return !List.of("UNAUTHENTICATED", "PERMISSION_DENIED", "SERVERS_ONLY").contains(reason);
    }

    End about(String model) {
      return new End(reason, text.replace(model, "MODEL"));
    }
  }

  @BeforeAll
  static void start() throws Exception {
    LocalServer started = new LocalServer(data, "64MiB");
    server = started;
    String token;
    try (TensorholdClient first = started.connect()) {
      first.create(model("foreign/m"));
      token = first.access().init(false);
    }
    TensorholdClient client =
        TensorholdClient.connect(
            new ClientOptions(List.of(started.address())).withToken(BearerToken.of(token)));
    operator = client;
    TOKENS.put("anonymous", BearerToken.NONE);
    TOKENS.put("nothing", BearerToken.of(client.access().createToken("nothing", null, List.of())));
    for (Permission permission :
        List.of(Permission.READ, Permission.PUSH, Permission.MANAGE, Permission.BACKUP)) {
      String name = permission.name().toLowerCase(java.util.Locale.ROOT);
      Grant grant = Grant.newBuilder().setPermission(permission).setModels("own/*").build();
      TOKENS.put(name, BearerToken.of(client.access().createToken(name, null, List.of(grant))));
    }
    Grant operate = Grant.newBuilder().setPermission(Permission.OPERATE).build();
    TOKENS.put(
        "operate", BearerToken.of(client.access().createToken("operate", null, List.of(operate))));
    int port = Integer.parseInt(started.address().split(":", 2)[1]);
    channel = ChannelSettings.client("127.0.0.1", port).build();
  }

  @AfterAll
  static void stop() {
    if (channel != null) {
      channel.shutdownNow();
    }
    if (operator != null) {
      operator.close();
    }
    if (server != null) {
      server.close();
    }
  }

  private static ModelSpec model(String name) {
    return ModelSpec.newBuilder()
        .setName(name)
        .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1))
        .addParameters(ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(4))
        .build();
  }

  /** The id of a model, which is created anew if a call has deleted it. */
  private static long id(String name) {
    TensorholdClient client = java.util.Objects.requireNonNull(operator);
    return client.list(name, true).stream()
        .filter(one -> one.getName().equals(name))
        .findFirst()
        .map(one -> one.getId())
        .orElseGet(() -> client.create(model(name)).id());
  }

  @Test
  void everyMethodTakesItsGrantAndNoOther() throws Exception {
    for (ServiceDescriptor service : SERVICES) {
      for (MethodDescriptor<?, ?> method : service.getMethods()) {
        String name = method.getFullMethodName().replaceFirst("tensorhold\\.(v1|server)\\.", "");
        String needs = NEEDS.get(name);
        assertThat(needs).as("what %s needs: say it here", name).isNotNull();
        for (Map.Entry<String, BearerToken> caller : TOKENS.entrySet()) {
          check(method, name + " by " + caller.getKey(), needs, caller.getKey());
        }
      }
    }
  }

  private static void check(MethodDescriptor<?, ?> method, String what, String needs, String who)
      throws Exception {
    if (!needs.contains(" ")) {
      End end = call(method, who, "own/m", id("own/m"));
      boolean allowed =
          switch (needs) {
            case "nothing" -> true;
            case "identity" -> !who.equals("anonymous");
            case "operate" -> who.equals("operate");
            default -> false;
          };
      assertThat(end.passed()).as("%s: %s", what, end).isEqualTo(allowed);
      return;
    }
    boolean byId = needs.endsWith(" id");
    End own = call(method, who, "own/m", id("own/m"));
    End foreign = call(method, who, "foreign/m", id("foreign/m"));
    End unknown = call(method, who, "foreign/x", UNKNOWN_ID);
    boolean backup = who.equals("backup");
    int level = LEVELS.indexOf(backup ? "read" : who);
    boolean allowed =
        level >= LEVELS.indexOf(needs.substring(0, needs.indexOf(' ')))
            || (backup && method == BlocksGrpc.getCheckpointMethod());
    if (who.equals("anonymous")) {
      assertThat(List.of(own.reason, foreign.reason, unknown.reason))
          .as(what)
          .containsOnly("UNAUTHENTICATED");
    } else if (allowed) {
      assertThat(own.passed() && !own.reason.equals("MODEL_UNKNOWN"))
          .as("%s: %s", what, own)
          .isTrue();
    } else {
      assertThat(own.reason)
          .as("%s: %s", what, own)
          .isEqualTo(byId && level < 0 ? unknown.reason : "PERMISSION_DENIED");
    }
    assertThat(foreign.about(byId ? Long.toString(id("foreign/m")) : "foreign/m"))
        .as(what)
        .isEqualTo(unknown.about(byId ? Long.toString(UNKNOWN_ID) : "foreign/x"));
    assertThat(unknown.reason)
        .as("%s: %s", what, unknown)
        .isIn("UNAUTHENTICATED", "PERMISSION_DENIED", "MODEL_UNKNOWN", "VERSION_UNKNOWN");
  }

  /** Also by a stream that was open before. */
  @Test
  void renamedModelIsUsedByThoseWithAGrantForItsNewName() {
    TensorholdClient admin = java.util.Objects.requireNonNull(operator);
    String address = java.util.Objects.requireNonNull(server).address();
    BearerToken token = java.util.Objects.requireNonNull(TOKENS.get("push"));
    Parameter w = admin.create(model("own/moved")).parameter("w");
    MemorySegment ones = MemorySegment.ofArray(new float[] {1, 1, 1, 1});
    try (TensorholdClient client =
            TensorholdClient.connect(new ClientOptions(List.of(address)).withToken(token));
        Session session = client.openSession("test")) {
      session.push(w, Operation.ADD, Codec.F32, ones).join();
      var _ = admin.rename(admin.model("own/moved"), "foreign/moved");
      assertThatThrownBy(() -> session.push(w, Operation.ADD, Codec.F32, ones).join())
          .hasMessageContaining("no model has the id " + w.model().id());
    }
    assertThat(admin.pullFloats(w)).containsOnly(1);
  }

  /** Who may back up can make a checkpoint, and neither change nor delete what it saves. */
  @Test
  void backupsAreMadeWithoutTheRightToDelete(@TempDir Path archive) throws Exception {
    var _ = id("own/m");
    String address = java.util.Objects.requireNonNull(server).address();
    BearerToken token = java.util.Objects.requireNonNull(TOKENS.get("backup"));
    try (TensorholdClient client =
            TensorholdClient.connect(new ClientOptions(List.of(address)).withToken(token));
        Archive backups = Archive.open(archive.toString())) {
      assertThat(backups.save(client, "monday", List.of("own/m"), 1, bytes -> {}).name())
          .isEqualTo("monday");
      ModelVersions versions = client.versions(client.model("own/m"));
      assertThat(versions.list()).isEmpty();
      assertThatThrownBy(() -> versions.seal("epoch-1"))
          .hasMessageContaining("backup has no grant to manage \"own/m\"");
      assertThatThrownBy(() -> client.delete("own/m", false)).hasMessageContaining("no grant");
      assertThatThrownBy(() -> backups.save(client, "x", List.of("foreign/m"), 1, bytes -> {}))
          .isInstanceOf(TensorholdException.class);
    }
  }

  /** A request that names a model in the way that its type has. */
  private static DynamicMessage request(Descriptor type, String name, long id) {
    DynamicMessage.Builder request = DynamicMessage.newBuilder(type);
    for (FieldDescriptor field : type.getFields()) {
      switch (field.getName()) {
        case "model_id" -> request.setField(field, id);
        case "name" ->
            request.setField(
                field,
                field.getJavaType() == FieldDescriptor.JavaType.STRING
                    ? (isName(type) ? name : other(type))
                    : "");
        case "tag" -> request.setField(field, "t");
        case "header" -> request.setField(field, request(field.getMessageType(), name, id));
        case "spec" -> request.setField(field, DynamicMessage.newBuilder(model(name)).build());
        default -> {}
      }
    }
    return request.build();
  }

  /** Whether a name is that of the model, beside its id or alone. */
  private static boolean isName(Descriptor type) {
    return type.findFieldByName("model_id") == null || type.getName().equals("DeleteModelRequest");
  }

  /** The name of a version, or a new one for the model. */
  private static String other(Descriptor type) {
    return type.getName().startsWith("Rename") ? "own/v" : "v";
  }

  private static End call(MethodDescriptor<?, ?> method, String who, String name, long id)
      throws Exception {
    var types =
        ((ProtoMethodDescriptorSupplier)
                java.util.Objects.requireNonNull(method.getSchemaDescriptor()))
            .getMethodDescriptor();
    MethodDescriptor<Message, Message> dynamic =
        MethodDescriptor.<Message, Message>newBuilder(
                ProtoUtils.marshaller(DynamicMessage.getDefaultInstance(types.getInputType())),
                ProtoUtils.marshaller(DynamicMessage.getDefaultInstance(types.getOutputType())))
            .setFullMethodName(method.getFullMethodName())
            .setType(method.getType())
            .build();
    CompletableFuture<End> end = new CompletableFuture<>();
    ClientCall<Message, Message> call =
        new TokenHeader(java.util.Objects.requireNonNull(TOKENS.get(who)))
            .interceptCall(
                dynamic,
                CallOptions.DEFAULT.withDeadlineAfter(60, TimeUnit.SECONDS),
                java.util.Objects.requireNonNull(channel));
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onMessage(Message answer) {
            com.google.rpc.Status error = error(answer);
            if (error != null) {
              end.complete(end(error));
            }
          }

          @Override
          public void onClose(Status status, Metadata trailers) {
            end.complete(
                status.isOk()
                    ? new End("OK", "")
                    : end(StatusProto.fromStatusAndTrailers(status, trailers)));
          }
        },
        new Metadata());
    call.request(100);
    call.sendMessage(request(types.getInputType(), name, id));
    call.halfClose();
    return end.get(60, TimeUnit.SECONDS);
  }

  /** The error in an answer of a stream. */
  private static com.google.rpc.@Nullable Status error(Message answer) {
    for (Map.Entry<FieldDescriptor, Object> field : answer.getAllFields().entrySet()) {
      if (field.getValue() instanceof Message inner) {
        if (field.getKey().getName().equals("error")) {
          return parsed(inner.toByteString());
        }
        com.google.rpc.Status deeper = error(inner);
        if (deeper != null) {
          return deeper;
        }
      }
    }
    return null;
  }

  private static com.google.rpc.Status parsed(ByteString status) {
    try {
      return com.google.rpc.Status.parseFrom(status);
    } catch (InvalidProtocolBufferException e) {
      throw new AssertionError(e);
    }
  }

  private static End end(com.google.rpc.Status status) {
    try {
      return new End(
          status.getDetailsCount() == 0
              ? Status.fromCodeValue(status.getCode()).getCode().name()
              : status.getDetails(0).unpack(ErrorInfo.class).getReason(),
          status.getMessage());
    } catch (InvalidProtocolBufferException e) {
      throw new AssertionError(e);
    }
  }
}
