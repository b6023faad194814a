package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.Command.SessionRange;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * Set of sessions whose pushes a shard rejects, as ranges of consecutive sessions by {@link
 * SessionNumber#place}.
 *
 * <p>When there are too many ranges, the two eldest of the group with the most are joined; sessions
 * between them that have not pushed to this shard are then rejected too. So a client that opens
 * very many sessions loses some of its own.
 *
 * <p>Plain sessions expire together with all that were opened before them.
 */
public final class ExpiredSessions {
  private final TreeMap<Long, Long> ranges = new TreeMap<>();

  /** Number of ranges of each group. */
  private final int[] groups = new int[SessionNumber.GROUPS];

  boolean contains(long session) {
    long place = SessionNumber.place(session);
    Map.Entry<Long, Long> range = ranges.floorEntry(place);
    return range != null && place <= range.getValue();
  }

  void add(long session) {
    long place = SessionNumber.place(session);
    add(SessionNumber.plain(session) ? 0 : place, place);
  }

  /** Adds the places from first to last, both included, which belong to one group. */
  void add(long first, long last) {
    long begins = first;
    long ends = last;
    Map.Entry<Long, Long> met = ranges.floorEntry(last + 1);
    while (met != null && met.getValue() >= first - 1 && sameGroup(met.getKey(), first)) {
      remove(met.getKey());
      begins = Math.min(begins, met.getKey());
      ends = Math.max(ends, met.getValue());
      met = ranges.floorEntry(last + 1);
    }
    put(begins, ends);
    if (ranges.size() > Limits.EXPIRED_RANGES) {
      joinEldest(largestGroup());
    }
  }

  private static boolean sameGroup(long place, long other) {
    return SessionNumber.groupOf(place) == SessionNumber.groupOf(other);
  }

  private void put(long first, long last) {
    ranges.put(first, last);
    groups[SessionNumber.groupOf(first)]++;
  }

  private void remove(long first) {
    ranges.remove(first);
    groups[SessionNumber.groupOf(first)]--;
  }

  private int largestGroup() {
    int largest = 0;
    for (int group = 1; group < groups.length; group++) {
      largest = groups[group] > groups[largest] ? group : largest;
    }
    return largest;
  }

  /** There are more ranges than groups, so that the largest group has at least two. */
  private void joinEldest(int group) {
    long eldest = ranges.ceilingKey(SessionNumber.firstPlace(group));
    Map.Entry<Long, Long> next = ranges.higherEntry(eldest);
    remove(next.getKey());
    ranges.put(eldest, next.getValue());
  }

  /** The ranges of all sessions that are not plain. */
  public List<SessionRange> tagged() {
    return ranges.tailMap(SessionNumber.firstPlace(1), true).entrySet().stream()
        .map(range -> new SessionRange(range.getKey(), range.getValue()))
        .toList();
  }

  /** The last plain session that has expired; 0 if none has. */
  long lastPlain() {
    Map.Entry<Long, Long> plain = ranges.floorEntry(SessionNumber.firstPlace(1) - 1);
    return plain == null ? 0 : plain.getValue();
  }

  void clear() {
    ranges.clear();
    Arrays.fill(groups, 0);
  }

  /**
   *
   *
   * <pre>u32 n, n × (u64 first place, u64 last place)</pre>
   */
  void write(DataOutput out) throws IOException {
    out.writeInt(ranges.size());
    for (Map.Entry<Long, Long> range : ranges.entrySet()) {
      out.writeLong(range.getKey());
      out.writeLong(range.getValue());
    }
  }

  void read(DataInput in) throws IOException {
    clear();
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      put(in.readLong(), in.readLong());
    }
  }
}
