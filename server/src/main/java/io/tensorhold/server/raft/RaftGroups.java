package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.raft.ratis.CloseDeadlockBreaker;
import io.tensorhold.server.raft.ratis.StagedChange;
import io.tensorhold.server.raft.snapshot.ApiAddress;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.apache.ratis.client.RaftClient;
import org.apache.ratis.proto.RaftProtos.CommitInfoProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.proto.RaftProtos.ServerRpcProto;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftClientReply;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.protocol.SetConfigurationRequest;
import org.apache.ratis.protocol.TransferLeadershipRequest;
import org.apache.ratis.protocol.exceptions.TimeoutIOException;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Members and leadership of this server's Raft groups, and changes of both. */
final class RaftGroups {
  private static final Logger log = LoggerFactory.getLogger(RaftGroups.class);
  private static final long STUCK_NANOS = Duration.ofMinutes(1).toNanos();
  private static final long POLL_NANOS = Duration.ofMillis(5).toNanos();

  /** Polls from one progress message to the next: ten seconds. */
  private static final int POLLS_PER_MESSAGE = 2000;

  private final RaftNode raft;

  /** By group, the voters that this server is changing it to; its log has them only at the end. */
  private final Map<RaftGroupId, List<String>> announced = new ConcurrentHashMap<>();

  RaftGroups(RaftNode raft) {
    this.raft = raft;
  }

  /** The id of the catalog's group. On disk, as name of a directory: do not change. */
  static RaftGroupId catalogId(String clusterId) {
    return id(clusterId + "/catalog");
  }

  /** The id of a shard's group. On disk, as name of a directory: do not change. */
  static RaftGroupId shardId(String clusterId, int shard) {
    return id(clusterId + "/shard/" + shard);
  }

  private static RaftGroupId id(String name) {
    return RaftGroupId.valueOf(UUID.nameUUIDFromBytes(name.getBytes(StandardCharsets.UTF_8)));
  }

  /** Creates a group with this server as its only member, unless it is here. */
  void create(RaftGroupId group, Server me) throws IOException {
    if (!raft.holds(group)) {
      manage(
          GroupManagementRequest.newAdd(
              raft.client(), raft.self(), raft.nextCall(), RaftGroup.valueOf(group, peer(me))));
    }
  }

  /** Starts a replica without a vote on another server, which can then be added to the group. */
  void prepare(RaftGroupId group, Server joiner) throws IOException {
    prepare(RaftGroup.valueOf(group), joiner);
  }

  /** The same for a listener, which never votes. */
  void prepareListener(RaftGroupId group, Server joiner) throws IOException {
    List<RaftPeer> peers =
        new ArrayList<>(raft.server().getDivision(group).getRaftConf().getCurrentPeers());
    peers.add(RaftPeer.newBuilder(peer(joiner)).setStartupRole(RaftPeerRole.LISTENER).build());
    prepare(RaftGroup.valueOf(group, peers), joiner);
  }

  private void prepare(RaftGroup group, Server joiner) throws IOException {
    RaftPeer peer = peer(joiner);
    try (RaftClient admin = raft.clientOf(RaftGroup.valueOf(group.getGroupId(), peer))) {
      RaftClientReply reply = admin.getGroupManagementApi(peer.getId()).add(group);
      RaftNode.check(reply);
    } catch (IOException e) {
      if (!String.valueOf(e.getMessage()).contains("already exists")) {
        throw new IOException(
            "server %s can't be given a replica at its Raft address %s: %s"
                .formatted(joiner.getId(), joiner.getRaftAddress(), cause(e)),
            e);
      }
    }
  }

