package io.tensorhold.examples;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.net.BindException;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/**
 * Servers and workers as processes of this machine, in a temporary directory. All of them end, and
 * the directory goes, when this is closed or this process ends.
 */
public final class LocalCluster implements AutoCloseable {
  /** The entry point of the tensorhold command, which the class path has at run time. */
  private static final String COMMAND = "io.tensorhold.cli.Main";

  /** System property with flags, one a line, for clusters that are given none: tests set it. */
  public static final String FLAGS = "tensorhold.local-cluster.jvm";

  private static final int MAX_CLAIMS = 64;

  /** The UDP port of the same number claims a TCP port, and leaves it free for its server. */
  private static final Queue<DatagramSocket> claims = new ArrayDeque<>();

  private final List<String> jvm;
  private final Path directory;
  private final List<Process> all = new ArrayList<>();
  private final List<String> addresses = new ArrayList<>();
  private final List<String> raftAddresses = new ArrayList<>();
  private final List<Process> servers = new ArrayList<>();
  private boolean stopped;
  private final Thread hook = new Thread(this::destroy, "local-cluster-stop");

  /**
   * Processes under a new temporary directory.
   *
   * @param jvm more flags of their JVMs, which have those of this one; a class path instead of its
   */
  public LocalCluster(String... jvm) throws IOException {
    this.jvm = jvm.length > 0 ? List.of(jvm) : System.getProperty(FLAGS, "").lines().toList();
    directory = Files.createTempDirectory("tensorhold-demo-");
    Runtime.getRuntime().addShutdownHook(hook);
  }

  /** The directory, removed at the end. */
  public Path directory() {
    return directory;
  }

  /** Starts so many more servers: the first of all founds the cluster, the others join it. */
  public void startServers(int count, String... flags) throws IOException {
    int first = servers.size();
    for (int i = first; i < first + count; i++) {
      addresses.add("127.0.0.1:" + freePort());
      raftAddresses.add("127.0.0.1:" + freePort());
      servers.add(startServer(i, flags));
    }
  }

  private Process startServer(int index, String... flags) throws IOException {
    List<String> command = java("-Xmx512m");
    command.add("server");
    command.add("--data-dir=" + directory.resolve("server-" + index));
    command.add("--listen=" + addresses.get(index));
    command.add("--raft.listen=" + raftAddresses.get(index));
    if (index > 0) {
      command.add("--join=" + addresses.getFirst());
    }
    // All of them share the cores of this machine: 1 to 2 s without a word is no sign of a death.
    command.add("--raft.election-timeout-min=1000");
    command.add("--raft.election-timeout-max=2000");
    command.addAll(List.of(flags));
    return start(command, directory.resolve("server-" + index + ".log"));
  }

  /**
   * Starts a worker whose output, errors too, the caller reads.
   *
   * @param heap of it, as -Xmx says it
   */
  public Process startWorker(String heap, List<String> args) throws IOException {
    List<String> command = java(heap);
    command.addAll(args);
    return start(new ProcessBuilder(command).redirectErrorStream(true));
  }

  private Process start(List<String> command, Path log) throws IOException {
    ProcessBuilder builder = new ProcessBuilder(command);
    builder.redirectErrorStream(true);
    builder.redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile()));
    return start(builder);
  }

  /** Nothing starts any more when everything has been stopped. */
  private synchronized Process start(ProcessBuilder builder) throws IOException {
    if (stopped) {
      throw new IOException("this cluster is closed");
    }
    Process process = builder.start();
    all.add(process);
    return process;
  }

  /** The command that starts tensorhold in a JVM like this one, without its arguments. */
  public List<String> java(String heap) {
    List<String> command = new ArrayList<>();
    command.add(ProcessHandle.current().info().command().orElse("java"));
    for (String flag : ManagementFactory.getRuntimeMXBean().getInputArguments()) {
      if (!flag.startsWith("-Xmx") && !flag.startsWith("-agentlib") && !flag.startsWith("-D")) {
        command.add(flag);
      }
    }
    command.add(heap);
    command.add("-XX:+UseSerialGC");
    command.remove("-XX:+UseParallelGC");
    command.add("-cp");
    command.add(System.getProperty("java.class.path"));
    command.addAll(jvm);
    command.add(COMMAND);
    return command;
  }

  /**
   * A port that is free, and that the system gives to no outgoing connection before a server
   * listens there, or while it is dead. Nor do the next calls, here or in other processes.
   */
  public static synchronized int freePort() throws IOException {
    while (true) {
      int port = ThreadLocalRandom.current().nextInt(20_000, 32_000);
      InetAddress loopback = InetAddress.getLoopbackAddress();
      try {
        claims.add(new DatagramSocket(port, loopback));
        if (claims.size() > MAX_CLAIMS) {
          claims.remove().close();
        }
        new ServerSocket(port, 1, loopback).close();
        return port;
      } catch (BindException taken) {
        // Another may be free.
      }
    }
  }

  /** Addresses of all servers, with commas between. */
  public String servers() {
    return String.join(",", addresses);
  }

  /** Address of a server. */
  public String address(int index) {
    return addresses.get(index);
  }

  /** kill -9. */
  public void kill(int index) throws InterruptedException {
    servers.get(index).destroyForcibly().waitFor();
  }

  /** SIGTERM, and waits for the end. */
  public void stop(int index) throws InterruptedException {
    servers.get(index).destroy();
    servers.get(index).waitFor();
  }

  /** SIGSTOP: the server stands still, its connections stay. */
  public void pause(int index) throws IOException, InterruptedException {
    signal("STOP", index);
  }

  /** SIGCONT. */
  public void resume(int index) throws IOException, InterruptedException {
    signal("CONT", index);
  }

  private void signal(String name, int index) throws IOException, InterruptedException {
    String pid = Long.toString(servers.get(index).pid());
    if (new ProcessBuilder("kill", "-" + name, pid).inheritIO().start().waitFor() != 0) {
      throw new IOException("kill -%s %s failed".formatted(name, pid));
    }
  }

  /** Starts a killed server again, on its data. */
  public void restart(int index, String... flags) throws IOException {
    servers.set(index, startServer(index, flags));
  }

  /** Whether a server's process lives. */
  public boolean alive(int index) {
    return servers.get(index).isAlive();
  }

  /** Number of a server's process. */
  public long pid(int index) {
    return servers.get(index).pid();
  }

  /** What a server has logged. */
  public String log(int index) throws IOException {
    return Files.readString(directory.resolve("server-" + index + ".log"));
  }

  private synchronized void destroy() {
    stopped = true;
    all.forEach(Process::destroyForcibly);
    for (Process process : all) {
      try {
        process.waitFor(10, TimeUnit.SECONDS);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
    }
    try (Stream<Path> tree = Files.walk(directory)) {
      for (Path path : tree.sorted(Comparator.reverseOrder()).toList()) {
        Files.deleteIfExists(path);
      }
    } catch (IOException e) {
      System.err.println("tensorhold: " + directory + " is left behind: " + e.getMessage());
    }
  }

  @Override
  public void close() {
    destroy();
    try {
      Runtime.getRuntime().removeShutdownHook(hook);
    } catch (IllegalStateException stopping) {
      // The hook runs already, and has found nothing left to do.
    }
  }
}
