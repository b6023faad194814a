package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.ReplicaStatus;
import io.tensorhold.proto.v1.ServerStatus;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/** What tests of three servers wait for. */
public final class Replicas {
  /** A condition often asks all servers, which need the processor to fulfil it. */
  private static final long MAX_PAUSE_NANOS = 250_000_000;

  private Replicas() {}

  /**
   * Servers and workers of a test. They live for seconds, in which the JVM's second compiler takes
   * half of the processor and gives little back.
   *
   * @param more flags of their JVMs
   */
  public static LocalCluster processes(String... more) throws IOException {
    List<String> flags = new ArrayList<>(ArchivedClasses.flags());
    flags.add("-XX:TieredStopAtLevel=1");
    flags.addAll(List.of(more));
    return new LocalCluster(flags.toArray(String[]::new));
  }

  /**
   * Starts three servers, the founder first: on a busy machine its start may take longer than the
   * others wait for it.
   */
  static void start(LocalCluster processes, String[] founder, String... others) throws IOException {
    processes.startServers(1, founder);
    until("the founder", () -> logged(processes, 0, "serves on"));
    processes.startServers(2, others);
  }

  /** Whether a server has logged a text. */
  static boolean logged(LocalCluster processes, int server, String text) {
    return log(processes, server).contains(text);
  }

  static String log(LocalCluster processes, int server) {
    try {
      return processes.log(server);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  public static TensorholdClient connect(LocalCluster processes) {
    return TensorholdClient.connect(
        new ClientOptions(List.of(processes.servers().split(",", -1)))
            .withDeadline(Duration.ofMinutes(3)));
  }

  /** A rank whose lease a busy machine keeps. */
  static JoinOptions rank(int rank, int workers) {
    return new JoinOptions(rank, workers).withLease(Duration.ofMinutes(10));
  }

  public static void until(String what, BooleanSupplier condition) {
    long deadline = System.nanoTime() + Duration.ofMinutes(8).toNanos();
    long pause = Duration.ofMillis(10).toNanos();
    while (!condition.getAsBoolean()) {
      assertThat(System.nanoTime()).as("waiting for %s", what).isLessThan(deadline);
      LockSupport.parkNanos(pause);
      pause = Math.min(pause + pause / 8, MAX_PAUSE_NANOS);
    }
  }

  /**
   * Waits until every shard and the catalog have three replicas; who waits in vain learns what
   * servers said.
   */
  static void untilPlaced(LocalCluster processes, TensorholdClient client) throws IOException {
    try {
      until("three replicas", () -> placed(client));
    } catch (AssertionError e) {
      StringBuilder text = new StringBuilder(e.getMessage());
      for (int i = 0; i < 3; i++) {
        String log = processes.log(i);
        text.append("\nserver %d, %s: ".formatted(i, processes.alive(i) ? "alive" : "dead"))
            .append(log.substring(Math.max(0, log.length() - 4000)));
      }
      throw new AssertionError(text.toString(), e);
    }
  }

  /** Whether every shard and the catalog have three voters: then any server may die. */
  static boolean placed(TensorholdClient client) {
    try {
      ClusterMap map = client.map();
      if (map.getServersCount() != 3
          || map.getShardsList().stream()
              .anyMatch(s -> s.getReplicasCount() != 3 || s.getLeader().isEmpty())) {
        return false;
      }
      Collection<ServerStatus> servers = client.status(false).values();
      return servers.stream()
                  .flatMap(s -> s.getReplicasList().stream())
                  .filter(r -> r.getMembersCount() == 3)
                  .count()
              == 3L * map.getShardCount()
          && servers.stream().allMatch(s -> s.getCatalog().getMembersCount() == 3);
    } catch (TensorholdException e) {
      return false;
    }
  }

  static boolean caughtUp(TensorholdClient client) {
    Map<Integer, long[]> range = new HashMap<>();
    int[] replicas = {0};
    for (ServerStatus server : client.status(false).values()) {
      for (ReplicaStatus r : server.getReplicasList()) {
        long[] ends = range.computeIfAbsent(r.getShard(), s -> new long[] {Long.MAX_VALUE, 0});
        ends[0] = Math.min(ends[0], r.getAppliedIndex());
        ends[1] = Math.max(ends[1], r.getAppliedIndex());
        replicas[0]++;
      }
    }
    return replicas[0] == 3 * client.map().getShardCount()
        && range.values().stream().allMatch(e -> e[1] - e[0] < 500);
  }

  static boolean checksumsAgree(TensorholdClient client) {
    Map<Integer, Set<String>> states = new HashMap<>();
    Map<String, ServerStatus> servers = client.status(true);
    for (ServerStatus server : servers.values()) {
      for (ReplicaStatus r : server.getReplicasList()) {
        states
            .computeIfAbsent(r.getShard(), s -> new HashSet<>())
            .add(r.getAppliedIndex() + "/" + r.getChecksum());
      }
    }
    return servers.size() == 3 && states.values().stream().allMatch(s -> s.size() == 1);
  }
}
