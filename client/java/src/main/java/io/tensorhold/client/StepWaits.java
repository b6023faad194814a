package io.tensorhold.client;

import io.tensorhold.proto.v1.ShardSteps;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Extends the deadlines of a worker's steps while they wait for other ranks. Thread-safe.
 *
 * <p>A push of a step is acknowledged when all ranks have sent theirs, which may take as long as
 * the model's straggler policy allows; the client's deadline is for servers that do not answer. So
 * once it has passed, the servers are asked whom the step waits for: once a deadline, for all
 * pushes. They are also asked after half of the first, since {@link WaitingShards} may miss a poll.
 */
final class StepWaits {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);
  private static final TrainingView NO_ANSWER = new TrainingView(List.of(), List.of());

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final int rank;
  private final long deadlineNanos;
  private final WaitingShards waiting;
  private boolean asking;

  /** When the servers were last asked after half a deadline. */
  private long halfwayAt = System.nanoTime();

  /** Wait after which a step is logged; doubles each time, so slow jobs log a few lines only. */
  private long noticeNanos = Duration.ofSeconds(2).toNanos();

  /** The last step that was logged before its deadline. */
  private long noticedStep;

  /** Until when the last answer counts. */
  private long until = System.nanoTime();

  /** Shards whose pushes may take until then. */
  private Set<Integer> shards = Set.of();

  /** Whether the last answer named nobody, and no push was answered since. */
  private boolean ended;

  StepWaits(ClusterConnection cluster, ModelHandle model, int rank) {
    this.cluster = cluster;
    this.model = model;
    this.rank = rank;
    this.deadlineNanos = cluster.options().deadline().toNanos();
    this.waiting = new WaitingShards(deadlineNanos);
  }

  /** Notes that a push was answered: then the others have a deadline more. */
  synchronized void progressed(int shard) {
    waiting.answeredPush(shard, System.nanoTime());
    ended = false;
  }

  /** Whether a push to a shard may take longer than its deadline. Does not block. */
  synchronized boolean more(int shard) {
    if (!asking && System.nanoTime() - until >= 0) {
      asking = cluster.execute(this::ask);
    }
    return asking || shards.contains(shard) || waiting.isWorking(shard, System.nanoTime());
  }

  /** Asks and logs whom a step waits for, well before its deadline. Does not block. */
  synchronized void notice(long step, long nanosLeft) {
    long half = deadlineNanos / 2;
    if (nanosLeft > 0 && nanosLeft <= half && System.nanoTime() - halfwayAt >= half) {
      halfwayAt = System.nanoTime();
      cluster.execute(() -> noteMissing(view()));
    }
    if (step > noticedStep && nanosLeft > 0 && deadlineNanos - nanosLeft >= noticeNanos) {
      noticedStep = step;
      noticeNanos *= 2;
      cluster.execute(() -> logMissing(view()));
    }
  }

  private void ask() {
    long askedAt = System.nanoTime();
    TrainingView view = NO_ANSWER;
    try {
      view = view();
    } finally {
      answered(view, askedAt);
    }
  }

  private TrainingView view() {
    try {
      return TrainingView.ask(cluster, cluster.map(), model.id());
    } catch (TensorholdException noAnswer) {
      return NO_ANSWER; // the deadline stands
    }
  }

  private static Set<Integer> shardsOf(TrainingView view) {
    return view.shards().stream().map(ShardSteps::getShard).collect(Collectors.toSet());
  }

  private synchronized List<String> noteMissing(TrainingView view) {
    List<String> missing = view.waits(model.id(), wait -> wait.getWaitingList().contains(rank));
    if (!missing.isEmpty()) {
      waiting.add(shardsOf(view), System.nanoTime());
    }
    return missing;
  }

  private List<String> logMissing(TrainingView view) {
    List<String> missing = noteMissing(view);
    if (!missing.isEmpty()) {
      logger.warn("rank {} of {}: {}", rank, model.name(), String.join("; ", missing));
    }
    return missing;
  }

  private void answered(TrainingView view, long askedAt) {
    List<String> missing = logMissing(view);
    synchronized (this) {
      long now = System.nanoTime();
      boolean late = missing.isEmpty() && ended && now - until < deadlineNanos;
      shards = late ? Set.of() : waiting.alive(shardsOf(view), askedAt);
      ended = missing.isEmpty() && !late;
      until = now + deadlineNanos;
      asking = false;
    }
  }
}
