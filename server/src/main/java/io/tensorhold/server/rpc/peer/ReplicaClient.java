package io.tensorhold.server.rpc.peer;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.server.admin.PeerStatus;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.raft.ReplicaSpace;
import io.tensorhold.server.raft.ShardStatus;
import io.tensorhold.server.raft.snapshot.PeerReplicas;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.replication.CompareRequest;
import io.tensorhold.server.rpc.replication.Copy;
import io.tensorhold.server.rpc.replication.FileChunk;
import io.tensorhold.server.rpc.replication.OpenCopyRequest;
import io.tensorhold.server.rpc.replication.ReadFileRequest;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.replication.StateChecksum;
import io.tensorhold.server.rpc.replication.SurveyAnswer;
import io.tensorhold.server.rpc.replication.SurveyRequest;
import io.tensorhold.server.rpc.replication.Voters;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.UnknownHostException;
import java.util.Iterator;
import java.util.List;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/** Fetches replicas from the servers that hold them. */
public final class ReplicaClient implements PeerReplicas {
  /** A copy is made after a flush, which may have much to write. */
  private static final int OPEN_SECONDS = 120;

  private static final int COMPARE_SECONDS = 5;
  private static final int SURVEY_SECONDS = 5;
  private static final int STEPS_SECONDS = 2;
  private static final int CONNECT_MILLIS = 5000;

  private final String clusterId;
  private final ClusterClient far;
  private final PeerCalls calls;

  /** Raft addresses that were reached. */
  private final Set<String> reached = ConcurrentHashMap.newKeySet();

  /**
   * A client of one cluster.
   *
   * @param far the cluster from elsewhere, for a server that holds no catalog yet
   */
  public ReplicaClient(String clusterId, ClusterClient far, PeerCalls calls) {
    this.clusterId = clusterId;
    this.far = far;
    this.calls = calls;
  }

  @Override
  public @Nullable String addressOf(String serverId) {
    try {
      return ClusterClient.address(far.map(), serverId);
    } catch (Refusal unreachable) {
      return null;
    }
  }

  @Override
  public ReplicaSnapshot open(String address, int shard, long minIndex, String begun)
      throws IOException {
    return call(
        address,
        stub -> {
          Copy copy =
              stub.withDeadlineAfter(OPEN_SECONDS, TimeUnit.SECONDS)
                  .openCopy(
                      OpenCopyRequest.newBuilder()
                          .setClusterId(clusterId)
                          .setShard(shard)
                          .setMinIndex(minIndex)
                          .setBegun(begun)
                          .build());
          return new ReplicaSnapshot(
              copy.getId(),
              copy.getTerm(),
              copy.getIndex(),
              copy.getFilesList().stream()
                  .map(file -> new ReplicaSnapshot.File(file.getName(), file.getBytes()))
                  .toList());
        });
  }

  @Override
  public OptionalLong compare(String address, int shard, long index, OptionalLong agreed)
      throws IOException {
    CompareRequest.Builder request =
        CompareRequest.newBuilder().setClusterId(clusterId).setShard(shard).setIndex(index);
    agreed.ifPresent(request::setAgreed);
    StateChecksum answer =
        call(
            address,
            stub ->
                stub.withDeadlineAfter(COMPARE_SECONDS, TimeUnit.SECONDS).compare(request.build()));
    if (answer.getComputing()) {
      throw new ComputingException(address + " is computing its checksum");
    }
    return answer.hasChecksum() ? OptionalLong.of(answer.getChecksum()) : OptionalLong.empty();
  }

  @Override
  public int read(String address, int shard, String copy, String file, long offset, Sink sink)
      throws IOException {
    return call(
        address,
        stub -> {
          Iterator<FileChunk> chunks =
              stub.readFile(
                  ReadFileRequest.newBuilder()
                      .setClusterId(clusterId)
                      .setShard(shard)
                      .setCopy(copy)
                      .setFile(file)
                      .setOffset(offset)
                      .build());
          while (chunks.hasNext()) {
            FileChunk chunk = chunks.next();
            if (chunk.hasCrc32C()) {
              return chunk.getCrc32C();
            }
            sink.write(chunk.getData().asReadOnlyByteBuffer());
          }
          throw new IOException("the transfer of %s from %s ended early".formatted(file, address));
        });
  }

