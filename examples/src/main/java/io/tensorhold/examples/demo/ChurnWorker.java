package io.tensorhold.examples.demo;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.DiLoCo;
import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * A rank of a {@link Churn}: a thread that trains until it is stopped. When it is killed, it loses
 * all that it has and does not leave the model, as a process would.
 */
final class ChurnWorker implements Runnable {
  private final Churn.Job job;
  private final ClientOptions options;
  private final String model;
  private final int rank;
  private final long stepNanos;
  private final boolean sendsSeldom;

  /**
   * By fragment, the nanoseconds of steps that it has not sent, and of those that are under way.
   */
  private final long[] unsent = new long[2];

  private long underWay;
  private long useful;
  private @Nullable Worker worker;
  private long deadUntil = System.nanoTime();
  private boolean stopped;

  /**
   * A rank that has not joined yet.
   *
   * @param stepNanos that the gradients of a step take at least
   * @param sendsSeldom whether it trains as DiLoCo
   */
  ChurnWorker(
      Churn.Job job,
      ClientOptions options,
      String model,
      int rank,
      long stepNanos,
      boolean sendsSeldom) {
    this.job = job;
    this.options = options;
    this.model = model;
    this.rank = rank;
    this.stepNanos = stepNanos;
    this.sendsSeldom = sendsSeldom;
  }

  /** Kills it; it starts again after so many nanoseconds. */
  synchronized void kill(long nanos) {
    deadUntil = System.nanoTime() + nanos;
    if (worker != null) {
      worker.abandon();
      worker = null;
    }
  }

  /** Ends it; returns the nanoseconds of its steps that were not lost. */
  synchronized long stop() {
    stopped = true;
    long kept = worker == null ? 0 : (unsent[0] + unsent[1] + underWay) / 2;
    kill(0);
    return useful + kept;
  }

  @Override
  public void run() {
    while (awaitStart()) {
      try (TensorholdClient client = TensorholdClient.connect(options)) {
        Worker joined = client.joinModel(model, new JoinOptions(rank, DemoTraining.WORKERS));
        try {
          begin(joined);
          train(client, joined);
        } catch (RuntimeException e) {
          boolean late = reason(e).equals("STEP_CLOSED"); // it begins again with the present values
          if (holds(joined) && !late) {
            throw e;
          }
        } finally {
          joined.abandon();
        }
      }
    }
  }

  private static String reason(RuntimeException failure) {
    Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
    return cause instanceof TensorholdException known ? known.reason() : "";
  }

  private boolean awaitStart() {
    while (isDead()) {
      LockSupport.parkNanos(stepNanos);
    }
    synchronized (this) {
      return !stopped;
    }
  }

  private synchronized boolean isDead() {
    return deadUntil - System.nanoTime() > 0;
  }

  private synchronized void begin(Worker joined) {
    worker = stopped || isDead() ? null : joined;
    unsent[0] = 0;
    unsent[1] = 0;
    underWay = 0;
  }

  @SuppressWarnings("ReferenceEquality") // each life has a worker of its own
  private synchronized boolean holds(Worker joined) {
    return worker == joined;
  }

  private void train(TensorholdClient client, Worker joined) {
    Parameter e = joined.model().parameter(DemoTraining.ENCODER);
    Parameter d = joined.model().parameter(DemoTraining.DECODER);
    Map<Parameter, float[]> values = Map.of(e, client.pullFloats(e), d, client.pullFloats(d));
    float[] encoder = values.get(e);
    float[] decoder = values.get(d);
    float[] gradE = new float[encoder.length];
    float[] gradD = new float[decoder.length];
    Autoencoder share = new Autoencoder(job.shares().get(rank));
    ComparedWorker.InnerAdam ofEncoder = new ComparedWorker.InnerAdam(encoder);
    ComparedWorker.InnerAdam ofDecoder = new ComparedWorker.InnerAdam(decoder);
    DiLoCo outer = null;
    if (sendsSeldom) {
      joined.session().encodeGradients(GradientCodec.of(Codec.Q4_0).withErrorFeedback());
      outer =
          new DiLoCo(
              joined, List.of(List.of(e), List.of(d)), values, job.innerSteps(), job.overlap());
    }
    for (int step = 1; holds(joined); step++) {
      long begun = System.nanoTime();
      var _ = share.gradients(encoder, decoder, gradE, gradD);
      while (System.nanoTime() - begun < stepNanos) {
        LockSupport.parkNanos(stepNanos - (System.nanoTime() - begun));
      }
      long took = System.nanoTime() - begun;
      if (outer == null) {
        joined
            .stepAndPull(
                joined.lastStep() + step,
                Map.of(e, MemorySegment.ofArray(gradE), d, MemorySegment.ofArray(gradD)),
                Map.of(e, MemorySegment.ofArray(encoder), d, MemorySegment.ofArray(decoder)))
            .join();
        acknowledged(took);
      } else {
        ofEncoder.step(step, gradE);
        ofDecoder.step(step, gradD);
        outer.afterInnerStep();
        stepped(step, took);
      }
    }
  }

  private synchronized void acknowledged(long nanos) {
    useful += nanos;
  }

  /** An inner step is half in the model when one fragment that has it is acknowledged. */
  private synchronized void stepped(int step, long nanos) {
    int interval = job.innerSteps() / 2;
    unsent[0] += nanos;
    unsent[1] += nanos;
    if (step % interval == 0) {
      int fragment = step / interval % 2;
      underWay = unsent[fragment];
      unsent[fragment] = 0;
    }
    if (step % interval == job.overlap()) {
      useful += underWay / 2;
      underWay = 0;
    }
  }
}
