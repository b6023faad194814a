package io.tensorhold.server.rpc.peer;

import com.google.protobuf.ByteString;
import com.google.protobuf.UnsafeByteOperations;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.StreamObserver;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardStatus;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFileReader;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.replication.CompareRequest;
import io.tensorhold.server.rpc.replication.Copy;
import io.tensorhold.server.rpc.replication.CopyFile;
import io.tensorhold.server.rpc.replication.FileChunk;
import io.tensorhold.server.rpc.replication.OpenCopyRequest;
import io.tensorhold.server.rpc.replication.ReadFileRequest;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.replication.StateChecksum;
import io.tensorhold.server.rpc.replication.SurveyAnswer;
import io.tensorhold.server.rpc.replication.SurveyRequest;
import io.tensorhold.server.rpc.replication.Voters;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.OptionalLong;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Sends copies of this server's replicas to other servers of the cluster, as files. */
public final class ReplicationService extends ReplicationGrpc.ReplicationImplBase {
  private static final Logger log = LoggerFactory.getLogger(ReplicationService.class);

  /** Whether the log says that this release is too old for its cluster. */
  private final AtomicBoolean outdated = new AtomicBoolean();

  private final ClusterNode node;
  private final ClusterSurvey survey;
  private final ClusterSecret secret;
  private final Errors errors;

  public ReplicationService(
      ClusterNode node, ClusterSurvey survey, ClusterSecret secret, Errors errors) {
    this.node = node;
    this.survey = survey;
    this.secret = secret;
    this.errors = errors;
  }

  @Override
  public void openCopy(OpenCopyRequest request, StreamObserver<Copy> reply) {
    errors.respondNow(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          ReplicaSnapshot copy =
              node.replicas()
                  .openCopy(request.getShard(), request.getMinIndex(), request.getBegun());
          Copy.Builder answer =
              Copy.newBuilder().setId(copy.id()).setTerm(copy.term()).setIndex(copy.index());
          for (ReplicaSnapshot.File file : copy.files()) {
            answer.addFiles(CopyFile.newBuilder().setName(file.name()).setBytes(file.bytes()));
          }
          return answer.build();
        });
  }

  @Override
  public void compare(CompareRequest request, StreamObserver<StateChecksum> reply) {
    errors.respondNow(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          OptionalLong agreed =
              request.hasAgreed() ? OptionalLong.of(request.getAgreed()) : OptionalLong.empty();
          StateChecksum.Builder answer = StateChecksum.newBuilder();
          boolean computing = node.replicas().isComputing(request.getShard(), request.getIndex());
          node.replicas()
              .compare(request.getShard(), request.getIndex(), agreed)
              .ifPresentOrElse(answer::setChecksum, () -> answer.setComputing(computing));
          return answer.build();
        });
  }

  @Override
  public void survey(SurveyRequest request, StreamObserver<SurveyAnswer> reply) {
    errors.respondNow(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          SurveyAnswer.Builder answer =
              SurveyAnswer.newBuilder()
                  .setServer(node.me())
                  .setKnowsSecret(PeerCalls.proven() || take(request));
          if (!answer.getKnowsSecret() && secret.exists()) {
            return answer.build(); // a server polls again, with the secret
          }
          if (request.getFormatLevel() > FormatLevel.LATEST && !outdated.getAndSet(true)) {
            log.error(
                "this server gets no replicas: its cluster writes format {}, and this release reads up to {}; start the release of the other servers here",
                request.getFormatLevel(),
                FormatLevel.LATEST);
          }
          answer
              .setFormatLevel(secret.acceptedLevel(request.getFormatLevel()))
              .setDiskFull(survey.diskFull())
              .setWithoutCatalog(survey.withoutCatalog())
              .setDiskFree(node.space().free())
              .setDiskMissing(node.space().missing());
          for (ShardStatus held : survey.report()) {
            answer
                .addShardsBuilder()
                .setShard(held.shard())
                .setLeads(held.leads())
                .addAllMembers(held.members())
                .addAllDone(held.done())
                .setBytes(held.bytes())
                .setJoining(held.joining())
                .addAllChanging(
                    held.changing().stream()
                        .map(ids -> Voters.newBuilder().addAllIds(ids).build())
                        .toList())
                .setCopyBytes(node.copyBytes(held.shard()));
            if (held.joining() || node.condition(held.shard()) == ReplicaCondition.UNFIT) {
              answer.addUnfitShards(held.shard());
            }
          }
          for (int shard = 0; shard < node.shardCount(); shard++) {
            if (node.condition(shard) == ReplicaCondition.WAITS) {
              answer.addWaitingShards(shard);
            }
          }
          return answer.build();
        });
  }

  /** Takes the secret that another server gives if it has none; returns whether they are equal. */
  private boolean take(SurveyRequest request) {
    ByteString given = request.getSecret();
    if (given.size() == ClusterSecret.BYTES) {
      secret.give(given, request.getFormatLevel());
    }
    return !given.isEmpty() && given.equals(secret.value());
  }

  private void requireCluster(String clusterId) {
    PeerCalls.requireCluster(clusterId, node.clusterId());
  }

  @Override
  public void readFile(ReadFileRequest request, StreamObserver<FileChunk> reply) {
    try {
      requireCluster(request.getClusterId());
      FileSender sender =
          new FileSender(
              node.replicas()
                  .readCopy(
                      request.getShard(),
                      request.getCopy(),
                      request.getFile(),
                      request.getOffset()),
              (ServerCallStreamObserver<FileChunk>) reply);
      sender.start();
    } catch (IOException | RuntimeException e) {
      reply.onError(errors.exception(e));
    }
  }

  /** A file that is sent as fast as the receiver reads it. gRPC calls its methods one by one. */
  private final class FileSender {
    private final SnapshotFileReader reader;
    private final ServerCallStreamObserver<FileChunk> reply;
    private boolean ended;

    FileSender(SnapshotFileReader reader, ServerCallStreamObserver<FileChunk> reply) {
      this.reader = reader;
      this.reply = reply;
    }

    void start() {
      reply.setOnReadyHandler(this::send);
      reply.setOnCancelHandler(this::end);
    }

    private void send() {
      try {
        while (!ended && reply.isReady()) {
          ByteBuffer piece = reader.next();
          if (piece == null) {
            reply.onNext(FileChunk.newBuilder().setCrc32C(reader.crc()).build());
            reply.onCompleted();
            end();
          } else {
            reply.onNext(
                FileChunk.newBuilder().setData(UnsafeByteOperations.unsafeWrap(piece)).build());
          }
        }
      } catch (IOException | RuntimeException e) {
        end();
        reply.onError(errors.exception(e));
      }
    }

    private void end() {
      ended = true;
      try {
        reader.close();
      } catch (IOException onlyRead) {
        // Nothing was written.
      }
    }
  }
}
