package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.Outcome;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.Collections;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.TreeMap;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/**
 * Sealed versions of a shard, by model; part of the replicated state. Numbers of deleted versions
 * are recorded, so that a late command can't seal one again.
 */
public final class VersionTable {
  private static final int COMPARING = 1 << 31;

  private static final class Model {
    final long last;
    final TreeMap<Long, SealedVersion> versions = new TreeMap<>();

    /** What {@link VersionTable#seals} gives for all of its tables; null after a change. */
    @Nullable NavigableSet<Long> seals;

    Model(long last) {
      this.last = last;
    }
  }

  private final TreeMap<Long, Model> models = new TreeMap<>(Long::compareUnsigned);
  private final IdRanges deleted = new IdRanges();

  public Outcome seal(VersionChange command, SealedVersion seal) {
    if (deleted.contains(command.version())) {
      return Outcome.INVALID;
    }
    Model model = models.computeIfAbsent(command.first(), id -> new Model(command.last()));
    model.seals = null;
    return model.versions.putIfAbsent(command.version(), seal) == null
        ? Outcome.APPLIED
        : Outcome.DUPLICATE;
  }

  /** Deletes a version for good, whether it exists or not. */
  public void delete(VersionChange command) {
    deleted.add(command.version(), command.version());
    Model model = models.get(command.first());
    if (model != null) {
      model.versions.remove(command.version());
      model.seals = null;
      if (model.versions.isEmpty()) {
        models.remove(command.first());
      }
    }
  }

  public boolean anyDeleted() {
    return deleted.containsAbove(0);
  }

  public boolean deleted(long version) {
    return deleted.contains(version);
  }

  /** Versions of a parameter's model, by number. */
  private NavigableMap<Long, SealedVersion> of(long parameter) {
    Model model = modelOf(parameter);
    return model == null ? Collections.emptyNavigableMap() : model.versions;
  }

  private @Nullable Model modelOf(long parameter) {
    Map.Entry<Long, Model> model = models.isEmpty() ? null : models.floorEntry(parameter);
    return model != null && Long.compareUnsigned(parameter, model.getValue().last) <= 0
        ? model.getValue()
        : null;
  }

  /** A version of a parameter's model; null if there is none with that number. */
  public @Nullable SealedVersion get(long parameter, long version) {
    return of(parameter).get(version);
  }

  /** Whether assigning the weights that a block or row has is no change. */
  public boolean comparing(long parameter) {
    Map.Entry<Long, SealedVersion> latest = models.isEmpty() ? null : of(parameter).lastEntry();
    return latest != null && latest.getValue().comparing();
  }

  /** Latest version of a parameter's model; 0 if it has none. */
  public long latest(long parameter) {
    Map.Entry<Long, SealedVersion> latest = models.isEmpty() ? null : of(parameter).lastEntry();
    return latest == null ? 0 : latest.getKey();
  }

  /**
   * A version of a parameter's model.
   *
   * @throws Refusal VERSION_UNKNOWN
   */
  public SealedVersion require(long parameter, long version) {
    SealedVersion seal = get(parameter, version);
    if (seal == null) {
      throw new Refusal(
              Reason.VERSION_UNKNOWN,
              "the model has no version with the number %s%s"
                  .formatted(
                      Long.toUnsignedString(version), deleted(version) ? ": it was deleted" : ""))
          .with("value", Long.toUnsignedString(version));
    }
    return seal;
  }

  /** Log indexes of the seals of a parameter's model, by the numbers of its versions. */
  public Map<Long, Long> byNumber(long parameter) {
    Map<Long, Long> seals = new TreeMap<>();
    of(parameter).forEach((version, seal) -> seals.put(version, seal.index()));
    return seals;
  }

  /**
   * Log indexes at which the versions of a parameter's model were sealed. The set never changes,
   * and all tables of the model share it: there can be thousands of both.
   */
  public NavigableSet<Long> seals(long parameter) {
    Model model = modelOf(parameter);
    if (model == null) {
      return Collections.emptyNavigableSet();
    }
    NavigableSet<Long> seals = model.seals;
    if (seals == null) {
      TreeSet<Long> all = new TreeSet<>();
      model.versions.values().forEach(version -> all.add(version.index()));
      seals = Collections.unmodifiableNavigableSet(all);
      model.seals = seals;
    }
    return seals;
  }

  /** The last of {@link #seals}; −1 if the model has no version. */
  public long latestSeal(long parameter) {
    NavigableSet<Long> seals = seals(parameter);
    return seals.isEmpty() ? -1 : seals.last();
  }

  /** Whether a version with a higher number was sealed before, as far as that is recorded. */
  public boolean passed(long parameter, long version) {
    return latest(parameter) > version || deleted.containsAbove(version);
  }

  /** Numbers of the versions of a parameter's model. */
  public NavigableSet<Long> numbers(long parameter) {
    return new TreeSet<>(of(parameter).keySet());
  }

  public void drop(long first, long last) {
    models.keySet().removeIf(model -> IdRanges.between(first, model, last));
  }

  /**
   *
   *
   * <pre>
   * numbers of versions that are deleted: u32 n, n × (u64 first, u64 last);
   * u32 n, n × (u64 first parameter, u64 last, u32 m, m × (u64 version, u64 index, u32 bytes, steps))
   * Bit 31 of the bytes: the version is a comparing one.
   * </pre>
   */
  void write(DataOutput out) throws IOException {
    deleted.write(out);
    out.writeInt(models.size());
    for (Map.Entry<Long, Model> model : models.entrySet()) {
      out.writeLong(model.getKey());
      out.writeLong(model.getValue().last);
      out.writeInt(model.getValue().versions.size());
      for (Map.Entry<Long, SealedVersion> version : model.getValue().versions.entrySet()) {
        SealedVersion seal = version.getValue();
        out.writeLong(version.getKey());
        out.writeLong(seal.index());
        out.writeInt(seal.steps().length | (seal.comparing() ? COMPARING : 0));
        out.write(seal.steps());
      }
    }
  }

  void read(DataInput in) throws IOException {
    deleted.read(in);
    models.clear();
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      long first = in.readLong();
      Model model = new Model(in.readLong());
      int versions = in.readInt();
      for (int j = 0; j < versions; j++) {
        long version = in.readLong();
        long index = in.readLong();
        int bytes = in.readInt();
        byte[] steps = new byte[bytes & ~COMPARING];
        in.readFully(steps);
        model.versions.put(version, new SealedVersion(index, steps, (bytes & COMPARING) != 0));
      }
      models.put(first, model);
    }
  }
}
