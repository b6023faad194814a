package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.Command.AppliedPushes;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push.Tag;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Objects;
import java.util.TreeMap;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/**
 * Deduplication table of a shard: which pushes were applied, so that a retry has no effect.
 *
 * <p>For each session it stores the low-water mark, below which all pushes were acknowledged or
 * abandoned, and the numbers of the applied pushes above it. It is part of the replicated state: it
 * changes only as the log says, is flushed together with the blocks, and is bounded.
 *
 * <p>When there are too many sessions or numbers, a session expires: of the client that has the
 * most, the one that pushed longest ago in log order. So a client can't expire sessions of another,
 * unless very many have a few each. A session that its client has ended expires at once. Pushes of
 * an {@link ExpiredSessions expired} session are rejected, so that none of them is ever applied
 * twice.
 */
public final class SessionTable {
  private static final class Session {
    private static final int MIN_CAPACITY = 4;

    final long id;
    final int group;
    long low = 1;
    long lastPush;

    /** Applied numbers from the low-water mark on, ascending: they arrive almost in order. */
    private long[] seqs = new long[MIN_CAPACITY];

    private int from;
    private int to;

    Session(long id) {
      this.id = id;
      this.group = SessionNumber.group(id);
    }

    LastPush order() {
      return new LastPush(group, lastPush, SessionNumber.place(id));
    }

    int size() {
      return to - from;
    }

    boolean applied(long seq) {
      return Arrays.binarySearch(seqs, from, to, seq) >= 0;
    }

    void add(long seq) {
      int at = to == from || seqs[to - 1] < seq ? to : ~Arrays.binarySearch(seqs, from, to, seq);
      if (at < 0) {
        return;
      }
      if (to == seqs.length) {
        at -= from;
        moveTo(2 * size() > seqs.length ? new long[2 * size()] : seqs);
      }
      System.arraycopy(seqs, at, seqs, at + 1, to - at);
      seqs[at] = seq;
      to++;
    }

    void raiseLow(long ackedBelow) {
      low = Math.max(low, ackedBelow);
      while (from < to && seqs[from] < low) {
        from++;
      }
      if (seqs.length > Math.max(MIN_CAPACITY, 4 * size())) {
        moveTo(new long[Math.max(MIN_CAPACITY, 2 * size())]);
      }
    }

    private void moveTo(long[] target) {
      System.arraycopy(seqs, from, target, 0, size());
      to -= from;
      from = 0;
      seqs = target;
    }

    long[] seqs() {
      return Arrays.copyOfRange(seqs, from, to);
    }
  }

  /** Order in which the sessions of a group expire; several may share their last push. */
  private record LastPush(int group, long order, long place) implements Comparable<LastPush> {
    private static final Comparator<LastPush> ASCENDING =
        Comparator.comparingInt(LastPush::group)
            .thenComparingLong(LastPush::order)
            .thenComparingLong(LastPush::place);

    @Override
    public int compareTo(LastPush other) {
      return ASCENDING.compare(this, other);
    }
  }

  /** By {@link SessionNumber#place}. */
  private final TreeMap<Long, Session> sessions = new TreeMap<>();

  private final TreeSet<LastPush> byLastPush = new TreeSet<>();
  private final ExpiredSessions expired = new ExpiredSessions();

  /** Number of sessions in each group, and of their applied pushes. */
  private final int[] sessionsOfGroup = new int[SessionNumber.GROUPS];

  private final int[] pushesOfGroup = new int[SessionNumber.GROUPS];

  /** Applied pushes of all groups, except plain sessions: {@link Limits} alone bounds those. */
  private int pushes;

  /** The latest push when {@link #abandoned} was last called. Not replicated. */
  private long checked;

  /** The outcome of a push that must not be applied; null if it is new. */
  public @Nullable Outcome rejection(long session, long seq) {
    Session known = sessions.get(SessionNumber.place(session));
    if (known == null) {
      return expired.contains(session) ? Outcome.EXPIRED : null;
    }
    if (known.applied(seq)) {
      return Outcome.DUPLICATE;
    }
    if (seq < known.low) {
      return Outcome.PASSED;
    }
    return known.size() >= Limits.SESSION_WINDOW ? Outcome.WINDOW_FULL : null;
  }

  /**
   * Records an applied push with all of its tags.
   *
   * @param order ascends with every push; it decides which session expires first
   */
  public void applied(List<Tag> tags, long order) {
    for (Tag tag : tags) {
      applied(tag.session(), new long[] {tag.seq()}, tag.ackedBelow(), order);
    }
  }

  /**
   * Records the applied pushes of a checkpoint, as one push. A session that has expired since
   * remains so, unless it is plain.
   */
  void adopt(AppliedPushes applied, long order) {
    long session = applied.session();
    if (SessionNumber.plain(session) || !expired.contains(session)) {
      applied(session, applied.seqs(), applied.low(), order);
    }
  }

  private void applied(long id, long[] seqs, long ackedBelow, long order) {
    Session session = sessions.get(SessionNumber.place(id));
    if (session == null) {
      session = new Session(id);
      sessions.put(SessionNumber.place(id), session);
      sessionsOfGroup[session.group]++;
    } else {
      byLastPush.remove(session.order());
    }
    int before = session.size();
    for (long seq : seqs) {
      session.add(seq);
    }
    session.raiseLow(ackedBelow);
    count(session, session.size() - before);
    session.lastPush = order;
    byLastPush.add(session.order());
    while (sessions.size() > Limits.SESSIONS) {
      expire(eldest(sessionsOfGroup));
    }
    while (pushes > Limits.APPLIED_PUSHES) {
      expire(eldest(pushesOfGroup));
    }
  }

