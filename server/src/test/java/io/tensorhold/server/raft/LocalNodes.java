package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.CLUSTER;
import static io.tensorhold.server.raft.SingleServerNode.until;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.FsyncPolicy;
import io.tensorhold.server.raft.snapshot.PeerReplicas;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import io.tensorhold.server.raft.snapshot.ReplicaSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFileReader;
import io.tensorhold.server.store.RocksDbResources;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.zip.CRC32C;

/**
 * Servers of one shard in this process, over Apache Ratis and RocksDB. Server "a" creates the
 * cluster, and leads as long as nothing makes it step down. Replicas are copied by calls.
 */
final class LocalNodes implements PeerReplicas, AutoCloseable {
  /** A busy machine elects no other leader. */
  static final RaftSettings SETTINGS =
      new RaftSettings(
          Duration.ofSeconds(3),
          Duration.ofSeconds(6),
          64L << 20,
          32,
          1 << 30,
          Duration.ZERO,
          FsyncPolicy.ALWAYS,
          Duration.ofSeconds(1),
          true);

  private final RocksDbResources rocks = new RocksDbResources(1 << 20);
  private final Path directory;
  private final Map<String, Integer> ports = new HashMap<>();
  private final Map<String, ClusterNode> running = new ConcurrentHashMap<>();
  private final AtomicBoolean damagesCopy = new AtomicBoolean();
  private final Set<String> full = ConcurrentHashMap.newKeySet();
  private final AtomicInteger offers = new AtomicInteger();
  private volatile String offering = "";
  private volatile Runnable beforeCopy = () -> {};

  /** Servers "a", "b" and "c", which vote on the catalog and the shard. */
  LocalNodes(Path directory) throws IOException {
    this(directory, 3);
  }

  /** The same in a cluster whose shard may be placed on fewer servers. */
  LocalNodes(Path directory, int replication) throws IOException {
    this.directory = directory;
    start("a").createCluster(replication, SingleServerNode.secret(false));
    node("a").awaitLeadingAlone();
    join("b");
    join("c");
    until("two listeners", () -> node("a").align(any -> true, any -> true).isEmpty());
    List<String> all = List.of("a", "b", "c");
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(all).addShardsBuilder().addAllServers(all);
    node("a").catalog().append(place.build()).join();
    until(
        "three voters",
        () ->
            node("a").align(any -> true, any -> true).isEmpty()
                && node("a").catalog().members().equals(all)
                && node("a").shard(0).members().equals(all));
  }

  /** Starts a new server, and tells the catalog. */
  void join(String id) throws IOException {
    Server server = start(id).me();
    node("a").catalog().append(CatalogCommand.newBuilder().setJoin(server).build()).join();
  }

  ClusterNode start(String id) throws IOException {
    ports.putIfAbsent(id, FreePort.find());
    int port = ports.get(id);
    ClusterNode node =
        new ClusterNode(
            CLUSTER,
            1,
            Server.newBuilder()
                .setId(id)
                .setAddress(id + ":1")
                .setRaftAddress("127.0.0.1:" + port)
                .build(),
            new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
            new DataFiles(directory.resolve(id)),
            64 << 20,
            64 << 20,
            rocks,
            SETTINGS,
            this,
            new DiskRoom(() -> full.contains(id), () -> Long.MAX_VALUE, () -> Long.MAX_VALUE),
            null);
    running.put(id, node);
    node.start();
    return node;
  }

  void stop(String id) throws IOException {
    running.remove(id).close();
  }

  ClusterNode node(String id) {
    return running.get(id);
  }

  /** Has the next copy of a database arrive as its source sent it, and fail to open. */
  void damageNextCopy() {
    damagesCopy.set(true);
  }

  /** Runs an action on the thread that asks for a copy, each time. */
  void beforeCopy(Runnable action) {
    beforeCopy = action;
  }

  /** Has a server take its disk for full. */
  void fillDisk(String id) {
    full.add(id);
  }

  /** Has a server say, as a leader, that its copy takes no space. */
  void offerEmptyCopyAt(String id) {
    offering = addressOf(id);
  }

  /** How often it has said so. */
  int offers() {
    return offers.get();
  }

  @Override
  public OptionalLong copyBytes(String address, int shard) {
    if (!address.equals(offering)) {
      return OptionalLong.empty();
    }
    offers.incrementAndGet();
    return OptionalLong.of(0);
  }

  ReplicaCondition condition(String id) {
    ClusterNode node = running.get(id);
    return node == null ? ReplicaCondition.UNFIT : node.condition(0);
  }

  @Override
  public ReplicaCondition condition(String address, int shard) {
    return condition(address.substring(0, address.indexOf(':')));
  }

  GroupLog shardLog(String id) {
    return new DataFiles(directory.resolve(id)).log(RaftGroups.shardId(CLUSTER, 0).getUuid());
  }

  GroupLog catalogLog(String id) {
    return new DataFiles(directory.resolve(id)).log(RaftGroups.catalogId(CLUSTER).getUuid());
  }

  @Override
  public String addressOf(String serverId) {
    return serverId + ":1";
  }

  private LocalReplicas at(String address) throws IOException {
    ClusterNode node = running.get(address.substring(0, address.indexOf(':')));
    if (node == null) {
      throw new IOException(address + " is down");
    }
    return node.replicas();
  }

  @Override
  public ReplicaSnapshot open(String address, int shard, long minIndex, String begun)
      throws IOException {
    beforeCopy.run();
    try {
      return at(address).openCopy(shard, minIndex, begun);
    } catch (Refusal e) {
      throw new IOException(e);
    }
  }

  @Override
  public OptionalLong compare(String address, int shard, long index, OptionalLong agreed)
      throws IOException {
    return at(address).compare(shard, index, agreed);
  }

  @Override
  public int read(String address, int shard, String snapshot, String file, long offset, Sink sink)
      throws IOException {
    try (SnapshotFileReader reader = at(address).readCopy(shard, snapshot, file, offset)) {
      if (file.equals("CURRENT") && damagesCopy.getAndSet(false)) {
        byte[] zeros = new byte[Objects.requireNonNull(reader.next()).remaining()];
        sink.write(ByteBuffer.wrap(zeros));
        CRC32C crc = new CRC32C();
        crc.update(zeros);
        return (int) crc.getValue();
      }
      for (ByteBuffer chunk = reader.next(); chunk != null; chunk = reader.next()) {
        sink.write(chunk);
      }
      return reader.crc();
    } catch (Refusal e) {
      throw new IOException(e);
    }
  }

  @Override
  public void close() throws IOException {
    try (rocks) {
      for (String id : List.copyOf(running.keySet())) {
        stop(id);
      }
    }
  }
}
