package io.tensorhold.server.rpc.peer;

import io.grpc.ManagedChannel;
import io.grpc.StatusRuntimeException;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionState;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.sealing.Held;
import io.tensorhold.server.rpc.sealing.HoldRequest;
import io.tensorhold.server.rpc.sealing.Prepared;
import io.tensorhold.server.rpc.sealing.SealRequest;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.server.rpc.sealing.SealingGrpc.SealingBlockingStub;
import io.tensorhold.server.training.VersionSealer;
import io.tensorhold.server.training.VersionSealer.Preparation;
import io.tensorhold.server.training.VersionSealer.Steps;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Seals versions, on the leader of the catalog, in two phases: all shards hold the pushes to the
 * model, and once the last one does, all seal. If anything fails in between, the version is
 * dropped, and no client ever sees it.
 */
public final class SealCoordinator {
  private static final int SECONDS = 12;

  /** Time for workers that have just joined to complete the step that former ones have begun. */
  private static final Duration RESUMING = Duration.ofSeconds(10);

  private static final Duration POLL = Duration.ofMillis(200);

  private final ClusterLogs node;
  private final VersionSealer seals;
  private final ClusterSurvey survey;
  private final PeerCalls calls;
  private final Function<String, @Nullable String> addressOf;

  /**
   * A coordinator.
   *
   * @param addressOf the address of the server with an id
   */
  public SealCoordinator(
      ClusterLogs node,
      VersionSealer seals,
      ClusterSurvey survey,
      PeerCalls calls,
      Function<String, @Nullable String> addressOf) {
    this.node = node;
    this.seals = seals;
    this.survey = survey;
    this.calls = calls;
    this.addressOf = addressOf;
  }

  /** Seals the current state of a model; returns when all shards have. */
  public Version seal(Model model, SealVersionRequest request) {
    CatalogCommand.Builder begin = CatalogCommand.newBuilder();
    begin
        .getSealBuilder()
        .setModelId(model.getId())
        .setName(request.getName())
        .setNonce(request.getNonce())
        .setUnixMs(System.currentTimeMillis());
    if (request.hasCommit()) {
      begin.getSealBuilder().setCommit(request.getCommit());
    }
    Version version = append(begin);
    if (version.getState() == VersionState.SEALED) {
      return version;
    }
    Map<String, ManagedChannel> channels = new HashMap<>();
    try (ExecutorService executor = Executors.newVirtualThreadPerTaskExecutor()) {
      List<Leader> leaders = leaders(channels);
      try {
        long left = prepare(model, () -> each(executor, leaders, one -> one.prepare(version)));
        // One that leaves while this goes on has made its step, or it is made without it.
        boolean deserted = isDeserted(model);
        List<Steps> steps = hold(leaders, model, version);
        deserted &= isDeserted(model); // one that has joined meanwhile may have begun a step
        long begun = begun(steps);
        long closed = closed(steps);
        boolean unfinished = (deserted || begun == left) && closed < begun;
        each(executor, leaders, leader -> leader.seal(version, begun, unfinished));
        long step = unfinished ? closed : begun;
        CatalogCommand.Builder sealed = CatalogCommand.newBuilder();
        sealed
            .getSealedBuilder()
            .setVersion(version.getId())
            .setStep(Math.max(step, begunAfter(model.getSpec())));
        return append(sealed);
      } catch (RuntimeException e) {
        each(executor, leaders, leader -> leader.releaseQuietly(version));
        throw e;
      }
    } catch (RuntimeException e) {
      CatalogCommand.Builder drop = CatalogCommand.newBuilder();
      drop.getDropVersionBuilder().setUnsealed(version.getId());
      append(drop);
      throw unwrapped(e);
    } finally {
      channels.values().forEach(ManagedChannel::shutdownNow);
    }
  }

  private static long begun(List<Steps> shards) {
    return shards.stream().mapToLong(Steps::begun).max().orElse(0);
  }