  private void count(Session session, int more) {
    if (session.group != 0) {
      pushesOfGroup[session.group] += more;
      pushes += more;
    }
  }

  /** The session of the largest group that pushed longest ago; among equal groups too. */
  private Session eldest(int[] sizes) {
    LastPush eldest = null;
    for (int group = 0; group < sizes.length; group++) {
      int least = eldest == null ? 1 : sizes[eldest.group];
      if (sizes[group] >= least) {
        LastPush first = Objects.requireNonNull(byLastPush.ceiling(new LastPush(group, 0, 0)));
        if (eldest == null || sizes[group] > least || first.order < eldest.order) {
          eldest = first;
        }
      }
    }
    return Objects.requireNonNull(sessions.get(Objects.requireNonNull(eldest).place));
  }

  private void expire(Session session) {
    remove(session);
    expired.add(session.id);
  }

  /** Expires sessions, whether they have pushed to this shard or not. */
  void expire(SessionRange range) {
    remove(range);
    expired.add(range.first(), range.last());
  }

  /** Removes sessions whose pushes another table rejects from now on. */
  public void remove(SessionRange range) {
    List.copyOf(sessions.subMap(range.first(), true, range.last(), true).values())
        .forEach(this::remove);
  }

  private void remove(Session session) {
    sessions.remove(SessionNumber.place(session.id));
    byLastPush.remove(session.order());
    sessionsOfGroup[session.group]--;
    count(session, -session.size());
  }

  /** Ids of the workers' sessions. */
  public List<Long> workers() {
    return sessions.values().stream()
        .map(session -> session.id)
        .filter(SessionNumber::worker)
        .toList();
  }

  /**
   * The eldest sessions without a push since the last call, as far as they leave less than an
   * eighth of the table free. Killed programs never end theirs, and a table full of those would
   * leave each client 16.
   *
   * <p>None while a client has more than that eighth: it loses its own.
   */
  public List<Long> abandoned() {
    long idleSince = checked;
    checked = sessions.values().stream().mapToLong(one -> one.lastPush).max().orElse(0);
    int free = Limits.SESSIONS / 8;
    int excess = sessions.size() - (Limits.SESSIONS - free);
    if (excess <= 0 || Arrays.stream(sessionsOfGroup).anyMatch(size -> size > free)) {
      return List.of();
    }
    return sessions.values().stream()
        .filter(one -> !SessionNumber.plain(one.id) && !SessionNumber.worker(one.id))
        .filter(one -> one.lastPush <= idleSince)
        .sorted(Comparator.comparingLong(one -> one.lastPush))
        .limit(excess)
        .map(one -> one.id)
        .toList();
  }

  /** Whether pushes of a session are recorded. */
  public boolean contains(long session) {
    return sessions.containsKey(SessionNumber.place(session));
  }

  /** The applied pushes of every session, in the order of their last pushes. */
  public List<AppliedPushes> all() {
    return byLastPush.stream()
        .sorted(Comparator.comparingLong(LastPush::order))
        .map(last -> Objects.requireNonNull(sessions.get(last.place)))
        .map(session -> new AppliedPushes(session.id, session.low, session.seqs()))
        .toList();
  }

  /** Sessions whose pushes are rejected. */
  public ExpiredSessions expired() {
    return expired;
  }

  /** Whether the table has only plain sessions, expired ones included. */
  boolean allPlain() {
    long first = SessionNumber.firstPlace(1);
    return expired.tagged().isEmpty() && (sessions.isEmpty() || sessions.lastKey() < first);
  }

  @Nullable Long lowWater(long session) {
    Session known = sessions.get(SessionNumber.place(session));
    return known == null ? null : known.low;
  }

  public int size() {
    return sessions.size();
  }

  /**
   *
   *
   * <pre>
   * expired sessions (see {@link ExpiredSessions#write}; formats of the state before 6 have the last
   * plain one alone, u64), u32 n, n × (u64 session, u64 low, u64 last, u32 m, m × u64 seq)
   * </pre>
   */
  void write(DataOutput out, boolean withRanges) throws IOException {
    if (withRanges) {
      expired.write(out);
    } else {
      out.writeLong(expired.lastPlain());
    }
    out.writeInt(sessions.size());
    for (Session session : sessions.values()) {
      out.writeLong(session.id);
      out.writeLong(session.low);
      out.writeLong(session.lastPush);
      out.writeInt(session.size());
      for (long seq : session.seqs()) {
        out.writeLong(seq);
      }
    }
  }

  /** Reads into an empty table what {@link #write} wrote. */
  void read(DataInput in, boolean withRanges) throws IOException {
    if (withRanges) {
      expired.read(in);
    } else {
      long last = in.readLong();
      if (last != 0) {
        expired.add(last);
      }
    }
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      Session session = new Session(in.readLong());
      session.low = in.readLong();
      session.lastPush = in.readLong();
      int applied = in.readInt();
      for (int j = 0; j < applied; j++) {
        session.add(in.readLong());
      }
      sessions.put(SessionNumber.place(session.id), session);
      byLastPush.add(session.order());
      sessionsOfGroup[session.group]++;
      count(session, session.size());
    }
  }
}
