package io.tensorhold.server.shard.metadata;

import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/**
 * Time at which log entries were made, according to the clocks of their leaders: a few pairs of
 * index and time, denser for recent entries. So the age of a row follows from its log index, and no
 * replica reads a clock.
 *
 * <p>A clock may be wrong, and one wrong reading must neither make every row look old nor hide the
 * correct times that follow. So a reading that jumps is ignored until the next one confirms it:
 *
 * <ul>
 *   <li>Forward, a reading jumps if it is more than an hour after the previous one, and by more
 *       than that one was after its own predecessor. The first reading after a long pause is an
 *       example.
 *   <li>Backward, it jumps if it is more than an hour before the last one. When the next reading
 *       confirms it, the later times were wrong, and are removed: rows of that time count as
 *       younger than they are.
 * </ul>
 *
 * A reading up to an hour behind is ignored, because the clocks of two leaders differ. A pair that
 * jumps is the last of the list, and recognized there by the same rule.
 */
public final class LogClock {
  /** Two neighbours of a pair may be this fraction of its age apart before it is removed. */
  private static final int PARTS = 16;

  /** How far a reading may be from the last one without confirmation. */
  static final long JUMP_MILLIS = 3_600_000;

  private record Mark(long index, long millis) {}

  private final List<Mark> marks = new ArrayList<>();

  /** Records the time of an entry. */
  public void add(long index, long millis) {
    if (lastJumps()) {
      Mark jumped = marks.removeLast();
      if (agrees(jumped, millis)) {
        marks.removeIf(mark -> mark.millis >= jumped.millis);
        marks.add(jumped);
      }
    }
    long last = marks.isEmpty() ? Long.MIN_VALUE : marks.getLast().millis;
    if (millis > last || last - millis > JUMP_MILLIS) {
      marks.add(new Mark(index, millis));
      if (!lastJumps()) { // else it would thin them by an age that they may not have
        thin();
      }
    }
  }

  /** Whether a reading confirms the one before it, which jumped. */
  private boolean agrees(Mark jumped, long millis) {
    long before = marks.getLast().millis;
    long allowed = Math.max(JUMP_MILLIS, jumped.millis - before);
    return millis >= jumped.millis && millis - jumped.millis <= allowed;
  }

  /** Whether the last reading jumps, and is not confirmed yet. */
  private boolean lastJumps() {
    int size = marks.size();
    if (size < 2) {
      return false;
    }
    long ahead = marks.get(size - 1).millis - marks.get(size - 2).millis;
    long before = size == 2 ? 0 : marks.get(size - 2).millis - marks.get(size - 3).millis;
    return ahead <= 0 || ahead > Math.max(JUMP_MILLIS, before);
  }

  private void thin() {
    long millis = marks.getLast().millis;
    for (int i = marks.size() - 3; i >= 0; i--) {
      long apart = marks.get(i + 2).millis - marks.get(i).millis;
      if (apart <= (millis - marks.get(i + 2).millis) / PARTS) {
        marks.remove(i + 1);
      }
    }
  }

  /** The latest confirmed time; {@link Long#MIN_VALUE} if there is none. */
  public long now() {
    int last = marks.size() - (lastJumps() ? 2 : 1);
    return last < 0 ? Long.MIN_VALUE : marks.get(last).millis;
  }

  /** The last index known to be at least as old as a time; −1 if there is none. */
  public long before(long millis) {
    long index = -1;
    int counted = marks.size() - (lastJumps() ? 1 : 0);
    for (Mark mark : marks.subList(0, counted)) {
      if (mark.millis <= millis) {
        index = mark.index;
      }
    }
    return index;
  }

  public int size() {
    return marks.size();
  }

  void write(DataOutput out) throws IOException {
    out.writeInt(marks.size());
    for (Mark mark : marks) {
      out.writeLong(mark.index);
      out.writeLong(mark.millis);
    }
  }

  void read(DataInput in) throws IOException {
    marks.clear();
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      marks.add(new Mark(in.readLong(), in.readLong()));
    }
  }
}