  private static long closed(List<Steps> shards) {
    return shards.stream().flatMapToLong(one -> one.closed().stream()).min().orElse(begun(shards));
  }

  /**
   * Prepares all shards, and waits a while if former workers have left a step half made. Their
   * successors may make it only after this seal, as a job does that saves when it resumes.
   *
   * @return that step if it is still half made; else 0
   */
  private long prepare(Model model, Supplier<List<Preparation>> all) {
    long ends = System.nanoTime() + RESUMING.toNanos();
    long left = leftStep(model, all.get());
    while (left != 0 && System.nanoTime() - ends < 0) {
      LockSupport.parkNanos(POLL.toNanos());
      left = leftStep(model, all.get()) == left ? left : 0;
    }
    return left;
  }

  /** A half made step that needs a worker of which no shard has applied anything; else 0. */
  private long leftStep(Model model, List<Preparation> shards) {
    Collection<WorkerSession> workers = node.catalog().state().workers(model.getId()).values();
    long unheard =
        workers.stream()
            .filter(one -> !one.getAlone())
            .filter(one -> shards.stream().allMatch(s -> s.unheard().contains(one.getSession())))
            .count();
    boolean proceeds = model.getSpec().getOnStraggler() == StragglerPolicy.PROCEED;
    List<Steps> steps = shards.stream().map(Preparation::steps).toList();
    boolean needed = unheard > 0 && (!proceeds || unheard == workers.size());
    return needed && closed(steps) == begun(steps) - 1 ? begun(steps) : 0;
  }

  /** Whether a model has no worker that could complete a step. */
  private boolean isDeserted(Model model) {
    return node.catalog().state().workers(model.getId()).values().stream()
        .allMatch(WorkerSession::getAlone);
  }

  /**
   * The step after which a restored BSP model or a fork began: its shards know it from a worker.
   */
  private static long begunAfter(ModelSpec spec) {
    return spec.getConsistency() == Consistency.BSP && spec.getMadeStepsCount() > 0
        ? spec.getMadeSteps(0)
        : 0;
  }

  private Version append(CatalogCommand.Builder command) {
    return node.catalog().append(command.build()).join().getVersion();
  }

  /** Fails only when all have answered: a release that overtakes its hold releases nothing. */
  private static List<Steps> hold(List<Leader> leaders, Model model, Version version) {
    try (ExecutorService awaited = Executors.newVirtualThreadPerTaskExecutor()) {
      return each(awaited, leaders, leader -> leader.hold(model, version));
    }
  }

  private static <T> List<T> each(
      ExecutorService executor, List<Leader> leaders, Function<Leader, T> call) {
    List<CompletableFuture<T>> asked = new ArrayList<>();
    for (Leader leader : leaders) {
      asked.add(CompletableFuture.supplyAsync(() -> call.apply(leader), executor));
    }
    return asked.stream().map(CompletableFuture::join).toList();
  }

  private static RuntimeException unwrapped(RuntimeException e) {
    Throwable cause = e;
    while (cause instanceof CompletionException && cause.getCause() != null) {
      cause = cause.getCause();
    }
    if (cause instanceof StatusRuntimeException far) {
      return new Refusal(
          Reason.UNAVAILABLE,
          "the version was not sealed, try again: " + far.getStatus().getDescription());
    }
    if (cause instanceof Refusal refusal && refusal.reason() == Reason.NOT_LEADER) {
      return new Refusal(
          Reason.UNAVAILABLE, "the version was not sealed, try again: a shard has a new leader");
    }
    return cause instanceof RuntimeException plain ? plain : e;
  }

