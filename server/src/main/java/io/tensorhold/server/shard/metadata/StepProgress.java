package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.shard.command.StepPart.Message;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.BitSet;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * Progress of one rank, or of all together, on one shard: the last complete step, and of the latest
 * one its content and the messages that brought it.
 *
 * <p>The content counts across sessions. Messages are those of the present session: it says how
 * many there are, and with the last one the step is complete. Messages whose content is known by
 * their number alone count across sessions, too, which then all cut the step alike.
 */
final class StepProgress {
  private static final long UNKNOWN = -1;

  /** Last step that is complete, or after which the progress began. */
  private long whole;

  /** Latest step of which a part was applied; {@code whole}, or a later one. */
  private long latest;

  /** Number of the latest step's messages. */
  private int parts;

  /** Checksums of the latest step's messages by number, or {@link #UNKNOWN}. */
  private final TreeMap<Integer, Long> crcs = new TreeMap<>();

  /** Messages of the latest step, if it is incomplete, that are known by their numbers alone. */
  private BitSet numbered = new BitSet();

  /** Content of the latest step, but for messages that are known by their numbers alone. */
  final StepContents contents = new StepContents();

  long whole() {
    return whole;
  }

  long latest() {
    return latest;
  }

  boolean inProgress(long step) {
    return step == latest && latest != whole;
  }

  /** Whether a former session has left a step out, and ended in the middle of a later one. */
  boolean skippedByFormer(long step) {
    return whole < step && step < latest && crcs.isEmpty();
  }

  /** Whether the latest step has a message of the present session. */
  boolean has(Message message) {
    return message.parts() == parts && crcs.containsKey(message.part());
  }

  boolean hasMessages() {
    return !crcs.isEmpty();
  }

  /** Numbers of the latest step's messages, if it was cut into so many. */
  BitSet messages(int ofParts) {
    BitSet numbers = new BitSet();
    if (ofParts == parts) {
      crcs.keySet().forEach(numbers::set);
    }
    return numbers;
  }

  /** Whether a message that it has is known by its number alone. */
  boolean hasNumbered(Message message) {
    return message.parts() == parts && numbered.get(message.part());
  }

  /**
   * The latest step, if it is incomplete and has messages that are known by their numbers alone.
   */
  @Nullable NumberedStep numberedStep() {
    return numbered.isEmpty() ? null : new NumberedStep(latest, parts);
  }

  /** Whether a message that it has has this checksum, or an unknown one. */
  boolean hasBytes(Message message) {
    Long known = crcs.get(message.part());
    return known != null && (known == UNKNOWN || known == Integer.toUnsignedLong(message.crc()));
  }

  /**
   * Whether a message is of the next step: of the latest one, or of a later one if that is
   * complete.
   */
  boolean expects(long step, int ofParts) {
    return inProgress(step)
        ? numbered.isEmpty() || ofParts == parts
        : step > latest && latest == whole;
  }

  /** Continues with the messages of another session. */
  void succeed() {
    crcs.replaceAll((part, crc) -> UNKNOWN);
    if (latest != whole) {
      crcs.keySet().removeIf(part -> !numbered.get(part));
    }
  }

  /** Skips the steps up to this one; what they lack is never applied. */
  void leaveOut(long step) {
    if (step >= latest) {
      complete();
    }
  }

  /** Begins after a step that was made elsewhere, unless the progress has begun. */
  void beginAfter(long step) {
    if (latest == 0) {
      whole = step;
      latest = step;
    }
  }

  /** Begins a step, unless it has begun. A later step can begin before the latest is complete. */
  void begin(long step) {
    if (step != latest) {
      latest = step;
      parts = 0;
      crcs.clear();
      numbered.clear();
      contents.clear();
    }
  }

  /** Records a message of a step that has begun. */
  void add(Message message, boolean byNumber) {
    if (message.parts() != parts) { // the step is cut anew
      parts = message.parts();
      crcs.clear();
      numbered.clear();
    }
    crcs.put(message.part(), Integer.toUnsignedLong(message.crc()));
    if (byNumber) {
      numbered.set(message.part());
    }
    if (crcs.size() == parts) {
      complete();
    }
  }

  /** Completes the latest step. */
  void complete() {
    whole = latest;
    numbered.clear();
  }

  /** A copy without the messages and the content of the latest step. */
  StepProgress counters() {
    StepProgress copy = new StepProgress();
    copy.whole = whole;
    copy.latest = latest;
    return copy;
  }

  /** Whether earlier releases could not read what it has. */
  boolean extended() {
    return !contents.isEmpty() || (latest != whole && numbered.cardinality() != crcs.size());
  }

  /**
   *
   *
   * <pre>u64 whole, u64 latest, u32 parts, u32 n, n × (u32 part, i64 crc or −1)</pre>
   */
  void write(DataOutput out) throws IOException {
    out.writeLong(whole);
    out.writeLong(latest);
    out.writeInt(parts);
    out.writeInt(crcs.size());
    for (var entry : crcs.entrySet()) {
      out.writeInt(entry.getKey());
      out.writeLong(entry.getValue());
    }
  }

  /**
   *
   *
   * <pre>u32 n, n × u64 numbered messages, the first in the lowest bit; contents</pre>
   */
  void writeExtension(DataOutput out, boolean lean) throws IOException {
    long[] words = numbered.toLongArray();
    out.writeInt(words.length);
    for (long word : words) {
      out.writeLong(word);
    }
    (lean && latest == whole ? new StepContents() : contents).write(out);
  }

  static StepProgress read(DataInput in) throws IOException {
    StepProgress progress = new StepProgress();
    progress.whole = in.readLong();
    progress.latest = in.readLong();
    progress.parts = in.readInt();
    for (int left = in.readInt(); left > 0; left--) {
      int part = in.readInt();
      progress.crcs.put(part, in.readLong());
      if (progress.latest != progress.whole) {
        progress.numbered.set(part);
      }
    }
    return progress;
  }

  void readExtension(DataInput in) throws IOException {
    long[] words = new long[in.readInt()];
    for (int i = 0; i < words.length; i++) {
      words[i] = in.readLong();
    }
    numbered = BitSet.valueOf(words);
    contents.read(in);
  }
}
