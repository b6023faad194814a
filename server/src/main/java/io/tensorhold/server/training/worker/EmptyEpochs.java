package io.tensorhold.server.training.worker;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.log.CatalogWorker;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.OptionalInt;

/**
 * The workers that processes have closed without a step since their last one, as those do that read
 * the last step, or pass the finished epochs of a job that is resumed. Thread-safe.
 *
 * <p>Each close ends an epoch, and a rank that starts late begins with the count of the others. If
 * it then closes the same empty workers, it would count these epochs twice, seem to be ahead for
 * good, and not be waited for.
 *
 * <p>This is memory of the catalog's leader, which logs the count that results. It matters only
 * while the ranks of a job start.
 */
final class EmptyEpochs {
  private record Trainer(long model, int rank, long process) {
    static Trainer of(CatalogWorker worker) {
      var session = worker.getSession();
      return new Trainer(session.getModelId(), session.getRank(), worker.getProcess());
    }
  }

  /** So many closes after one step; the last was that of a session. */
  private record Closes(long step, int count, long session) {}

  /** The latest last. */
  private final LinkedHashMap<Trainer, Closes> closes = new LinkedHashMap<>();

  /**
   * Notes that a worker finishes without having made a step.
   *
   * @param live all workers of its model
   * @return the epochs that a rank has ended which has been here before; empty if the close is to
   *     count as any other
   */
  synchronized OptionalInt passedBy(
      CatalogWorker worker, long step, Collection<CatalogWorker> live) {
    Trainer own = Trainer.of(worker);
    long session = worker.getSession().getSession();
    Closes former = closes.get(own);
    boolean retried = former != null && former.session == session;
    int count = count(own, step) + (retried ? 0 : 1);
    closes.putLast(own, new Closes(step, count, session));
    if (closes.size() > Limits.WORKER_SESSIONS) {
      var _ = closes.pollFirstEntry();
    }
    return live.stream()
        .filter(other -> !Trainer.of(other).equals(own) && count(Trainer.of(other), step) >= count)
        .mapToInt(CatalogWorker::getRounds)
        .filter(epochs -> epochs > 0 && epochs <= worker.getRounds())
        .max();
  }

  private int count(Trainer trainer, long step) {
    Closes known = closes.get(trainer);
    return known != null && known.step == step ? known.count : 0;
  }
}