  private List<Leader> leaders(Map<String, ManagedChannel> channels) {
    Map<Integer, String> known = new HashMap<>();
    for (int shard = 0; shard < node.shardCount(); shard++) {
      String leader = node.shard(shard).leadership().leader();
      if (leader != null) {
        known.put(shard, leader);
      }
    }
    if (known.size() < node.shardCount()) { // this server has no replica of the rest
      survey.leaders().forEach(known::putIfAbsent);
    }
    List<Leader> leaders = new ArrayList<>();
    for (int shard = 0; shard < node.shardCount(); shard++) {
      leaders.add(leader(shard, known.get(shard), channels));
    }
    return leaders;
  }

  private Leader leader(int shard, @Nullable String id, Map<String, ManagedChannel> channels) {
    if (node.shard(shard).leadership().leads()) {
      return new Local(shard);
    }
    String address = id == null ? null : addressOf.apply(id);
    if (address == null) {
      throw new Refusal(Reason.UNAVAILABLE, "shard %d has no leader now".formatted(shard));
    }
    return new Remote(
        shard, channels.computeIfAbsent(address, text -> calls.channel(Address.of(text))));
  }

  /** The leader of a shard, here or on another server. */
  private interface Leader {
    /** Connects, and does what may take long, before any push is held. */
    Preparation prepare(Version version);

    Steps hold(Model model, Version version);

    long seal(Version version, long step, boolean unfinished);

    long release(Version version);

    default long releaseQuietly(Version version) {
      try {
        return release(version);
      } catch (RuntimeException gone) {
        return 0; // it times out there
      }
    }
  }

  /** This server leads the shard. */
  private final class Local implements Leader {
    private final int shard;
    private volatile long term;

    Local(int shard) {
      this.shard = shard;
    }

    @Override
    public Preparation prepare(Version version) {
      Preparation prepared = seals.prepare(version.getModelId(), shard).join();
      term = prepared.term();
      return prepared;
    }

    @Override
    public Steps hold(Model model, Version version) {
      return seals.hold(model, shard, version.getId(), term);
    }

    @Override
    public long seal(Version version, long step, boolean unfinished) {
      return seals.seal(shard, version.getId(), step, unfinished).join();
    }

    @Override
    public long release(Version version) {
      seals.release(shard, version.getId());
      return 0;
    }
  }

  /** Another server leads the shard. */
  private final class Remote implements Leader {
    private final int shard;
    private final ManagedChannel channel;
    private volatile long term;

    Remote(int shard, ManagedChannel channel) {
      this.shard = shard;
      this.channel = channel;
    }

    private SealingBlockingStub stub() {
      return SealingGrpc.newBlockingStub(channel).withDeadlineAfter(SECONDS, TimeUnit.SECONDS);
    }

    private SealRequest.Builder request(Version version) {
      return SealRequest.newBuilder()
          .setClusterId(node.clusterId())
          .setShard(shard)
          .setModelId(version.getModelId())
          .setVersion(version.getId());
    }

    @Override
    public Preparation prepare(Version version) {
      Prepared prepared = stub().prepare(request(version).build());
      term = prepared.getTerm();
      return new Preparation(
          term, steps(prepared.getSteps()), Set.copyOf(prepared.getUnheardList()));
    }

    @Override
    public Steps hold(Model model, Version version) {
      Held held =
          stub()
              .hold(
                  HoldRequest.newBuilder()
                      .setClusterId(node.clusterId())
                      .setShard(shard)
                      .setModelId(model.getId())
                      .setVersion(version.getId())
                      .setCatalogIndex(model.getCatalogIndex())
                      .setTerm(term)
                      .build());
      return steps(held);
    }

    private static Steps steps(Held held) {
      return new Steps(
          held.getStep(),
          held.hasClosed() ? OptionalLong.of(held.getClosed()) : OptionalLong.empty());
    }

    @Override
    public long seal(Version version, long step, boolean unfinished) {
      return stub()
          .seal(request(version).setStep(step).setUnfinished(unfinished).build())
          .getLogIndex();
    }

    @Override
    public long release(Version version) {
      return stub().release(request(version).build()).getStep();
    }
  }
}