  /**
   * What a server says of the shards that it holds. It is given the cluster's secret if it does not
   * know it. One that holds no shard yet must have been reached at its Raft address too: others
   * could not give it any.
   *
   * @throws IOException if it can't be reached within some seconds, or runs a release that can't
   *     read what this cluster writes
   */
  public PeerStatus survey(Server server) throws IOException {
    ByteString secret = calls.secret().value();
    SurveyAnswer answer = survey(server.getAddress(), ByteString.EMPTY);
    Server responder = answer.hasServer() ? answer.getServer() : server;
    if (!responder.getId().equals(server.getId())) {
      throw new IOException(
          "%s: server %s answers there".formatted(server.getAddress(), responder.getId()));
    }
    if (!answer.getKnowsSecret() && !secret.isEmpty()) {
      answer = survey(server.getAddress(), secret);
    }
    int level =
        answer.getKnowsSecret()
            ? Math.max(answer.getFormatLevel(), FormatLevel.RELEASE_0_2)
            : FormatLevel.RELEASE_0_1;
    if (level < calls.secret().formatLevel()) {
      throw new IOException(
          server.getAddress() + ": it runs an earlier release than this cluster; upgrade it");
    }
    if (answer.getShardsCount() == 0 && !reached.contains(server.getRaftAddress())) {
      connect(server.getRaftAddress());
      reached.add(server.getRaftAddress());
    }
    return new PeerStatus(
        responder,
        answer.getShardsList().stream()
            .map(
                held ->
                    new ShardStatus(
                        held.getShard(),
                        held.getLeads(),
                        held.getMembersList(),
                        held.getDoneList(),
                        held.getBytes(),
                        held.getJoining(),
                        held.getChangingList().stream()
                            .<List<String>>map(Voters::getIdsList)
                            .toList()))
            .toList(),
        level,
        answer.getDiskFull(),
        new ReplicaSpace(
            answer.hasDiskFree() ? answer.getDiskFree() : Long.MAX_VALUE, answer.getDiskMissing()),
        answer.getWithoutCatalog());
  }

  @Override
  public OptionalLong copyBytes(String address, int shard) throws IOException {
    return survey(address, ByteString.EMPTY).getShardsList().stream()
        .filter(held -> held.getShard() == shard && held.getLeads() && held.hasCopyBytes())
        .mapToLong(held -> held.getCopyBytes())
        .findFirst();
  }

  @Override
  public ReplicaCondition condition(String address, int shard) throws IOException {
    SurveyAnswer answer = survey(address, ByteString.EMPTY);
    if (answer.getWaitingShardsList().contains(shard)) {
      return ReplicaCondition.WAITS;
    }
    boolean held = answer.getShardsList().stream().anyMatch(one -> one.getShard() == shard);
    return held && !answer.getUnfitShardsList().contains(shard)
        ? ReplicaCondition.WORKS
        : ReplicaCondition.UNFIT;
  }

  /** The steps of a model on the shards that a server leads. */
  public List<ShardSteps> steps(Server server, long modelId) throws IOException {
    return call(
        server.getAddress(),
        stub ->
            TrainingGrpc.newBlockingStub(stub.getChannel())
                .withDeadlineAfter(STEPS_SECONDS, TimeUnit.SECONDS)
                .getTrainingStatus(
                    GetTrainingStatusRequest.newBuilder().setModelId(modelId).build())
                .getShardsList());
  }

  private static void connect(String text) throws IOException {
    Address address = address(text);
    try (Socket socket = new Socket()) {
      socket.connect(new InetSocketAddress(address.host(), address.port()), CONNECT_MILLIS);
    } catch (UnknownHostException e) {
      throw new IOException("%s: the host is unknown".formatted(text), e);
    } catch (IOException e) {
      throw new IOException("%s: %s".formatted(text, e.getMessage()), e);
    }
  }

  private SurveyAnswer survey(String address, ByteString secret) throws IOException {
    try {
      return surveyOnce(address, secret);
    } catch (IOException e) {
      if (e.getCause() instanceof StatusRuntimeException refused
          && refused.getStatus().getCode() == Status.Code.PERMISSION_DENIED) {
        String other = far.at(address).clusterId();
        if (!other.isEmpty() && !other.equals(clusterId)) {
          throw new IOException(
              "%s: it belongs to another cluster, %s: its data were lost or not mounted, or the address is another's"
                  .formatted(address, other),
              e);
        }
      }
      throw e;
    }
  }

  private SurveyAnswer surveyOnce(String address, ByteString secret) throws IOException {
    SurveyRequest request =
        SurveyRequest.newBuilder()
            .setClusterId(clusterId)
            .setSecret(secret)
            .setFormatLevel(calls.secret().formatLevel())
            .build();
    return call(
        address, stub -> stub.withDeadlineAfter(SURVEY_SECONDS, TimeUnit.SECONDS).survey(request));
  }

  /** Why a call failed, without what differs in each attempt. */
  private static String cause(StatusRuntimeException e) {
    if (e.getStatus().getCode() == Status.Code.DEADLINE_EXCEEDED) {
      return "timed out";
    }
    String text = e.getStatus().getDescription();
    for (Throwable cause = e.getCause(); cause != null; cause = cause.getCause()) {
      text = cause.getMessage() == null ? text : cause.getMessage();
    }
    return text == null ? e.getStatus().getCode().name() : text;
  }

  private interface Call<T> {
    T on(ReplicationGrpc.ReplicationBlockingStub stub) throws IOException;
  }

  private static Address address(String text) throws IOException {
    try {
      return Address.of(text);
    } catch (IllegalArgumentException e) {
      throw new IOException(e.getMessage(), e);
    }
  }

  private <T> T call(String text, Call<T> call) throws IOException {
    ManagedChannel channel = calls.channel(address(text));
    try {
      return call.on(ReplicationGrpc.newBlockingStub(channel));
    } catch (StatusRuntimeException e) {
      throw new IOException("%s: %s".formatted(text, cause(e)), e);
    } finally {
      channel.shutdownNow();
    }
  }
}
