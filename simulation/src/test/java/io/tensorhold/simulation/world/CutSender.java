package io.tensorhold.simulation.world;

import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CheckpointRequest;
import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.SimulatedLockSupport;
import io.tensorhold.simulation.reference.Contribution;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.TreeSet;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * A worker that speaks the protocol without the SDK, and cuts its steps as {@link StepCut} draws
 * it. It sends few messages before it has answers.
 */
final class CutSender implements StepSender {
  private static final long BUCKET_NANOS = 5_000_000;
  private static final long SILENCE_NANOS = 2_000_000_000L;

  private final Servers servers;
  private final SplittableRandom random;
  private final StepCut cut;
  private final long model;
  private final JoinModelResponse joined;
  private final int windowBytes;
  private final boolean checkpointed;
  private final boolean released;
  private final Map<Integer, Long> terms = new HashMap<>();
  private final Map<String, ShardStream> streams = new HashMap<>();
  private final TreeSet<Long> outstanding = new TreeSet<>();
  private final long lastStep;
  private long lastSeq;
  private int inFlight;

  /** Whether its last step was made without it: then it exceeds a window that stands still. */
  private boolean leftOut;

  private boolean closed;
  private @Nullable Thread waiting;

  /** Joins a model under a rank. */
  CutSender(Servers servers, Model model, JobPlan plan, int rank, SplittableRandom random) {
    this.servers = servers;
    this.model = model.getId();
    this.random = random;
    this.checkpointed = plan.rules().checkpointed();
    this.released = plan.workers() == JobPlan.Workers.RELEASED;
    boolean any = plan.workers() == JobPlan.Workers.ANY;
    this.windowBytes = any ? plan.windowBytes() >> random.nextInt(11) : plan.windowBytes();
    boolean inOrder = !any || !plan.ample() || windowBytes < plan.stepBytes() / plan.ranks();
    this.cut = new StepCut(plan, model, servers.map().getShardCount(), inOrder, random);
    JoinModelRequest request =
        JoinModelRequest.newBuilder()
            .setModelId(model.getId())
            .setRank(rank)
            .setWorkers(plan.ranks())
            .setNonce(random.nextLong() | 1)
            .build();
    this.joined = servers.catalog(stub -> stub.joinModel(request));
    // As the SDKs do: claims take long while a shard has no leader.
    Host.current().start("heartbeat", this::beat);
    try {
      this.lastStep = claim();
    } catch (RuntimeException e) {
      closed = true;
      throw e;
    }
  }

  /** Claims the rank on all shards, and returns their last common step. */
  private long claim() {
    long least = Long.MAX_VALUE;
    for (int shard : cut.shards()) {
      ClaimRankRequest claim =
          ClaimRankRequest.newBuilder()
              .setModelId(model)
              .setShard(shard)
              .setSession(joined.getSession())
              .setCatalogIndex(joined.getCatalogIndex())
              .build();
      ClaimRankResponse answer =
          servers.shard(shard, TrainingGrpc::newBlockingStub, stub -> stub.claimRank(claim));
      terms.put(shard, answer.getTerm());
      least = Math.min(least, answer.getLastStep());
    }
    return least;
  }

  private void beat() {
    HeartbeatRequest request =
        HeartbeatRequest.newBuilder().setSession(joined.getSession()).build();
    while (!closed) {
      SimulatedLockSupport.parkNanos(joined.getLeaseMs() / 3 * 1_000_000L);
      try {
        if (!closed) {
          var _ = servers.catalog(stub -> stub.heartbeat(request));
        }
      } catch (TensorholdException ended) {
        return; // The next step says so.
      }
    }
  }

  @Override
  public long lastStep() {
    return lastStep;
  }

  @Override
  public void step(Contribution own) {
    try {
      step(own, Integer.MAX_VALUE);
      leftOut = false;
    } catch (TensorholdException e) {
      leftOut |= !released && e.reason().equals("STEP_CLOSED");
      throw e;
    }
  }

  @Override
  public void beginStep(Contribution own) {
    try {
      step(own, 1 + random.nextInt(cut.messages(own).size()));
    } catch (TensorholdException refused) {
      // Nobody waits for its answer.
    }
  }

