package io.tensorhold.cli;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.locks.LockSupport;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Moves all replicas of a server to others. */
@Command(
    name = "drain-server",
    mixinStandardHelpOptions = true,
    description = {
      "Move all replicas of a server to others, while they are served, and wait until they have.",
      "Then remove it, and stop it last: until it is removed, the catalog may need its vote.",
      "Ids are in `tensorhold status`."
    },
    footer = {"", "Example: tensorhold drain-server 3f9c01ab && tensorhold remove-server 3f9c01ab"})
final class DrainServerCommand implements Callable<Integer> {
  private static final long LOOK_NANOS = 250_000_000;

  /** Looks in a row after which it is said what keeps the replicas: three seconds. */
  private static final int LONG = 12;

  /** Looks at the cluster in a row in which the server said nothing. */
  private static final int MOST_SILENT = 20;

  @Mixin private Globals globals = new Globals();

  @Parameters(paramLabel = "ID", description = "The server.")
  private String id = "";

  @Option(names = "--stay", description = "Take it back: the server holds replicas again.")
  private boolean stay;

  @Option(names = "--no-wait", description = "Return at once; `tensorhold status` shows the rest.")
  private boolean noWait;

  private int silent;
  private int left = -1;

  /** Looks in a row that found nothing moved, and why, as was said last. */
  private int unchanged;

  private List<String> reasons = List.of();

  @Override
  public Integer call() {
    boolean votes;
    try (TensorholdClient client = globals.connect()) {
      votes = client.map().getCatalogReplicasList().contains(id);
      client.drainServer(id, stay);
      while (!stay && !noWait && holdsReplicas(client)) {
        LockSupport.parkNanos(LOOK_NANOS);
      }
    }
    String state = stay ? "stays" : noWait ? "is being drained" : "holds no replicas any more";
    globals
        .output()
        .print(Map.of("server", id, "state", state), () -> Output.line("server %s %s", id, state));
    if (votes && !stay) {
      say("it votes on the catalog: keep it running until remove-server has ended");
    }
    return 0;
  }

  private boolean holdsReplicas(TensorholdClient client) {
    Map<String, ServerStatus> answers = client.status(false);
    ServerStatus status = answers.get(id);
    silent = status == null ? silent + 1 : 0;
    if (silent == MOST_SILENT) {
      throw new TensorholdException(
          "UNAVAILABLE",
          "server %s does not answer, and no shard moves as long as it does not: start it, or take it out with remove-server"
              .formatted(id));
    }
    if (status != null && status.getReplicasCount() != left) {
      left = status.getReplicasCount();
      unchanged = 0;
      say("server %s: %s left".formatted(id, Output.count(left, "replica")));
    } else if (++unchanged >= LONG) {
      List<String> now = obstacles(client.map(), answers);
      if (!now.equals(reasons)) {
        reasons = now;
        now.forEach(reason -> say("waits: " + reason));
      }
    }
    return status == null || left > 0;
  }

  /** What keeps replicas from moving: servers that don't answer, and what controllers can't do. */
  static List<String> obstacles(ClusterMap map, Map<String, ServerStatus> answers) {
    Set<String> obstacles = new TreeSet<>();
    for (Server server : map.getServersList()) {
      if (!answers.containsKey(server.getId())) {
        obstacles.add(
            "server %s (%s) does not answer: start it, or remove it"
                .formatted(server.getId(), server.getAddress()));
      }
    }
    answers.values().forEach(answer -> obstacles.addAll(answer.getControllerWorkList()));
    return List.copyOf(obstacles);
  }

  private void say(String text) {
    if (!globals.json) {
      Output.line("%s", text);
    }
  }
}
