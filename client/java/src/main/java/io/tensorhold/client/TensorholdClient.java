package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.GetServerStatusRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.MeasureModelRequest;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.MoveLeadersRequest;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.PublishModelRequest;
import io.tensorhold.proto.v1.RemoveServerRequest;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.SetOptimizerRequest;
import io.tensorhold.wire.VisibleText;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * A client of a cluster. It finds the servers and their leaders, and retries what is safe to retry
 * until the deadline of its {@link ClientOptions}.
 *
 * <pre>{@code
 * try (TensorholdClient client = TensorholdClient.connect("db1:7070,db2:7070");
 *     Worker worker = client.joinModel("bert", rank, ranks)) {
 *   float[] weights = client.pullFloats(worker.model().parameter("pooler.dense.weight"));
 *   for (long step = worker.lastStep() + 1; step <= steps; step++) {
 *     worker.stepAndPull(step, gradients, updated).join();
 *   }
 * }
 * }</pre>
 *
 * <p>All methods throw {@link TensorholdException}. One that returns a future throws it if the
 * arguments can't be right, or the client or session is closed; whatever happens later fails the
 * future. The client is thread-safe.
 */
public final class TensorholdClient implements AutoCloseable {
  /** The longest label that servers take: one with a model's name in it can be longer. */
  private static final int LABEL_CHARS = 512;

