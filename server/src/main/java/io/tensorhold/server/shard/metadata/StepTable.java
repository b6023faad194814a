package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.StepPart;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.Map;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * Training steps that a shard has applied, by model. It is part of the replicated state and flushed
 * together with the blocks, so that counters and weights always match. A model is identified by its
 * first parameter, and removed with it.
 */
public final class StepTable {
  private final TreeMap<Long, ModelSteps> models = new TreeMap<>(Long::compareUnsigned);

  /** Steps of a model; none if the table does not contain it. */
  public ModelSteps get(long model) {
    ModelSteps steps = models.get(model);
    return steps == null ? new ModelSteps() : steps;
  }

  private ModelSteps getOrAdd(long model) {
    return models.computeIfAbsent(model, id -> new ModelSteps());
  }

  /** The outcome of a push that must not be applied; null if it is the next of all its ranks. */
  public @Nullable Outcome rejection(StepPart step, Push push) {
    ModelSteps steps = get(step.model());
    if (step.members().stream().anyMatch(steps::fenced)) {
      return Outcome.FENCED;
    }
    if (step.together() && push.tags().isEmpty() && steps.isPast(step.step())) {
      return Outcome.CLOSED; // a mean with which no rank's message ends
    }
    for (int i = 0; i < push.tags().size(); i++) {
      Outcome rejection = steps.rejection(step, step.messages().get(i), push, push.tags().get(i));
      if (rejection != null) {
        return rejection;
      }
    }
    return null;
  }

  /** What of a push its step does not have yet; the same push if it has none of it. */
  public Push remaining(StepPart step, Push push) {
    return get(step.model()).remaining(step, push);
  }

  /** Records a push that was not rejected. */
  public void applied(StepPart step, Push push) {
    long[] sessions = push.tags().stream().mapToLong(Tag::session).toArray();
    getOrAdd(step.model()).applied(step, push, sessions);
  }

  /** Makes a session the holder of a rank. */
  public Outcome claim(Command.Claim claim) {
    return getOrAdd(claim.model())
        .claim(claim.rank(), claim.session(), claim.together(), claim.base());
  }

  /** Continues from the steps of a checkpoint. */
  void adopt(long model, ModelSteps steps) {
    getOrAdd(model).adopt(steps);
  }

  public boolean contains(long model) {
    return models.containsKey(model);
  }

  /** Encodes the steps of a model; empty if the table does not contain it. */
  public byte[] toBytes(long model) {
    ModelSteps steps = models.get(model);
    return steps == null ? new byte[0] : steps.toBytes();
  }

  /** Encodes the steps of a model for a checkpoint, whose entry of the log has a limited size. */
  public byte[] checkpointed(long model) {
    byte[] whole = toBytes(model);
    return whole.length <= Limits.ENTRY_TARGET_BYTES ? whole : get(model).toBytes(true);
  }

  /** Encodes what a version keeps of its model's steps; empty if the table does not contain it. */
  public byte[] sealedBy(Command.VersionChange seal) {
    long model = seal.first();
    return seal.countersOnly() && contains(model)
        ? get(model).counters().toBytes()
        : toBytes(model);
  }

  /** A copy of the steps of a model. */
  public ModelSteps copy(long model) {
    return ModelSteps.of(get(model).toBytes());
  }

  public void put(long model, ModelSteps steps) {
    models.put(model, steps);
  }

  public void clear() {
    models.clear();
  }

  public void drop(long first, long last) {
    models.keySet().removeIf(model -> IdRanges.between(first, model, last));
  }

  /** Whether earlier releases could not read it. */
  boolean extended() {
    return models.values().stream().anyMatch(ModelSteps::extended);
  }

  /**
   *
   *
   * <pre>
   * u32 n, n × (u64 model, steps (see {@link ModelSteps#write}), and if extended, their extension
   * (see {@link ModelSteps#writeExtension}))
   * </pre>
   */
  void write(DataOutput out, boolean extended) throws IOException {
    out.writeInt(models.size());
    for (Map.Entry<Long, ModelSteps> entry : models.entrySet()) {
      out.writeLong(entry.getKey());
      entry.getValue().write(out);
      if (extended) {
        entry.getValue().writeExtension(out, false);
      }
    }
  }

  void read(DataInput in, boolean withFactors, boolean extended) throws IOException {
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      long model = in.readLong();
      ModelSteps steps = ModelSteps.read(in, withFactors);
      if (extended) {
        steps.readExtension(in);
      }
      models.put(model, steps);
    }
  }
}
