package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.Host;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftClientReply;
import org.apache.ratis.protocol.RaftClientRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.protocol.SetConfigurationRequest;
import org.apache.ratis.protocol.SnapshotManagementRequest;
import org.apache.ratis.protocol.TransferLeadershipRequest;
import org.apache.ratis.protocol.exceptions.AlreadyExistsException;
import org.apache.ratis.protocol.exceptions.GroupMismatchException;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.RaftServerConfigKeys;
import org.apache.ratis.server.RaftServerRpc;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;

/**
 * The members of all groups in one process, with those methods of {@link RaftServer} that are
 * called.
 */
@SuppressWarnings("unused") // called through the interface
final class SimulatedRaftServer {
  private final SimulatedRaft raft;
  private final Host host = Host.current();
  private final RaftPeerId id;
  private final StateMachine.Registry machines;
  private final RaftProperties properties;
  private final Path directory;
  private final TreeMap<UUID, RaftMember> members = new TreeMap<>();
  private final RaftServer self = Partial.of(RaftServer.class, this);

  SimulatedRaftServer(
      SimulatedRaft raft,
      RaftPeerId id,
      StateMachine.Registry machines,
      RaftProperties properties) {
    this.raft = raft;
    this.id = id;
    this.machines = machines;
    this.properties = properties;
    this.directory = RaftServerConfigKeys.storageDir(properties).getFirst().toPath();
  }

  RaftServer asRaftServer() {
    return self;
  }

  SimulatedRaft raft() {
    return raft;
  }

  Host host() {
    return host;
  }

  RaftProperties properties() {
    return properties;
  }

  @Nullable RaftMember member(RaftGroupId group) {
    return members.get(group.getUuid());
  }

  RaftPeerId getId() {
    return id;
  }

  RaftServerRpc getServerRpc() {
    return Partial.of(RaftServerRpc.class, new Transport());
  }

  private static final class Transport {
    /** Simulated members are reached by their ids. */
    void addRaftPeers(Collection<?> peers) {}
  }

  /** A simulated server ends only with its process. */
  LifeCycle.State getLifeCycleState() {
    return LifeCycle.State.RUNNING;
  }

  Iterable<RaftGroupId> getGroupIds() {
    return members.values().stream().map(RaftMember::group).toList();
  }

  RaftServer.Division getDivision(RaftGroupId group) throws IOException {
    return require(group).asDivision();
  }

  private RaftMember require(RaftGroupId group) throws IOException {
    RaftMember member = member(group);
    if (member == null) {
      throw new GroupMismatchException(id + ": " + group + " not found.");
    }
    return member;
  }

  /** Starts the groups that have a folder. */
  void start() throws IOException {
    Files.createDirectories(directory);
    raft.started(this);
    List<UUID> found = new ArrayList<>();
    try (Stream<Path> folders = Files.list(directory)) {
      for (Path folder : folders.sorted(Comparator.comparing(Path::toString)).toList()) {
        try {
          found.add(UUID.fromString(String.valueOf(folder.getFileName())));
        } catch (IllegalArgumentException notOfAGroup) {
          // as Ratis, which leaves such folders alone
        }
      }
    }
    for (UUID one : found) {
      add(RaftGroup.valueOf(RaftGroupId.valueOf(one)));
    }
  }

  private void add(RaftGroup group) throws IOException {
    RaftGroupId groupId = group.getGroupId();
    RaftMember member =
        new RaftMember(
            this, group, machines.apply(groupId), directory.resolve(groupId.getUuid().toString()));
    members.put(groupId.getUuid(), member);
    try {
      member.start();
    } catch (IOException | RuntimeException e) {
      members.remove(groupId.getUuid());
      throw e;
    }
  }

  RaftClientReply groupManagement(GroupManagementRequest request) throws IOException {
    if (request.getAdd() != null) {
      RaftGroup group = request.getAdd().getGroup();
      if (member(group.getGroupId()) != null) {
        throw new AlreadyExistsException(
            id + ": Failed to add " + group + " since the group already exists in the map.");
      }
      add(group);
    } else {
      RaftMember member = require(request.getRemove().getGroupId());
      members.remove(member.group().getUuid());
      member.close();
      if (request.getRemove().isDeleteDirectory()) {
        member.deleteFiles();
      }
    }
    return RaftClientReply.newBuilder().setRequest(request).setSuccess().build();
  }

  CompletableFuture<RaftClientReply> submitClientRequestAsync(RaftClientRequest request)
      throws IOException {
    RaftMember member = require(request.getRaftGroupId());
    return request.is(org.apache.ratis.proto.RaftProtos.RaftClientRequestProto.TypeCase.READ)
        ? member.requests().read(request)
        : member.requests().write(request);
  }

  CompletableFuture<RaftClientReply> snapshotManagementAsync(SnapshotManagementRequest request) {
    try {
      return require(request.getRaftGroupId()).requests().snapshot(request);
    } catch (IOException e) {
      return CompletableFuture.failedFuture(e);
    }
  }

  RaftClientReply snapshotManagement(SnapshotManagementRequest request) throws IOException {
    return require(request.getRaftGroupId()).requests().snapshot(request).join();
  }

  RaftClientReply transferLeadership(TransferLeadershipRequest request) throws IOException {
    return new Reconfiguration(require(request.getRaftGroupId())).transfer(request);
  }

  /** Only to nobody: the leader steps down. */
  CompletableFuture<RaftClientReply> transferLeadershipAsync(TransferLeadershipRequest request)
      throws IOException {
    RaftMember member = require(request.getRaftGroupId());
    if (member.leading() != null) {
      member.stepDown();
    }
    return CompletableFuture.completedFuture(
        RaftClientReply.newBuilder().setRequest(request).setSuccess().build());
  }

  RaftClientReply setConfiguration(SetConfigurationRequest request) throws IOException {
    return new Reconfiguration(require(request.getRaftGroupId())).change(request);
  }

  /** What the members of all groups are at, for people. */
  void describe(List<String> states) {
    members.values().forEach(member -> states.add(member.describe()));
  }

  void logsOver(int limit, List<String> over) {
    for (RaftMember member : members.values()) {
      long length = member.files().last() + 1 - member.files().first();
      if (length > limit) {
        over.add("%s: %d from %d".formatted(member, length, member.files().first()));
      }
    }
  }

  void close() {
    for (RaftMember member : List.copyOf(members.values())) {
      member.close();
    }
    raft.closed(this);
  }

  @Override
  public String toString() {
    return "server " + id;
  }
}
