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
 * pushes.
 */
final class StepWaits {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);
  private static final TrainingView NO_ANSWER = new TrainingView(List.of(), List.of());

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final int rank;
  private final long deadlineNanos;
  private boolean asking;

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
  }

  /** Notes that a push was answered: then the others have a deadline more. */
  synchronized void progressed() {
    ended = false;
  }

  /** Whether a push to a shard may take longer than its deadline. Does not block. */
  synchronized boolean more(int shard) {
    if (!asking && System.nanoTime() - until >= 0) {
      asking = cluster.execute(this::ask);
    }
    return asking || shards.contains(shard);
  }

  /** Logs whom a step waits for, once, well before its deadline. Does not block. */
  synchronized void notice(long step, long nanosLeft) {
    if (step > noticedStep && nanosLeft > 0 && deadlineNanos - nanosLeft >= noticeNanos) {
      noticedStep = step;
      noticeNanos *= 2;
      cluster.execute(() -> logMissing(view()));
    }
  }

  private void ask() {
    TrainingView view = NO_ANSWER;
    try {
      view = view();
    } finally {
      answered(view);
    }
  }

  private TrainingView view() {
    try {
      return TrainingView.ask(cluster, cluster.map(), model.id());
    } catch (TensorholdException noAnswer) {
      return NO_ANSWER; // the deadline stands
    }
  }

  private List<String> logMissing(TrainingView view) {
    List<String> missing = view.waits(model.id(), wait -> wait.getWaitingList().contains(rank));
    if (!missing.isEmpty()) {
      logger.warn("rank {} of {}: {}", rank, model.name(), String.join("; ", missing));
    }
    return missing;
  }

  private void answered(TrainingView view) {
    List<String> missing = logMissing(view);
    synchronized (this) {
      long now = System.nanoTime();
      boolean late = missing.isEmpty() && ended && now - until < deadlineNanos;
      shards =
          late
              ? Set.of()
              : view.shards().stream().map(ShardSteps::getShard).collect(Collectors.toSet());
      ended = missing.isEmpty() && !late;
      until = now + deadlineNanos;
      asking = false;
    }
  }
}