  /** The first cause, without numbers and times that differ in each attempt. */
  private static String cause(IOException failure) {
    String text = failure.toString();
    for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
      if (cause instanceof TimeoutIOException) {
        return "timed out";
      }
      text = cause.getMessage() == null ? text : cause.getMessage();
    }
    return text;
  }

  /** Changes the voters and listeners of a group that this server leads. */
  void reconfigure(RaftGroupId group, List<Server> voters, List<Server> listeners)
      throws IOException {
    RaftNode.check(
        raft.server()
            .setConfiguration(
                new SetConfigurationRequest(
                    raft.client(),
                    raft.self(),
                    group,
                    raft.nextCall(),
                    voters.stream().map(RaftGroups::peer).toList(),
                    listeners.stream().map(RaftGroups::peer).toList())));
  }

  /**
   * Changes the voters of a shard that this server leads, unless that is no longer wanted.
   *
   * @param wanted asked once {@link #changing} tells of the change. So a server's removal is either
   *     known to it, or the next removal knows of the change
   * @return whether it was wanted
   */
  boolean reconfigureIf(RaftGroupId group, List<Server> voters, BooleanSupplier wanted)
      throws IOException {
    announced.put(group, voters.stream().map(Server::getId).sorted().toList());
    try {
      if (!wanted.getAsBoolean()) {
        return false;
      }
      reconfigure(group, voters, List.of());
      return true;
    } finally {
      announced.remove(group);
    }
  }

  /**
   * Ends a change of a shard's voters that waits for a new one which is no longer to get it.
   *
   * @param placed ids of the servers that the catalog places the shard on
   * @return whether there was one
   */
  boolean cancelUnwanted(RaftGroupId group, List<String> placed) {
    List<String> next = announced.get(group);
    RaftServer.Division division = next == null ? null : raft.division(group);
    if (next == null || division == null) {
      return false;
    }
    List<String> present = members(division.getRaftConf());
    return next.stream().anyMatch(id -> !present.contains(id) && !placed.contains(id))
        && StagedChange.cancel(division);
  }

  /** See {@link ShardStatus#changing}. */
  List<List<String>> changing(RaftGroupId group) {
    List<String> next = announced.get(group); // first: it ends after the log has the change
    RaftServer.Division division = raft.division(group);
    if (division == null || (next == null && !committedMembers(group).isEmpty())) {
      return List.of();
    }
    RaftConfiguration configuration = division.getRaftConf();
    return Stream.of(
            ids(configuration.getPreviousPeers()), ids(configuration.getCurrentPeers()), next)
        .filter(voters -> voters != null && !voters.isEmpty())
        .distinct()
        .toList();
  }

  /** A server as a member of its groups. */
  static RaftPeer peer(Server server) {
    return ApiAddress.set(RaftPeer.newBuilder(), server.getAddress())
        .setId(server.getId())
        .setAddress(server.getRaftAddress())
        .build();
  }

  /** Ids of the voters: the former ones as long as a change to new ones is under way. */
  List<String> members(RaftGroupId group) throws IOException {
    return members(raft.server().getDivision(group).getRaftConf());
  }

  /** Ids of the listeners. */
  List<String> listeners(RaftGroupId group) throws IOException {
    return ids(
        raft.server().getDivision(group).getRaftConf().getCurrentPeers(RaftPeerRole.LISTENER));
  }

  /** {@link #members}; empty if this server is not in the group. */
  List<String> membersIfHeld(RaftGroupId group) {
    RaftServer.Division division = raft.holds(group) ? raft.division(group) : null;
    return division == null ? List.of() : members(division.getRaftConf());
  }

  private static List<String> members(RaftConfiguration configuration) {
    Collection<RaftPeer> former = configuration.getPreviousPeers();
    return ids(former.isEmpty() ? configuration.getCurrentPeers() : former);
  }

  /**
   * Ids of the voters once they are applied, which syncs them; empty while they are being changed.
   */
  List<String> committedMembers(RaftGroupId group) {
    RaftServer.Division division = raft.division(group);
    if (division == null || division.getInfo().getLifeCycleState() != LifeCycle.State.RUNNING) {
      return List.of();
    }
    RaftConfiguration configuration = division.getRaftConf();
    return configuration.getPreviousPeers().isEmpty()
            && configuration.getLogEntryIndex() <= division.getInfo().getLastAppliedIndex()
        ? ids(configuration.getCurrentPeers())
        : List.of();
  }

  /** How the voters of a group keep up; null if this server does not lead it. */
  @Nullable ReplicationStatus replication(RaftGroupId group) {
    RaftServer.Division division = raft.division(group);
    if (division == null || !division.getInfo().isLeader()) {
      return null;
    }
    List<String> voters = members(division.getRaftConf());
    List<ServerRpcProto> followers =
        division.getInfo().getRoleInfoProto().getLeaderInfo().getFollowerInfoList();
    long[] matching = division.getInfo().getFollowerMatchIndices();
    long committed = division.getRaftLog().getLastCommittedIndex();
    int live = 1;
    long lag = 0;
    for (int i = 0; i < followers.size(); i++) {
      ServerRpcProto follower = followers.get(i);
      boolean responds = follower.getLastRpcElapsedTimeMs() < raft.noLeader().toMillis();
      if (responds && voters.contains(RaftPeerId.valueOf(follower.getId().getId()).toString())) {
        live++;
        // Members may have changed between the two calls: then there is a lag to tell next time.
        if (matching != null && matching.length == followers.size()) {
          lag = Math.max(lag, committed - matching[i]);
        }
      }
    }
    return new ReplicationStatus(live, lag);
  }

  /** Whether this server leads a group, and the voters that answer it could go on alone. */
  boolean othersAreMajority(RaftGroupId group) {
    ReplicationStatus status = replication(group);
    return status != null && 2 * (status.live() - 1) > membersIfHeld(group).size();
  }

  private static List<String> ids(Collection<RaftPeer> peers) {
    return peers.stream().map(peer -> peer.getId().toString()).sorted().toList();
  }

  private boolean isOnlyMember(RaftGroupId group) throws IOException {
    RaftServer.Division division = raft.holds(group) ? raft.division(group) : null;
    return division == null // it is being opened again
        || members(division.getRaftConf()).equals(List.of(raft.self().toString()));
  }

  /**
   * Waits until this server leads a group without other members. Nobody else can serve it, so this
   * takes as long as the log takes to replay, if there is progress. Returns at once if the group
   * has other members, or turns out to have: the last change of members may have been committed
   * without the entry being on this server's disk.
   *
   * @param name of the group, for people
   */
  void awaitLeadingAlone(RaftGroupId group, String name) throws IOException {
    long applied = Long.MIN_VALUE;
    long lastProgress = 0;
    for (int polls = 1; isOnlyMember(group) && !raft.leadership(group).leads(); polls++) {
      long now = raft.appliedIndex(group);
      if (now != applied) {
        applied = now;
        lastProgress = System.nanoTime();
      } else if (System.nanoTime() - lastProgress > STUCK_NANOS) {
        throw new IOException(
            "%s has no other member, and did not get past index %d of its log for a minute: the server's log says what kept it, a full disk for example; repair that, and start again"
                .formatted(name, applied));
      }
      if (polls % POLLS_PER_MESSAGE == 0) {
        log.info("{} replays its log, and is at index {}", name, applied);
      }
      LockSupport.parkNanos(POLL_NANOS);
    }
  }

  void transferLeadership(RaftGroupId group, String target, long timeoutMillis) throws IOException {
    TransferLeadershipRequest request =
        new TransferLeadershipRequest(
            raft.client(),
            raft.self(),
            group,
            raft.nextCall(),
            RaftPeerId.valueOf(target),
            timeoutMillis);
    try {
      RaftNode.check(raft.server().transferLeadership(request));
    } catch (IllegalStateException e) { // of Ratis, after a failure has closed the group's log
      throw new IOException(e.getMessage(), e);
    }
  }

  /** Transfers leadership to the most advanced other voter. */
  @Nullable String transferLeadership(RaftGroupId group, long timeoutMillis) throws IOException {
    return transferLeadership(group, any -> true, timeoutMillis);
  }

  /**
   * Transfers leadership to the most advanced other voter.
   *
   * @param successors ids of servers that may lead
   * @return its id; null if this server does not lead, or there is no such voter
   */
  @Nullable String transferLeadership(
      RaftGroupId group, Predicate<String> successors, long timeoutMillis) throws IOException {
    if (!raft.leadership(group).leads()) {
      return null;
    }
    List<String> others =
        raft.server().getDivision(group).getCommitInfos().stream()
            .filter(info -> !RaftPeerId.valueOf(info.getServer().getId()).equals(raft.self()))
            .sorted(Comparator.comparingLong(CommitInfoProto::getCommitIndex).reversed())
            .map(info -> RaftPeerId.valueOf(info.getServer().getId()).toString())
            .toList();
    List<String> voters = members(group);
    IOException failure = null;
    for (String other : others) {
      if (voters.contains(other) && successors.test(other)) {
        try {
          transferLeadership(group, other, timeoutMillis);
          return other;
        } catch (IOException e) {
          failure = e;
        }
      }
    }
    if (failure != null) {
      throw failure;
    }
    return null;
  }

  /** Whether Ratis has closed this server's part in a group, or hangs as it closes it. */
  boolean isClosed(RaftGroupId group) {
    RaftServer.Division division = raft.holds(group) ? raft.division(group) : null;
    return division != null && division.getInfo().getLifeCycleState().isClosingOrClosed();
  }

  /** Stops this server's part in a group, if it has one; it stays a member, with its log. */
  void stop(RaftGroupId group) throws IOException {
    if (raft.holds(group)) {
      GroupManagementRequest remove =
          GroupManagementRequest.newRemove(
              raft.client(), raft.self(), raft.nextCall(), group, false, false);
      RaftNode.check(
          CloseDeadlockBreaker.run(
              raft.divisions(List.of(group)), () -> raft.server().groupManagement(remove)));
    }
  }

  /** Starts the part in a group that the log on disk describes. */
  void restart(RaftGroupId group) throws IOException {
    manage(
        GroupManagementRequest.newAdd(
            raft.client(), raft.self(), raft.nextCall(), RaftGroup.valueOf(group), false));
  }

  private void manage(GroupManagementRequest request) throws IOException {
    RaftNode.check(raft.server().groupManagement(request));
  }
}