  /** Sends so many messages of a step, and waits for their answers if these are all. */
  private void step(Contribution own, int most) {
    List<StepMessage> messages = cut.messages(own);
    Map<Integer, Integer> parts = new HashMap<>();
    messages.forEach(message -> parts.merge(message.shard, 1, Integer::sum));
    Map<Integer, Integer> sent = new HashMap<>();
    int count = 0;
    int position = 0;
    long began = Host.current().simulation().nanos();
    try {
      for (StepMessage message : messages) {
        if (count++ == most) {
          return;
        }
        int part = sent.merge(message.shard, 1, Integer::sum) - 1;
        int size = message.payload.size();
        await(
            messages,
            () ->
                inFlight == 0
                    || inFlight + size <= windowBytes
                    || (leftOut && Host.current().simulation().nanos() - began >= SILENCE_NANOS));
        if (random.nextInt(8) == 0) { // the next bucket's gradients are not there yet
          SimulatedLockSupport.parkNanos(1 + random.nextLong(BUCKET_NANOS));
        }
        message.number(joined.getSession(), ++lastSeq, part, parts.get(message.shard));
        if (!released) {
          position = message.place(position, own.step());
        }
        message.expect(checkpointed ? terms.get(message.shard) : 0);
        outstanding.add(message.seq);
        inFlight += size;
        stream(message).send(message);
      }
      await(messages, () -> messages.stream().allMatch(message -> message.answered));
    } finally {
      if (count <= most) {
        messages.forEach(this::drop);
      }
    }
  }

  private interface Condition {
    boolean met();
  }

  /** Waits for a condition; throws the first refusal of a message. */
  private void await(List<StepMessage> messages, Condition condition) {
    long silentSince = Host.current().simulation().nanos();
    while (true) {
      for (StepMessage message : messages) {
        if (message.answered && outstanding.remove(message.seq)) {
          inFlight -= message.payload.size();
        }
        if (message.refusal != null) {
          throw message.refusal;
        }
      }
      if (condition.met()) {
        return;
      }
      waiting = Thread.currentThread();
      SimulatedLockSupport.parkNanos(SILENCE_NANOS); // or until an answer comes
      waiting = null;
      if (Host.current().simulation().nanos() - silentSince >= SILENCE_NANOS) {
        servers.refresh();
        streams.values().forEach(ShardStream::leaveFormerLeader);
        silentSince = Host.current().simulation().nanos();
      }
    }
  }

  /** Gives a message up that was not answered: its step has failed. */
  private void drop(StepMessage message) {
    if (outstanding.remove(message.seq)) {
      inFlight -= message.payload.size();
      stream(message).drop(message);
    }
  }

  private ShardStream stream(StepMessage message) {
    boolean ofRows = message.rows != null;
    return streams.computeIfAbsent(
        message.shard + (ofRows ? " rows" : " blocks"),
        key -> new ShardStream(servers, message.shard, ofRows, this::ackedBelow, this::answered));
  }

  private long ackedBelow() {
    return outstanding.isEmpty() ? lastSeq + 1 : outstanding.first();
  }

  private void answered(PushResponse answer) {
    terms.merge(answer.getShard(), answer.getTerm(), Math::max);
    LockSupport.unpark(waiting);
  }

  @Override
  public void checkpoint() {
    for (int shard : cut.shards()) {
      CheckpointRequest request =
          CheckpointRequest.newBuilder()
              .setModelId(model)
              .setShard(shard)
              .setExpectTerm(terms.get(shard))
              .build();
      var _ = servers.shard(shard, BlocksGrpc::newBlockingStub, stub -> stub.checkpoint(request));
    }
  }

  @Override
  public void leave() {
    LeaveRequest request =
        LeaveRequest.newBuilder().setSession(joined.getSession()).setFinished(true).build();
    var _ = servers.catalog(stub -> stub.leave(request));
    abandon();
  }

  @Override
  public void abandon() {
    closed = true;
    streams.values().forEach(ShardStream::close);
  }
}
