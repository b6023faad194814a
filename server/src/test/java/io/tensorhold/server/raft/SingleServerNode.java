package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.raft.log.FsyncPolicy;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.snapshot.NoPeers;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.store.RocksDbResources;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collections;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/** The replicas of a cluster that has one server, over Apache Ratis and RocksDB. */
public final class SingleServerNode implements AutoCloseable {
  static final String CLUSTER = "c";

  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private final DataFiles files;
  private final ClusterNode node;
  private final Server me;
  private final AtomicBoolean diskFull = new AtomicBoolean();

  public SingleServerNode(Path directory, int shards) throws IOException {
    this(directory, shards, false);
  }

  /** With a cluster that earlier releases can read, if it is reversible. */
  SingleServerNode(Path directory, int shards, boolean reversible) throws IOException {
    this(directory, shards, reversible, RaftSettings.DEFAULT);
  }

  /** With one shard, whose log is fsynced under a policy. */
  SingleServerNode(Path directory, FsyncPolicy fsync) throws IOException {
    this(directory, 1, false, settings(fsync));
  }

  private SingleServerNode(Path directory, int shards, boolean reversible, RaftSettings settings)
      throws IOException {
    this.files = new DataFiles(directory);
    int port = FreePort.find();
    me = Server.newBuilder().setId("me").setRaftAddress("127.0.0.1:" + port).build();
    node =
        new ClusterNode(
            CLUSTER,
            shards,
            me,
            new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
            files,
            64 << 20,
            64 << 20,
            rocks,
            settings,
            new NoPeers(),
            new DiskRoom(diskFull::get, () -> Long.MAX_VALUE, () -> Long.MAX_VALUE),
            null);
    node.start();
    node.createCluster(1, secret(reversible));
    node.awaitLeadingAlone();
  }

  private static RaftSettings settings(FsyncPolicy fsync) {
    RaftSettings usual = RaftSettings.DEFAULT;
    return new RaftSettings(
        usual.electionTimeoutMin(),
        usual.electionTimeoutMax(),
        usual.flushLogBytes(),
        usual.keepEntries(),
        usual.keepLogBytes(),
        usual.compareInterval(),
        fsync,
        usual.fsyncInterval(),
        usual.externalPayloads());
  }

  static ClusterSecret secret(boolean reversible) {
    ClusterSecret secret = new ClusterSecret(reversible);
    secret.give(ClusterSecret.draw(), FormatLevel.RELEASE_0_1);
    return secret;
  }

  public ClusterNode node() {
    return node;
  }

  Server me() {
    return me;
  }

  void setDiskFull(boolean full) {
    diskFull.set(full);
  }

  GroupLogs logs() {
    return new GroupLogs(files);
  }

  /** Appends an entry that holds so many small commands; its index. */
  CompletableFuture<Long> append(int shard, int commands) {
    byte[] entry = EntryFormat.of(Collections.nCopies(commands, EntryFormat.drop(7, 7)));
    return node.shard(shard).append(LogEntry.of(entry)).thenApply(AppendResult::index);
  }

  public static void until(String what, BooleanSupplier condition) {
    long deadline = System.nanoTime() + Duration.ofMinutes(1).toNanos();
    while (!condition.getAsBoolean()) {
      if (System.nanoTime() - deadline > 0) {
        throw new AssertionError("waited in vain for " + what);
      }
      LockSupport.parkNanos(5_000_000);
    }
  }

  @Override
  public void close() throws IOException {
    try (rocks) {
      node.close();
    }
  }
}