  private final ClusterConnection cluster;
  private final Reader leaders;
  private final List<Session> sessions = new CopyOnWriteArrayList<>();
  private final ScheduledExecutorService sweeper =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().daemon().name("tensorhold-client").factory());

  private TensorholdClient(ClientOptions options) {
    this.cluster = new ClusterConnection(options);
    this.leaders = reader(Duration.ZERO);
    var _ = sweeper.scheduleWithFixedDelay(this::sweep, 250, 250, TimeUnit.MILLISECONDS);
  }

  /** Fails what is overdue; an exception in one sweep must not stop the others. */
  private void sweep() {
    for (Session session : sessions) {
      attempt(session::sweep);
    }
    attempt(cluster::sweep);
  }

  private static @Nullable TensorholdException attempt(Runnable task) {
    try {
      task.run();
      return null;
    } catch (RuntimeException | Error e) {
      return TensorholdException.of(e);
    }
  }

  /** Connects to a cluster by some of its servers: {@code host:port}, separated by commas. */
  public static TensorholdClient connect(String servers) {
    return connect(new ClientOptions(List.of(servers.split("\\s*,\\s*", -1))));
  }

  /**
   * Connects with options; fails if no server answers before the deadline, and at once with
   * REQUEST_INVALID if none of the addresses can be that of a server.
   */
  public static TensorholdClient connect(ClientOptions options) {
    TensorholdClient client = new TensorholdClient(options);
    try {
      client.map();
      return client;
    } catch (RuntimeException | Error e) {
      client.close();
      throw e;
    }
  }

  /** Creates a model, all zeros. */
  public ModelHandle create(NewModel model) {
    return create(model.spec().build());
  }

  /** Creates a model that is READY at once, all zeros. */
  public ModelHandle create(ModelSpec spec) {
    return ModelHandle.create(cluster, CreateModelRequest.newBuilder().setSpec(spec));
  }

  /**
   * Creates a model that others do not see until {@link #publish}. Fails with MODEL_EXISTS while
   * another client is loading a model of that name.
   *
   * @param resume continues a model of the same specification whose loader has ended. Otherwise,
   *     and if it has another specification or tables, it is replaced: rows that it has might not
   *     come again. A loader that was silent for 15 s counts as ended; if it goes on after that,
   *     both push to one model. A program that pushes all weights again has no use for this: {@link
   *     #recreateLoading} keeps them apart
   */
  public ModelHandle createLoading(ModelSpec spec, boolean resume) {
    if (resume && spec.getParametersList().stream().anyMatch(ParameterSpec::hasTable)) {
      return recreateLoading(spec);
    }
    return ModelHandle.create(
        cluster, CreateModelRequest.newBuilder().setSpec(spec).setLoading(true).setResume(resume));
  }

  /** The same, in place of any model of that name whose loading was interrupted. */
  public ModelHandle recreateLoading(ModelSpec spec) {
    return ModelHandle.recreate(cluster, CreateModelRequest.newBuilder().setSpec(spec));
  }

  /**
   * Makes a loaded model visible to others. One that is CHECKPOINTED is checkpointed first, so that
   * no later failure takes back what was loaded.
   */
  public ModelHandle publish(ModelHandle loading) {
    if (loading.checkpointed()) {
      checkpoint(loading);
    }
    PublishModelRequest request = PublishModelRequest.newBuilder().setModelId(loading.id()).build();
    return new ModelHandle(cluster.catalog(stub -> stub.publishModel(request)));
  }

  /** The model of a name. */
  public ModelHandle model(String name) {
    return ModelHandle.describe(cluster, name, false);
  }

  /** The model of a name, which is still being loaded. */
  public ModelHandle loadingModel(String name) {
    return ModelHandle.describe(cluster, name, true);
  }

  /** Models whose names begin with a prefix, in order. */
  public List<ListModelsResponse.Entry> list(String prefix, boolean loading) {
    return ModelHandle.list(cluster, prefix, loading);
  }

  /** The versions of a model: to seal, list, read and delete them. */
  public ModelVersions versions(ModelHandle model) {
    return new ModelVersions(cluster, model);
  }

  /**
   * A whole model in this process's memory, which follows the latest version of the model that has
   * a name. Waits for the first version if there is none.
   */
  public ServingCopy serve(String name) {
    return serve(name, "");
  }

  /** The same, of the version that a tag points to. Waits until there is the tag. */
  public ServingCopy serve(String name, String tag) {
    return ServingCopy.open(cluster, name, tag);
  }

  /** How much storage models and versions share. */
  public SharedBytes sharedBytes() {
    return SharedBytes.ask(cluster);
  }

  /**
   * Deletes a model whose loading has failed: it would take space, perhaps of a full disk, and
   * nobody sees it.
   *
   * @param cause why loading has failed; what fails here is added to it as suppressed
   * @throws TensorholdException MODEL_EXISTS if loading has failed because another client replaced
   *     the model, of which nothing is deleted
   */
  public void abandon(ModelHandle loading, Throwable cause) {
    boolean replaced;
    try {
      replaced = loadingModel(loading.name()).id() != loading.id();
      if (!replaced) {
        ModelHandle.delete(
            cluster,
            DeleteModelRequest.newBuilder()
                .setName(loading.name())
                .setLoading(true)
                .setModelId(loading.id()));
      }
    } catch (TensorholdException left) {
      cause.addSuppressed(left);
      return;
    }
    if (replaced) {
      TensorholdException exists =
          new TensorholdException(
              "MODEL_EXISTS",
              "another client has created a model named %s meanwhile: choose another name"
                  .formatted(VisibleText.quote(loading.name())));
      exists.initCause(cause);
      throw exists;
    }
  }

  /** Deletes a model; its space is freed in the background. */
  public void delete(String name, boolean loading) {
    delete(name, loading, false);
  }

  /** The same; with {@code flatten}, forks take over what they read in its versions. */
  public void delete(String name, boolean loading, boolean flatten) {
    ModelHandle.delete(
        cluster,
        DeleteModelRequest.newBuilder().setName(name).setLoading(loading).setFlatten(flatten));
  }

  /**
   * Renames a model. Clients that have opened it go on with it.
   *
   * @throws TensorholdException MODEL_EXISTS if another model has the new name
   */
  public ModelHandle rename(ModelHandle model, String name) {
    return ModelHandle.rename(cluster, model.id(), name, "");
  }

  /**
   * Puts a model in the place of another: it gets that one's name, and that one, if there is any, a
   * third name. Whoever opens the model by its name gets the one or the other.
   *
   * @param aside new name of the model that has the name so far
   */
  public ModelHandle replace(ModelHandle model, String name, String aside) {
    return ModelHandle.rename(cluster, model.id(), name, aside);
  }

  /**
   * Takes a model back to a version: a fork of the version gets the model's name, with that version
   * and the tags that point to it or to later ones. Workers go on with the former model until they
   * open the name again.
   *
   * @param aside new name of the former model, which keeps its versions
   */
  public ModelHandle rollBack(ModelHandle model, String version, String aside) {
    return Rollback.run(this, cluster, model, version, aside);
  }

  /** The cluster's map, queried now. */
  public ClusterMap map() {
    return cluster.wholeMap();
  }

  /**
   * Removes a server from the cluster for good, whether it is alive or not, and returns the new
   * map. Another server takes over its replicas as soon as there is one. This returns before the
   * server has left its Raft groups, whose majority may need it until then.
   */
  public ClusterMap removeServer(String serverId) {
    RemoveServerRequest request = RemoveServerRequest.newBuilder().setServerId(serverId).build();
    return cluster.cluster(stub -> stub.removeServer(request));
  }

  /**
   * Moves a server's replicas to other servers while they keep serving; done when its status lists
   * none.
   *
   * @param stay cancels that: it may hold replicas again
   */
  public ClusterMap drainServer(String serverId, boolean stay) {
    DrainServerRequest request =
        DrainServerRequest.newBuilder().setServerId(serverId).setStay(stay).build();
    return cluster.cluster(stub -> stub.drainServer(request));
  }

  /**
   * Has a server transfer leadership to others, while they are in use.
   *
   * @param shards whose leaders are to move; empty: all that it leads, and the catalog
   * @param successor id of the server that is to lead; empty: any that can
   * @return those of the shards that it still leads, since no other server can lead them now
   */
  public List<Integer> moveLeaders(String serverId, List<Integer> shards, String successor) {
    MoveLeadersRequest request =
        MoveLeadersRequest.newBuilder()
            .setServerId(serverId)
            .addAllShards(shards)
            .setSuccessor(successor)
            .build();
    return cluster.callServer(serverId, stub -> stub.moveLeaders(request)).getKeptList();
  }

  /** Who may do what in the cluster. */
  public AccessControl access() {
    return new AccessControl(cluster);
  }

  /** Status by server id; a server that does not answer is absent. */
  public Map<String, ServerStatus> status(boolean checksums) {
    GetServerStatusRequest request =
        GetServerStatusRequest.newBuilder().setChecksums(checksums).build();
    return cluster.callServers(stub -> stub.getServerStatus(request));
  }

  /** Storage of a model by server id; a server that does not answer is absent. */
  public Map<String, MeasureModelResponse> measure(ModelHandle model) {
    MeasureModelRequest request = MeasureModelRequest.newBuilder().setModelId(model.id()).build();
    return cluster.callServers(stub -> stub.measureModel(request));
  }

  /**
   * Writes the changes of a CHECKPOINTED model to the logs of all shards.
   *
   * @throws TensorholdException OVERLAY_LOST if a leader was lost since this client's last pushes:
   *     they may be missing. Workers join again, and continue after {@link Worker#lastStep}
   */
  public CheckpointTotals checkpoint(ModelHandle model) {
    return CheckpointTotals.of(cluster, model);
  }

  /**
   * Pauses or resumes the eviction of rows that the specifications of a model's tables ask for. It
   * stays so until the next call, across changes of leaders.
   */
  public ModelHandle pauseEviction(String model, boolean paused) {
    PauseEvictionRequest request =
        PauseEvictionRequest.newBuilder().setName(model).setPaused(paused).build();
    return new ModelHandle(cluster.catalog(stub -> stub.pauseEviction(request)));
  }

  /**
   * Changes hyper-parameters of a model's optimizers for the gradients that come from then on,
   * except for steps that have their own ({@link Worker#setHyper}).
   *
   * @param hyper by the name of a tensor or table, such as {@code Map.of("", Map.of("lr", 0.01))};
   *     "" stands for all that are not named
   * @return the model with its present hyper-parameters
   * @throws TensorholdException OPTIMIZER_INVALID if an optimizer can't have them
   */
  public ModelHandle setOptimizer(String model, Map<String, Map<String, Double>> hyper) {
    ModelHandle known = model(model);
    SetOptimizerRequest request =
        SetOptimizerRequest.newBuilder()
            .setModelId(known.id())
            .addAllHyper(NamedHyper.groups(known, hyper))
            .build();
    return new ModelHandle(cluster.catalog(stub -> stub.setOptimizer(request)));
  }

  /**
   * Opens a session for pushes outside a worker's steps: ADD, ASSIGN, and uncounted gradients of
   * asynchronous models.
   *
   * @param label informational: host, process, job; a long one is cut
   */
  public Session openSession(String label) {
    String cut = label.substring(0, Math.min(label.length(), LABEL_CHARS));
    OpenSessionRequest request = OpenSessionRequest.newBuilder().setLabel(cut).build();
    return session(cluster.catalog(stub -> stub.openSession(request)).getSession(), false);
  }

  private Session session(long id, boolean ofWorker) {
    Session session = new Session(cluster, id, ofWorker, sessions::remove);
    sessions.add(session);
    if (cluster.closed()) {
      session.abandon();
    }
    return session;
  }

  /**
   * Registers this process as a worker of a model. A registered worker of the same rank is taken
   * for an earlier run of this one: when this returns, nothing that it sent can be applied any
   * more.
   *
   * @param rank from 0
   * @param workers ranks of the model; checked against the model's own
   */
  public Worker joinModel(String model, int rank, int workers) {
    return joinModel(model, new JoinOptions(rank, workers));
  }

  /** Registers this process as a worker of a model; see {@link JoinOptions}. */
  public Worker joinModel(String model, JoinOptions options) {
    return Worker.join(cluster, model(model), options, false, id -> session(id, true));
  }

  /**
   * Registers this process as the only worker of a model, which is to write it and makes no steps.
   * Nobody else can join until it is closed.
   *
   * @param label informational
   * @param label if it begins with "load " and the caller manages the model, pushes of other
   *     sessions wait meanwhile
   * @throws TensorholdException RANK_TAKEN if the model has a worker
   */
  public Worker joinAlone(ModelHandle model, String label) {
    JoinOptions options = new JoinOptions(null, 0).withLabel(label);
    return Worker.join(cluster, model, options, true, id -> session(id, true));
  }

  /**
   * Saves the residual of a worker's error feedback as a model of its own: {@code
   * NAME.residual.rankN}, created when it is first needed. Call it between steps.
   */
  public void saveResidual(Worker worker) {
    Residual.save(this, worker);
  }

  /**
   * Restores the residual that the worker's rank saved last. Call it before its first step, after
   * {@link Session#encodeGradients}.
   *
   * @return false if none was saved for this model; that of a former model of the name does not
   *     count
   */
  public boolean restoreResidual(Worker worker) {
    return Residual.restore(this, worker);
  }

  /**
   * The workers of a model, their steps, and what they report of them; of all models if it is null.
   */
  public TrainingView training(@Nullable ModelHandle model) {
    return TrainingView.withReports(cluster, map(), model == null ? 0 : model.id());
  }

  /**
   * A reader that may read from any replica whose state is at most so old: it sees all that was
   * acknowledged longer before the call. A replica on this host is preferred, otherwise they take
   * turns, and leaders serve what the replicas can't. Values of a CHECKPOINTED model always come
   * from the leaders.
   *
   * @param maxStaleness in whole milliseconds; zero: reads from leaders, which see everything
   *     acknowledged, like this client's own pulls
   */
  public Reader reader(Duration maxStaleness) {
    return new Reader(cluster, maxStaleness, 0);
  }

  /** See {@link Reader#pull(Parameter, Codec, MemorySegment)}. */
  public void pull(Parameter parameter, @Nullable Codec codec, MemorySegment target) {
    leaders.pull(parameter, codec, target);
  }

  /** See {@link Reader#pull(Parameter, Slice, Codec, MemorySegment)}. */
  public void pull(Parameter parameter, Slice slice, @Nullable Codec codec, MemorySegment target) {
    leaders.pull(parameter, slice, codec, target);
  }

  /** See {@link Reader#pullAsync}. */
  public CompletableFuture<Void> pullAsync(
      Parameter parameter, @Nullable Slice slice, @Nullable Codec codec, MemorySegment target) {
    return leaders.pullAsync(parameter, slice, codec, target);
  }

  /** See {@link Reader#pullFloats}. */
  public float[] pullFloats(Parameter parameter) {
    return leaders.pullFloats(parameter);
  }

  /**
   * Pulls rows of a table as f32. Any number of pulls may be in flight; a key may come several
   * times. A row that was never written has the values of the table's initializer, and is not
   * created.
   *
   * @param keys in any order
   * @param target takes the rows in the order of the keys, one after another
   * @return ends when all rows have arrived; its callbacks run on a thread of the transport. Once
   *     it has ended, by {@code cancel} too, nothing is written to {@code target}
   */
  public CompletableFuture<Void> pullRows(Table table, long[] keys, float[] target) {
    return leaders.pullRows(table, keys, target);
  }

  /**
   * Like {@link #pullRows}, but only for rows that were written.
   *
   * @return positions in {@code keys} of rows that were never written; their part of {@code target}
   *     is unchanged
   */
  public CompletableFuture<BitSet> pullWrittenRows(Table table, long[] keys, float[] target) {
    return leaders.pullWrittenRows(table, keys, target);
  }

  /**
   * Looks up rows by text, such as word vectors.
   *
   * @param missing the row for texts that were never written
   * @return the rows in the order of the texts, one after another
   */
  public CompletableFuture<float[]> lookUp(Table table, List<String> texts, float[] missing) {
    return leaders.lookUp(table, texts, missing);
  }

  /** The texts that keys stand for, where the table keeps them: see {@link KeyTexts}. */
  public CompletableFuture<List<Optional<String>>> pullTexts(Table table, long[] keys) {
    return leaders.pullTexts(table, keys);
  }

  /** A scan of the rows of a table that were written. */
  public TableScan scan(Table table) {
    return leaders.scan(table);
  }

  /**
   * A scan of the rows of a table that were updated or evicted since the {@link TableScan#version}
   * of an earlier scan. It fails with CHANGES_GONE if the table no longer has all evictions since
   * then: scan all rows again.
   */
  public TableScan changes(Table table, TableVersion since) {
    return leaders.changes(table, since);
  }

  /** See {@link Reader#pullBlocks}. */
  public void pullBlocks(
      ModelHandle model, List<BlockRange> ranges, @Nullable Codec codec, BlockSink sink) {
    leaders.pullBlocks(model, ranges, codec, sink);
  }

  /** See {@link Reader#pullModel}. */
  public void pullModel(ModelHandle model, @Nullable Codec codec, BlockSink sink) {
    leaders.pullModel(model, codec, sink);
  }

  /** Consecutive blocks of a parameter, as {@link #pullBlocks} takes them. */
  public static BlockRange range(Parameter parameter, int first, int count) {
    return parameter.range(first, count);
  }

  /** Addresses of the servers on this host that are reached over Unix domain sockets now. */
  public Set<String> localServers() {
    return cluster.localServers();
  }

  /**
   * Closes all sessions and then the connections: pushes in flight have until the deadline of
   * {@link ClientOptions}, all together. Workers that are still open leave their models. Their
   * ranks are missing then, since an exception may have ended the program: only {@link
   * Worker#close} says that a rank has finished.
   *
   * @throws TensorholdException the first failure of a push that nobody has seen; see {@link
   *     Session#close}
   */
  @Override
  public void close() {
    sessions.forEach(Session::beginClose);
    if (PushSender.inCallback()) {
      cluster.execute(this::close);
      return;
    }
    long deadline = cluster.deadlineNanos();
    List<Session> ofWorkers = sessions.stream().filter(Session::ofWorker).toList();
    TensorholdException first = null;
    for (Session session : sessions) {
      TensorholdException failure = attempt(session::close);
      first = first == null ? failure : first;
    }
    cluster.callAll(ofWorkers, one -> attempt(() -> Worker.drop(cluster, one.id(), deadline)));
    sweeper.shutdownNow();
    cluster.close();
    if (first != null) {
      throw first;
    }
  }
}
