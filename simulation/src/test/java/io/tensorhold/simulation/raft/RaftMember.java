package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.Simulation;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftGroupMemberId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.RaftServerConfigKeys;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.statemachine.TransactionContext;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;

/**
 * A member of a Raft group on one server: Raft as in the paper, with pre-votes, so that a returning
 * member does not disturb a leader.
 *
 * <p>Its methods run on the simulation's only thread and never block; blocking work is done by the
 * {@link Updater}, or by the thread that writes the log.
 */
final class RaftMember {
  private final SimulatedRaftServer server;
  private final Host host;
  private final RaftGroup group;
  private final StateMachine machine;
  private final Path folder;
  private final Updater updater;
  private final DivisionView view = new DivisionView(this);
  private final Elections elections = new Elections(this);
  private final Requests requests = new Requests(this);
  private final Installation installation = new Installation(this);
  private final CountDownLatch ended = new CountDownLatch(1);
  private final long timeoutMin;
  private final long timeoutMax;
  private final MemberLog log;
  private LifeCycle.State state = LifeCycle.State.STARTING;
  private RaftPeerRole role = RaftPeerRole.FOLLOWER;
  private long term;
  private @Nullable RaftPeerId votedFor;
  private @Nullable RaftPeerId leader;
  private @Nullable Leading leading;
  private long heardAt = Long.MIN_VALUE / 2;

  RaftMember(SimulatedRaftServer server, RaftGroup group, StateMachine machine, Path folder)
      throws IOException {
    this.server = server;
    this.host = server.host();
    this.group = group;
    this.machine = machine;
    this.folder = folder;
    this.updater = new Updater(this, machine);
    this.timeoutMin = nanos(RaftServerConfigKeys.Rpc.timeoutMin(server.properties()));
    this.timeoutMax = nanos(RaftServerConfigKeys.Rpc.timeoutMax(server.properties()));
    Files.createDirectories(current());
    this.log =
        new MemberLog(
            this, current(), new Conf(List.copyOf(group.getPeers()), List.of(), List.of()));
  }

  private static long nanos(org.apache.ratis.util.TimeDuration duration) {
    return duration.toLong(java.util.concurrent.TimeUnit.NANOSECONDS);
  }

  private Path current() {
    return folder.resolve("current");
  }

  Path folder() {
    return folder;
  }

  /** Opens the state machine and joins the group; may block. */
  void start() throws IOException {
    machine.initialize(server.asRaftServer(), group.getGroupId(), view.getRaftStorage());
    updater.start();
    log.open(updater.applied());
    readVote();
    state = LifeCycle.State.RUNNING;
    heardAt = now() - timeoutMin;
    elections.begin();
  }

  SimulatedRaftServer server() {
    return server;
  }

  Host host() {
    return host;
  }

  RaftGroupId group() {
    return group.getGroupId();
  }

  RaftServer.Division asDivision() {
    return view.asDivision();
  }

  StateMachine machine() {
    return machine;
  }

  LifeCycle.State state() {
    return state;
  }

  RaftPeerRole role() {
    return role;
  }

  Conf conf() {
    return log.conf();
  }

  long term() {
    return term;
  }

  @Nullable RaftPeerId leader() {
    return leader;
  }

  @Nullable Leading leading() {
    return leading;
  }

  long committed() {
    return log.committed();
  }

  long applied() {
    return updater.applied();
  }

  MemberLog log() {
    return log;
  }

  SegmentFiles files() {
    return log.files();
  }

  @Nullable LogEntryProto entry(long index) {
    return log.files().get(index);
  }

  RaftPeerId self() {
    return server.getId();
  }

  RaftGroupMemberId memberId() {
    return RaftGroupMemberId.valueOf(self(), group());
  }

  long now() {
    return host.simulation().nanos();
  }

  Simulation simulation() {
    return host.simulation();
  }

  long timeoutMax() {
    return timeoutMax;
  }

  long heartbeatNanos() {
    return timeoutMin / 2;
  }

  /** Sends a message to the member of the same group on another server, if there is one. */
  void tell(RaftPeerId to, Consumer<RaftMember> letter) {
    SimulatedRaftServer other = server.raft().server(to);
    if (other != null) {
      server
          .raft()
          .network()
          .send(
              host,
              other.host(),
              () -> {
                RaftMember there = other.member(group());
                if (there != null && there.state == LifeCycle.State.RUNNING) {
                  letter.accept(there);
                }
              });
    }
  }

  // Terms and roles

  /** Starts an election, or only a pre-vote. */
  void elect(boolean asking) {
    elections.elect(asking);
  }

  Elections elections() {
    return elections;
  }

  @Nullable RaftPeerId votedFor() {
    return votedFor;
  }

  /** Whether there was a heartbeat lately, so that votes are refused. */
  boolean served() {
    return role == RaftPeerRole.LEADER || now() - heardAt < timeoutMin;
  }

  long timeoutMin() {
    return timeoutMin;
  }

  /** Resets the election timer. */
  void heard() {
    heardAt = now();
  }

  void beCandidate() {
    setTerm(term + 1, self());
    changeRole(RaftPeerRole.CANDIDATE, null);
  }

  /** Becomes the leader, with an entry of the new term. */
  void lead() {
    changeRole(RaftPeerRole.LEADER, self());
    Leading now = new Leading(this);
    leading = now;
    log.append(conf().entry(term, files().last() + 1), null);
    now.begin(files().last());
  }

  void setTerm(long now, @Nullable RaftPeerId vote) {
    term = now;
    votedFor = vote;
    try {
      Files.writeString(current().resolve("vote"), term + " " + (vote == null ? "" : vote));
    } catch (IOException e) {
      throw new java.io.UncheckedIOException(e);
    }
  }

