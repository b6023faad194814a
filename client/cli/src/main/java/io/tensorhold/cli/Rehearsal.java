package io.tensorhold.cli;

import io.tensorhold.wire.channel.EventLoops;
import java.io.IOException;
import java.net.ServerSocket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/**
 * What a server and the usual commands do first, so that the JVM can list their classes for the
 * archives from which every later process starts (see deploy/bin/run.sh). Not a subcommand: it has
 * nothing to offer to a user.
 */
final class Rehearsal {
  private static final String COMMANDS = "commands";

  private Rehearsal() {}

  /**
   * With an empty folder, which the caller removes, and the start of a command line: that of a
   * server in this process, and in one of that command line that of commands.
   */
  public static void main(String[] args) throws IOException, InterruptedException {
    System.exit(Math.min(1, args[0].equals(COMMANDS) ? commands(args[1]) : server(args)));
  }

  private static int server(String[] args) throws IOException, InterruptedException {
    Path folder = Path.of(args[0]);
    String address;
    String raft;
    try (ServerSocket first = new ServerSocket(0);
        ServerSocket second = new ServerSocket(0)) {
      address = "127.0.0.1:" + first.getLocalPort();
      raft = "127.0.0.1:" + second.getLocalPort();
    }
    Thread.ofPlatform()
        .daemon()
        .start(
            () ->
                Main.run(
                    "server",
                    "--data-dir=" + folder.resolve("data"),
                    "--listen=" + address,
                    "--raft.listen=" + raft,
                    "--shards=1"));
    String servers = "--servers=" + address;
    Path file = folder.resolve("tiny.safetensors");
    Files.write(file, tensor());
    int failed = Main.run("status", servers);
    failed += Main.run("load", file.toString(), "--name=tiny", servers);
    failed += Main.run("export", "tiny", folder.resolve("back.safetensors").toString(), servers);
    List<String> others = new ArrayList<>(Arrays.asList(args).subList(1, args.length));
    others.addAll(List.of(Rehearsal.class.getName(), COMMANDS, address));
    return failed + new ProcessBuilder(others).inheritIO().start().waitFor();
  }

  /** Returns how many failed. */
  private static int commands(String address) {
    String servers = "--servers=" + address;
    int failed = Main.run("status", servers);
    failed += Main.run("ls", servers);
    failed += Main.run("describe", "tiny", servers);
    failed += Main.run("versions", "tiny", servers);
    failed += Main.run("pull", "tiny/w", servers);
    EventLoops.endClients();
    return failed;
  }

  /** A safetensors file of one tensor of 256 elements. */
  private static byte[] tensor() {
    String header = "{\"w\":{\"dtype\":\"F32\",\"shape\":[256],\"data_offsets\":[0,1024]}}";
    byte[] json = header.getBytes(StandardCharsets.UTF_8);
    ByteBuffer file = ByteBuffer.allocate(8 + json.length + 1024).order(ByteOrder.LITTLE_ENDIAN);
    return file.putLong(json.length).put(json).array();
  }
}
