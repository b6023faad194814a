package io.tensorhold.simulation.raft;

import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.function.LongConsumer;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.StateMachineLogEntryProto;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;

/** The state of a leader in one term: its followers' progress. */
final class Leading {
  private static final int BATCH = 16;
  private static final int REMEMBERED = 64;

  private final RaftMember member;
  private final TreeMap<String, Follower> followers = new TreeMap<>();
  private final TreeMap<Long, LogEntryProto> recent = new TreeMap<>();
  private final List<Reader> readers = new ArrayList<>();
  private long ownWritten = -1;
  private long start = Long.MAX_VALUE;
  private long round;
  private boolean ready;
  private boolean over;

  private static final class Follower {
    private final RaftPeerId id;
    private long next;
    private long match = -1;
    private long answeredAt;
    private long round = -1;
    private long sentAt = Long.MIN_VALUE / 2;
    private long sent;
    private boolean waiting;
    private boolean reading;

    Follower(RaftPeerId id, long next, long now) {
      this.id = id;
      this.next = next;
      this.answeredAt = now;
    }
  }

  private record Reader(long round, long index, LongConsumer then, Runnable otherwise) {}

  Leading(RaftMember member) {
    this.member = member;
  }

  /** Begins to lead; it is ready when its first entry is applied. */
  void begin(long firstOwn) {
    start = firstOwn;
    beat();
  }

  boolean ready() {
    return ready;
  }

  void end() {
    over = true;
    readers.forEach(reader -> reader.otherwise.run());
    readers.clear();
  }

  private Follower follower(RaftPeerId id) {
    return followers.computeIfAbsent(
        id.toString(), name -> new Follower(id, member.files().last() + 1, member.now()));
  }

  /** Time since a follower's last answer. */
  long silenceNanos(RaftPeerId id) {
    return member.now() - follower(id).answeredAt;
  }

  /** Caches an entry with the state machine's data, to send it. */
  void remember(LogEntryProto entry) {
    recent.put(entry.getIndex(), SegmentFiles.hasData(entry) ? copied(entry) : entry);
    while (recent.size() > REMEMBERED) {
      recent.pollFirstEntry();
    }
  }

  /** Copies the payload, whose memory is freed when the entry is applied here. */
  private static LogEntryProto copied(LogEntryProto entry) {
    return withData(
        entry,
        ByteString.copyFrom(
            entry
                .getStateMachineLogEntry()
                .getStateMachineEntry()
                .getStateMachineData()
                .toByteArray()));
  }

  private static LogEntryProto withData(LogEntryProto entry, ByteString data) {
    StateMachineLogEntryProto.Builder body = entry.getStateMachineLogEntry().toBuilder();
    body.getStateMachineEntryBuilder().setStateMachineData(data);
    return entry.toBuilder().setStateMachineLogEntry(body).build();
  }

  private void beat() {
    if (over) {
      return;
    }
    if (!member.conf().majority(this::alive)) {
      member.stepDown();
      return;
    }
    replicate();
    member.simulation().after(member.host(), member.heartbeatNanos(), this::beat);
  }

  private boolean alive(RaftPeerId id) {
    return id.equals(member.self()) || member.now() - follower(id).answeredAt < member.timeoutMax();
  }

  /**
   * Sends new entries to followers without outstanding requests, and heartbeats when they are due.
   */
  void replicate() {
    for (RaftPeerId id : member.conf().all()) {
      if (!id.equals(member.self())) {
        send(follower(id), false);
      }
    }
    advance();
  }

  /** Replicates to a server that is not in the group yet. */
  long match(RaftPeerId id) {
    if (id.equals(
        member.self())) { // a leader that gets its own message takes itself for a follower
      return ownWritten;
    }
    send(follower(id), false);
    return follower(id).match;
  }