  private void readVote() throws IOException {
    Path file = current().resolve("vote");
    if (Files.exists(file)) {
      String[] words = Files.readString(file).split(" ", -1);
      term = Long.parseLong(words[0]);
      votedFor = words[1].isEmpty() ? null : RaftPeerId.valueOf(words[1]);
    }
  }

  private void changeRole(RaftPeerRole now, @Nullable RaftPeerId leads) {
    Leading before = leading;
    if (now != RaftPeerRole.LEADER && before != null) {
      leading = null;
      before.end();
      updater.refuse(requests::notLeader);
    }
    role = now;
    if (leads != null && !leads.equals(leader)) {
      host.start("leader-changed", () -> machine.event().notifyLeaderChanged(memberId(), leads));
    }
    leader = leads;
  }

  /** Steps down. */
  void stepDown() {
    changeRole(RaftPeerRole.FOLLOWER, null);
    heardAt = now();
  }

  void sawTerm(long other) {
    if (other > term) {
      setTerm(other, null);
      changeRole(RaftPeerRole.FOLLOWER, null);
    }
  }

  // The log

  /** Appends an entry as the leader. */
  void appendOwn(LogEntryProto entry, @Nullable TransactionContext transaction) {
    Leading now = java.util.Objects.requireNonNull(leading);
    now.remember(entry);
    server.raft().appended();
    log.append(entry, transaction);
    now.replicate();
  }

  /**
   * An AppendEntries request: entries after one that both logs have, and the commit index.
   *
   * @param number of the leader's requests to this follower
   */
  record Entries(
      RaftPeerId leader,
      long term,
      long before,
      long beforeTerm,
      List<LogEntryProto> entries,
      long commit,
      long round,
      long number) {}

  void receive(Entries sent) {
    if (sent.term < term) {
      long mine = term;
      tell(sent.leader, there -> there.sawTerm(mine));
      return;
    }
    if (sent.term > term) {
      setTerm(sent.term, null);
    }
    if (!sent.leader.equals(leader) || role != RaftPeerRole.FOLLOWER) {
      changeRole(RaftPeerRole.FOLLOWER, sent.leader);
    }
    heardAt = now();
    SegmentFiles files = files();
    long begin = files.first() - 1;
    boolean known =
        sent.before <= files.last()
            && (sent.before <= begin || files.term(sent.before) == sent.beforeTerm);
    if (installation.busy() || !known) {
      answer(sent, false, Math.min(sent.before, files.last() + 1));
      return;
    }
    for (LogEntryProto entry : sent.entries) {
      if (entry.getIndex() > begin && files.term(entry.getIndex()) != entry.getTerm()) {
        if (entry.getIndex() <= files.last()) {
          log.truncate(entry.getIndex());
        }
        log.append(entry, null);
      }
    }
    long matched = sent.before + sent.entries.size();
    log.commit(Math.min(sent.commit, matched));
    log.whenWritten(() -> answer(sent, true, matched));
  }

  private void answer(Entries sent, boolean success, long index) {
    RaftPeerId me = self();
    tell(
        sent.leader,
        there -> {
          Leading now = there.leading;
          if (now != null && there.term == sent.term) {
            now.answered(me, success, index, sent.round, sent.number);
          }
        });
  }

  /** Handles the end of a snapshot's installation on a follower. */
  void installed(RaftPeerId follower, long ofTerm, long index) {
    Leading now = leading;
    if (now != null && term == ofTerm) {
      now.installed(follower, index);
    }
  }

  /** Handles an applied configuration. */
  void configured(LogEntryProto entry) throws IOException {
    log.keep(entry);
    Leading now = leading;
    if (now != null) {
      now.configured(entry.getIndex());
    }
  }

  Requests requests() {
    return requests;
  }

  Updater updater() {
    return updater;
  }

  DivisionView view() {
    return view;
  }

  Installation installation() {
    return installation;
  }

  /** Restarts the log after the state machine has loaded a snapshot. */
  void reloaded(long index) {
    log.reset(index);
    installation.ended();
  }

  // The end

  /** Closes the member once all committed entries are applied; blocks until then. */
  void close() {
    if (state == LifeCycle.State.RUNNING) {
      state = LifeCycle.State.CLOSING;
      changeRole(RaftPeerRole.FOLLOWER, null);
      updater.stop();
      try {
        ended.await();
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
    }
  }

  void stopped() {
    state = LifeCycle.State.CLOSED;
    ended.countDown();
  }

  /** Handles an exception of the state machine: Ratis closes the group. */
  void failed(Throwable why) {
    simulation().note(this + " has ended: " + why);
    state = LifeCycle.State.CLOSED;
    changeRole(RaftPeerRole.FOLLOWER, null);
    ended.countDown();
  }

  void deleteFiles() throws IOException {
    try (Stream<Path> all = Files.walk(folder)) {
      for (Path file : all.sorted(java.util.Comparator.reverseOrder()).toList()) {
        Files.delete(file);
      }
    }
  }

  /** Its state, for people. */
  String describe() {
    return "%s %s %s term=%d leader=%s ready=%s first=%d last=%d committed=%d applied=%d voters=%s former=%s installing=%s"
        .formatted(
            this,
            state,
            role,
            term,
            leader,
            leading != null && leading.ready(),
            files().first(),
            files().last(),
            committed(),
            applied(),
            conf().peers().stream().map(RaftPeer::getId).toList(),
            conf().former().stream().map(RaftPeer::getId).toList(),
            installation);
  }

  @Override
  public String toString() {
    return self() + "@" + group().getUuid().toString().substring(0, 4);
  }
}
