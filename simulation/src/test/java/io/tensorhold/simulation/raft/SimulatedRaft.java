package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.Simulation;
import io.tensorhold.simulation.net.SimulatedNetwork;
import java.io.IOException;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.ratis.client.RaftClient;
import org.apache.ratis.client.api.GroupManagementApi;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.protocol.ClientId;
import org.apache.ratis.protocol.GroupManagementRequest;
import org.apache.ratis.protocol.RaftClientReply;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.statemachine.StateMachine;
import org.jspecify.annotations.Nullable;

/**
 * Replaces Apache Ratis in simulated code: the same interfaces over a small implementation of Raft,
 * with the simulation's threads and clocks.
 *
 * <p>Details follow the source of Ratis 3.3.1: when snapshots are taken and logs purged, the effect
 * of an exception in a state machine, the answers to a change of leader.
 */
public final class SimulatedRaft {
  private final Map<String, SimulatedRaftServer> servers = new HashMap<>();
  private final SimulatedNetwork network;
  private long entries;

  private SimulatedRaft(Simulation simulation) {
    network = SimulatedNetwork.of(simulation);
  }

  /** The Raft of a simulation. */
  public static SimulatedRaft of(Simulation simulation) {
    return simulation.part(SimulatedRaft.class, SimulatedRaft::new);
  }

  /** The number of entries that leaders have appended, of all groups together. */
  public long entries() {
    return entries;
  }

  /** What all members of all groups are at, for people. */
  public List<String> states() {
    List<String> states = new ArrayList<>();
    servers.values().forEach(server -> server.describe(states));
    return states;
  }

  /** The replicas whose logs have more entries than a limit, with their numbers. */
  public List<String> logsOver(int limit) {
    List<String> over = new ArrayList<>();
    for (SimulatedRaftServer server : servers.values()) {
      if (!server.host().dead()) {
        server.logsOver(limit, over);
      }
    }
    return over;
  }

  /** Replaces the lookup of what Ratis holds of received entries: these members hold nothing. */
  public static Map<?, ?> transactionsOf(RaftServer.Division member) {
    return new HashMap<>();
  }

  void appended() {
    entries++;
  }

  SimulatedNetwork network() {
    return network;
  }

  void started(SimulatedRaftServer server) {
    servers.put(server.getId().toString(), server);
  }

  void closed(SimulatedRaftServer server) {
    servers.remove(server.getId().toString(), server);
  }

  @Nullable SimulatedRaftServer server(RaftPeerId id) {
    SimulatedRaftServer server = servers.get(id.toString());
    return server == null || server.host().dead() ? null : server;
  }

  /** Replaces {@link RaftServer.Builder#build}. */
  public static RaftServer build(RaftServer.Builder builder) {
    return new SimulatedRaftServer(
            of(Host.current().simulation()),
            field(builder, "serverId", RaftPeerId.class),
            field(builder, "stateMachineRegistry", StateMachine.Registry.class),
            field(builder, "properties", RaftProperties.class))
        .asRaftServer();
  }

  /** Replaces {@link RaftClient.Builder#build}: a client that can manage the groups of one peer. */
  public static RaftClient build(RaftClient.Builder builder) {
    return Partial.of(
        RaftClient.class,
        new Client(of(Host.current().simulation()), field(builder, "group", RaftGroup.class)));
  }

  private static <T> T field(Object builder, String name, Class<T> type) {
    try {
      Field field = builder.getClass().getDeclaredField(name);
      field.setAccessible(true);
      return type.cast(field.get(builder));
    } catch (ReflectiveOperationException e) {
      throw new IllegalStateException("another version of Apache Ratis?", e);
    }
  }

  /** The part of a client that servers use. */
  private record Client(SimulatedRaft raft, RaftGroup group) {
    @SuppressWarnings("unused") // through the interface
    GroupManagementApi getGroupManagementApi(RaftPeerId peer) {
      return Partial.of(GroupManagementApi.class, new Groups(raft, peer));
    }

    @SuppressWarnings("unused") // through the interface
    void close() {}
  }

  private record Groups(SimulatedRaft raft, RaftPeerId peer) {
    @SuppressWarnings("unused") // through the interface
    RaftClientReply add(RaftGroup group, boolean format) throws IOException {
      GroupManagementRequest request =
          GroupManagementRequest.newAdd(ClientId.randomId(), peer, 1, group, format);
      return RemoteCall.make(
          raft.network(),
          () -> {
            SimulatedRaftServer server = raft.server(peer);
            return server == null ? null : server.host();
          },
          () -> {
            SimulatedRaftServer server = raft.server(peer);
            if (server == null) {
              throw new IOException("server " + peer + " is gone");
            }
            return server.groupManagement(request);
          });
    }
  }
}