  private void send(Follower to, boolean now) {
    boolean due = member.now() - to.sentAt >= member.heartbeatNanos();
    if (over || (to.waiting && !due) || (!now && !due && to.next > member.files().last())) {
      return;
    }
    to.sentAt = member.now();
    to.waiting = true;
    SegmentFiles log = member.files();
    if (to.next < log.first()) {
      TermIndex first = TermIndex.valueOf(log.term(log.first()), log.first());
      RaftPeerId me = member.self();
      long term = member.term();
      LogEntryProto members = member.conf().entry(term, member.log().confIndex());
      member.tell(to.id, there -> there.installation().notified(me, term, first, members));
    }
    List<LogEntryProto> entries = new ArrayList<>();
    for (long index = Math.max(to.next, log.first());
        index <= log.last() && entries.size() < BATCH;
        index++) {
      LogEntryProto entry = recent.get(index);
      if (entry == null) {
        entry = java.util.Objects.requireNonNull(log.get(index));
        if (entry.getStateMachineLogEntry().hasStateMachineEntry()) {
          read(to, entry);
          break;
        }
      }
      entries.add(entry);
    }
    if (to.next < log.first()) {
      entries.clear();
    }
    long before = to.next - 1;
    RaftMember.Entries message =
        new RaftMember.Entries(
            member.self(),
            member.term(),
            before,
            member.log().termAt(before),
            entries,
            member.committed(),
            round,
            ++to.sent);
    member.tell(to.id, there -> there.receive(message));
  }

  /** Reads the data of an old entry from the state machine, which may block. */
  private void read(Follower to, LogEntryProto entry) {
    if (to.reading) {
      return;
    }
    to.reading = true;
    member
        .host()
        .start(
            "read-entry",
            () -> {
              try {
                recent.put(
                    entry.getIndex(),
                    withData(entry, member.machine().data().read(entry, null).join()));
              } finally {
                to.reading = false;
              }
              to.waiting = false;
              send(to, true);
            });
  }

  void installed(RaftPeerId from, long index) {
    answered(from, true, index, 0, follower(from).sent);
  }

  /** Only the answer to the latest request lets the next one go, or requests would multiply. */
  void answered(RaftPeerId from, boolean success, long index, long ofRound, long number) {
    Follower follower = follower(from);
    boolean latest = number == follower.sent;
    follower.answeredAt = member.now();
    follower.round = Math.max(follower.round, ofRound);
    follower.waiting &= !latest;
    if (success) {
      follower.match = Math.max(follower.match, index);
      follower.next = follower.match + 1;
    } else {
      follower.next = Math.max(0, Math.min(follower.next - 1, index));
    }
    advance();
    if (follower.next <= member.files().last() && success && latest) {
      send(follower, true);
    }
    answerReaders();
  }

  void written(long index) {
    ownWritten = Math.max(ownWritten, index);
    advance();
  }

  /** Advances the commit index to what a majority has on disk, if that entry is of this term. */
  private void advance() {
    for (long index = member.files().last(); index > member.committed(); index--) {
      long at = index;
      if (member.files().term(index) == member.term()
          && member
              .conf()
              .majority(id -> (id.equals(member.self()) ? ownWritten : follower(id).match) >= at)) {
        member.log().commit(index);
        return;
      }
    }
  }

  void configured(long index) {
    ready |= index >= start;
    if (!member.conf().votes(member.self()) && index == member.log().confIndex()) {
      member.stepDown();
    }
  }

  /** Completes with a read index, once a majority has confirmed the leader. */
  void readIndex(LongConsumer then, Runnable otherwise) {
    if (!ready || over) {
      otherwise.run();
      return;
    }
    round++;
    readers.add(new Reader(round, member.committed(), then, otherwise));
    for (RaftPeerId id : member.conf().all()) {
      if (!id.equals(member.self())) {
        follower(id).waiting = false;
        send(follower(id), true);
      }
    }
    answerReaders();
  }

  private void answerReaders() {
    for (Reader reader : List.copyOf(readers)) {
      if (member
          .conf()
          .majority(id -> id.equals(member.self()) || follower(id).round >= reader.round)) {
        readers.remove(reader);
        reader.then.accept(reader.index);
      }
    }
  }
}
