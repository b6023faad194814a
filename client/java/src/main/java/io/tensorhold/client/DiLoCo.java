package io.tensorhold.client;

import io.tensorhold.proto.v1.ShardSteps;
import java.lang.foreign.MemorySegment;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Low-communication training: a worker makes many steps of a local optimizer, and sends the change
 * of its parameters instead of gradients. Douillard et al., "DiLoCo", 2023; in fragments:
 * "Streaming DiLoCo", 2025.
 *
 * <p>The parameters are split into F fragments. After every H / F inner steps the worker pushes the
 * next fragment's pseudo-gradient as a step: its values when they were last received minus its
 * values now. So each fragment is sent every H inner steps. The model is BSP or QUORUM, and its
 * optimizer is the outer one: sgd with momentum 0.9, nesterov and lr 0.7 in the paper. The new
 * values are applied {@code overlap} inner steps later, plus the worker's own changes since the
 * push, so inner steps wait for the network only if an answer takes longer. (The paper blends the
 * two instead.)
 *
 * <p>All workers use the same H, F and overlap. A worker that joins again begins with the fragment
 * that is due. {@link Session#encodeGradients} sets the codec of pseudo-gradients: q4_0 with error
 * feedback works well.
 *
 * <p>A QUORUM model weights a pseudo-gradient by the inner steps and samples that are in it, and
 * goes on without workers that are slow or gone.
 *
 * <pre>{@code
 * DiLoCo outer = new DiLoCo(worker, fragments, values, 100, 5);
 * for (int i = 0; i < steps; i++) {
 *   innerStep(values);
 *   outer.afterInnerStep();
 * }
 * outer.finish();
 * }</pre>
 *
 * <p>Not thread-safe.
 */
public final class DiLoCo {
  private final Worker worker;
  private final List<List<Parameter>> fragments;
  private final Map<Parameter, float[]> values;
  private final Map<Parameter, float[]> received = new HashMap<>();
  private final int interval;
  private final int overlap;

  /** By fragment, the inner steps and the samples so far when it was last sent. */
  private final long[] sentSteps;

  private final long[] sentSamples;
  private long innerSteps;
  private long samples;
  private long outerSteps;
  private @Nullable Sent sent;

  /** Of {@link #sent} while it is under way; null if that has failed, and is to be sent again. */
  private @Nullable CompletableFuture<PushResult> answer;

  /** A fragment whose new values have not been applied yet. */
  private record Sent(
      long number,
      PushMessage.Work work,
      List<Parameter> fragment,
      Map<Parameter, @Nullable MemorySegment> gradients,
      Map<Parameter, float[]> then,
      Map<Parameter, float[]> updated) {}

  /**
   * Begins with values that were just pulled. Rounds of a QUORUM model need to know their age: if
   * they were not pulled through {@link Worker#model}, they are pulled again.
   *
   * @param fragments parameters that are sent together; H is a multiple of their number
   * @param values of all parameters of all fragments, which the inner steps change
   * @param innerSteps H, between two sends of a fragment
   * @param overlap inner steps between the push of a fragment and the use of its new values, less
   *     than H / F; 0: waits for them
   */
  public DiLoCo(
      Worker worker,
      List<List<Parameter>> fragments,
      Map<Parameter, float[]> values,
      int innerSteps,
      int overlap) {
    int count = fragments.size();
    if (count == 0 || innerSteps < count || innerSteps % count != 0) {
      throw new IllegalArgumentException(
          "inner steps: value=%d allowed=multiples of the %d fragments"
              .formatted(innerSteps, count));
    }
    if (overlap < 0 || overlap >= innerSteps / count) {
      throw new IllegalArgumentException(
          "overlap: value=%d allowed=0..%d".formatted(overlap, innerSteps / count - 1));
    }
    this.worker = worker;
    this.fragments = List.copyOf(fragments);
    this.values = Map.copyOf(values);
    this.interval = innerSteps / count;
    this.overlap = overlap;
    this.sentSteps = new long[count];
    this.sentSamples = new long[count];
    this.outerSteps = stepsOfWorker();
    ModelHandle model = worker.model();
    if (model.hasRounds() && count > 1) {
      // Ranks count their own steps. Workers that wait at different fragments would never meet.
      long due = worker.training().dueStep(model.id());
      outerSteps += Math.floorMod(due - 1 - outerSteps, count);
    }
    for (List<Parameter> fragment : fragments) {
      for (Parameter parameter : fragment) {
        float[] own = valuesOf(parameter);
        if (model.hasRounds() && !model.hasPulled(parameter)) {
          float[] pulled = worker.reader().pullFloats(model.parameter(parameter.id()));
          System.arraycopy(pulled, 0, own, 0, own.length);
        }
        received.put(parameter, own.clone());
      }
    }
  }

  private long stepsOfWorker() {
    return Math.max(worker.lastStep(), worker.progress().highest());
  }

  private float[] valuesOf(Parameter parameter) {
    float[] own = values.get(parameter);
    if (own == null || own.length != parameter.elements()) {
      throw new IllegalArgumentException(
          "values of %s: value=%s allowed=%d elements"
              .formatted(parameter, own == null ? "none" : own.length, parameter.elements()));
    }
    return own;
  }

  /**
   * Call it after every inner step: it sends a fragment if one is due, and applies the new values
   * of one that was sent {@code overlap} steps ago.
   *
   * <p>Training can go on after a failure. The next call sends the outer step again as it was, and
   * it counts once. After STEP_CLOSED the fragment has the stored values instead.
   *
   * @throws TensorholdException why an outer step failed, as {@link Worker#step} says
   */
  public void afterInnerStep() {
    afterInnerStep(1);
  }

  /**
   * The same for workers whose batches differ.
   *
   * @param stepSamples or tokens of this inner step, from 1: the weight in rounds of a QUORUM model
   *     is made of them
   */
  public void afterInnerStep(long stepSamples) {
    if (stepSamples < 1) {
      throw new IllegalArgumentException("samples: value=%d allowed=from 1".formatted(stepSamples));
    }
    samples += stepSamples;
    innerSteps++;
    if (sent != null && answer == null) {
      takeOver(sent);
    }
    if (innerSteps % interval == 0) {
      answer = push(next(true));
    }
    if (sent != null && innerSteps % interval == overlap) {
      takeOver(sent);
    }
  }

  /**
   * Outer steps of this worker's rank so far, including those of earlier runs, and of a QUORUM
   * model those that it left out to begin with the fragment that was due.
   */
  public long outerSteps() {
    return outerSteps;
  }

  /**
   * Sends what each fragment still lacks of the inner steps. Afterwards this worker has the values
   * of the store, as all others do.
   *
   * <p>It returns when all workers have called it or left the model. Those that have made fewer
   * inner steps take part in the outer steps of the others until then, and count as unchanged. So
   * all make the same number of outer steps.
   *
   * <p>With a QUORUM model it sends each fragment that has changed once, and the others go on.
   * Close the worker then: rounds count on it as long as it is live.
   *
   * @throws TensorholdException why an outer step failed, as {@link Worker#step} says
   */
  public void finish() {
    if (sent != null) {
      takeOver(sent);
    }
    if (worker.model().hasRounds()) {
      finishRounds();
      return;
    }
    int count = fragments.size();
    int unchanged = 0;
    for (int i = 0; unchanged < count; i++) {
      List<Parameter> fragment = nextFragment();
      if (i < count && hasChanged(fragment)) {
        takeOver(next(true));
        unchanged = 0;
      } else {
        unchanged = takePart(fragment) ? 0 : unchanged + 1;
      }
    }
  }

  /**
   * Sends fragments in turn up to the last that has changed, and pulls the rest. A step without
   * gradients would leave this rank in their open rounds, where it counts for the quorum until one
   * of the ranks there comes again: the next job may have others.
   */
  private void finishRounds() {
    int due = fragments.size();
    while (due > 0 && !hasChanged(fragmentAfter(outerSteps + due - 1))) {
      due--;
    }
    for (int i = 0; i < due; i++) {
      takeOver(next(hasChanged(nextFragment())));
    }
    for (int i = 0; i < fragments.size() - due; i++) {
      pull(fragmentAfter(outerSteps + i));
    }
  }

  private List<Parameter> nextFragment() {
    return fragmentAfter(outerSteps);
  }

  private List<Parameter> fragmentAfter(long steps) {
    return fragments.get((int) (steps % fragments.size()));
  }

  private boolean hasChanged(List<Parameter> fragment) {
    return fragment.stream().anyMatch(this::hasChanged);
  }

  /** Whether inner steps have changed a parameter since its values were received. */
  private boolean hasChanged(Parameter parameter) {
    float[] own = valuesOf(parameter);
    float[] old = received.get(parameter);
    return IntStream.range(0, own.length).anyMatch(i -> own[i] != old[i]);
  }

  /**
   * Makes an outer step to which this worker has nothing to add.
   *
   * @return whether another worker had: if not, the servers change nothing, and count no step of
   *     the optimizer
   */
  private boolean takePart(List<Parameter> fragment) {
    long before = optimizerSteps(fragment);
    Map<Parameter, @Nullable MemorySegment> nothing = new HashMap<>();
    fragment.forEach(parameter -> nothing.put(parameter, null));
    try {
      join(worker.step(outerSteps + 1, nothing));
    } catch (TensorholdException e) {
      throw failed(next(false), e); // unless that ends it, it is sent again and brings the values
    }
    outerSteps++;
    if (optimizerSteps(fragment) == before) {
      return false;
    }
    pull(fragment);
    return true;
  }

  /** Replaces the values of a fragment with the stored ones. */
  private void pull(List<Parameter> fragment) {
    for (Parameter parameter : fragment) {
      float[] updated = stored(parameter);
      System.arraycopy(updated, 0, valuesOf(parameter), 0, updated.length);
      received.put(parameter, updated);
    }
  }

  /**
   * The sum of the optimizer's steps over all blocks of a fragment. Any one may miss a step: it had
   * made it before a worker was killed, or no rank has a gradient of its tensor.
   */
  private long optimizerSteps(List<Parameter> fragment) {
    AtomicLong steps = new AtomicLong();
    var blocks = fragment.stream().filter(one -> one.blocks() > 0).map(Parameter::allBlocks);
    worker
        .reader()
        .pullBlocks(
            worker.model(), blocks.toList(), null, (block, _) -> steps.addAndGet(block.getStep()));
    return steps.get();
  }

  /** The next outer step; unless its fragment has changed, as one without gradients. */
  private Sent next(boolean changed) {
    List<Parameter> fragment = nextFragment();
    Map<Parameter, @Nullable MemorySegment> gradients = new HashMap<>();
    Map<Parameter, float[]> then = new HashMap<>();
    Map<Parameter, float[]> updated = new HashMap<>();
    for (Parameter parameter : fragment) {
      float[] now = valuesOf(parameter).clone();
      float[] old = received.get(parameter);
      float[] gradient = new float[now.length];
      for (int i = 0; i < now.length; i++) {
        gradient[i] = old[i] - now[i];
      }
      then.put(parameter, now);
      updated.put(parameter, new float[now.length]);
      gradients.put(parameter, changed ? MemorySegment.ofArray(gradient) : null);
    }
    int index = (int) (outerSteps % fragments.size());
    PushMessage.Work work =
        new PushMessage.Work(
            Math.max(1, innerSteps - sentSteps[index]), Math.max(1, samples - sentSamples[index]));
    sentSteps[index] = innerSteps;
    sentSamples[index] = samples;
    Sent next = new Sent(++outerSteps, work, fragment, gradients, then, updated);
    sent = next;
    return next;
  }

  private CompletableFuture<PushResult> push(Sent step) {
    Map<Parameter, MemorySegment> targets = new HashMap<>();
    step.updated.forEach(
        (parameter, target) -> targets.put(parameter, MemorySegment.ofArray(target)));
    PushMessage.Work ofPlainSteps = worker.swapWork(step.work);
    try {
      if (worker.model().hasRounds()) {
        makeSkippedSteps(step.number);
      }
      return worker.stepAndPull(step.number, step.gradients, targets);
    } catch (TensorholdException e) { // error feedback and clipping refuse values at once
      throw failed(step, e);
    } finally {
      var _ = worker.swapWork(ofPlainSteps);
    }
  }

  /**
   * Makes the steps that were left out before one, without gradients. If the worker is then killed,
   * no shard is past the step that its successor begins with, which it would refuse or ignore.
   */
  private void makeSkippedSteps(long before) {
    for (long skipped = stepsOfWorker() + 1; skipped < before; skipped++) {
      join(worker.step(skipped, Map.of()));
    }
  }

  private static void join(CompletableFuture<PushResult> step) {
    try {
      step.join();
    } catch (CompletionException e) {
      throw TensorholdException.of(e);
    }
  }

  /**
   * Waits for an outer step, after sending it unless it is under way, and applies its values. Some
   * shards may have counted one that fails: so its work is never part of a later step.
   */
  private void takeOver(Sent step) {
    CompletableFuture<PushResult> awaited = answer == null ? push(step) : answer;
    answer = null;
    try {
      join(awaited);
    } catch (TensorholdException e) {
      throw failed(step, e);
    }
    apply(step);
  }

  /** Ends an outer step that can't be sent again; returns its failure. */
  private TensorholdException failed(Sent step, TensorholdException why) {
    switch (why.reason()) {
      case "STEP_CLOSED", "STEP_CONFLICT" -> catchUp(step);
      case "NONFINITE" -> sent = null; // no shard has it, and none would take it
      default -> {}
    }
    return why;
  }

  /** Skips the steps that are made, and applies the stored values in place of their answers. */
  private void catchUp(Sent step) {
    LongStream made = worker.training().shards().stream().mapToLong(ShardSteps::getClosedStep);
    // A shard that has lost its overlay repeats steps that the others still have.
    long last = (worker.model().checkpointed() ? made.min() : made.max()).orElse(0);
    for (long skipped = outerSteps;
        skipped < Math.min(last, outerSteps + fragments.size() - 1);
        skipped++) {
      for (Parameter parameter : fragmentAfter(skipped)) {
        rebase(parameter, received.get(parameter), stored(parameter));
      }
    }
    step.fragment.forEach(parameter -> step.updated.put(parameter, stored(parameter)));
    outerSteps = Math.max(outerSteps, last);
    apply(step);
  }

  private float[] stored(Parameter parameter) {
    return worker.reader().pullFloats(worker.model().parameter(parameter.id()));
  }

  private void apply(Sent done) {
    done.fragment.forEach(one -> rebase(one, done.then.get(one), done.updated.get(one)));
    sent = null;
  }

  /** Gives a parameter new values, plus the worker's own changes since it had others. */
  private void rebase(Parameter parameter, float[] then, float[] updated) {
    float[] own = valuesOf(parameter);
    for (int i = 0; i < own.length; i++) {
      own[i] = updated[i] + (own[i] - then[i]);
    }
    received.put(parameter, updated);
  }
}
