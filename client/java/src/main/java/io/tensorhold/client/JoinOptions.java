package io.tensorhold.client;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * How a worker joins a model.
 *
 * @param rank from 0; null: the lowest that is free; of a fixed number, a lost one first
 * @param workers ranks of the model, checked against the model's own; 0: not checked
 * @param label informational: host, process, job
 * @param lease how long the session survives without a heartbeat, 1 s to 1 h; the SDK sends three
 *     in that time
 * @param takeOver whether a rank that is held goes to this worker, as after a restart; otherwise
 *     joining fails with RANK_TAKEN
 */
public record JoinOptions(
    @Nullable Integer rank, int workers, String label, Duration lease, boolean takeOver) {
  /** A lease of 15 seconds, a label of host and process, and taking over. */
  public JoinOptions(@Nullable Integer rank, int workers) {
    this(rank, workers, thisProcess(), Duration.ofSeconds(15), true);
  }

  private static String thisProcess() {
    String host = System.getenv("HOSTNAME");
    return "%s pid %d".formatted(host == null ? "a host" : host, ProcessHandle.current().pid());
  }

  /** The same with another label. */
  public JoinOptions withLabel(String other) {
    return new JoinOptions(rank, workers, other, lease, takeOver);
  }

  /** The same with another lease. */
  public JoinOptions withLease(Duration other) {
    return new JoinOptions(rank, workers, label, other, takeOver);
  }

  /** The same, but a rank that is held stays with its holder. */
  public JoinOptions withoutTakeOver() {
    return new JoinOptions(rank, workers, label, lease, false);
  }
}
