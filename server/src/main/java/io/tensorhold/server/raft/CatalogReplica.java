package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.statemachine.CatalogReplyMessage;
import io.tensorhold.wire.BackupVersion;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.BooleanSupplier;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.thirdparty.com.google.protobuf.UnsafeByteOperations;
import org.jspecify.annotations.Nullable;

/**
 * The catalog's log, and this server's replica of it.
 *
 * <p>The leader checks each command against the limit of the catalog's memory before it logs it, so
 * that all replicas apply the same log whatever their heaps are. A server that opens a larger
 * catalog serves it, and adds nothing.
 */
final class CatalogReplica implements CatalogLog {
  private static final Duration CATCH_UP_TIMEOUT = Duration.ofSeconds(5);

  /** A leader that lives sends something many times while it takes to count it as gone. */
  private static final int SILENCES = 5;

  /** Part of the memory that models can't take, so that workers and versions find a place. */
  private static final int RESERVE = 16;

  private final CatalogWaiters waiters = new CatalogWaiters(CATCH_UP_TIMEOUT);
  private final RaftNode raft;
  private final RaftGroupId group;
  private final String self;
  private final CatalogState state = new CatalogState();
  private final long memoryLimit;

  private volatile long lastHeard = System.nanoTime();

  /** Whether a leader was heard since the start, from which this replica got what it lacked. */
  private volatile boolean followed;

  private volatile boolean caughtUp;

  /** Calls of {@link #listen} since a leader was heard: a pause of this process does not count. */
  private volatile int silentSeconds;

  /** Memory that logged commands will take once they are applied. */
  private long pendingBytes;

  /** The replica of the server with an id. */
  CatalogReplica(RaftNode raft, RaftGroupId group, String self, long memoryLimit) {
    this.raft = raft;
    this.group = group;
    this.self = self;
    this.memoryLimit = memoryLimit;
  }

  RaftGroupId group() {
    return group;
  }

  /**
   * {@inheritDoc}
   *
   * <p>A command that would be refused, take too much memory, or be too long to be read back does
   * not enter the log.
   */
  @Override
  public CompletableFuture<CatalogReply> append(CatalogCommand command) {
    try {
      return check(command);
    } catch (Refusal e) {
      return CompletableFuture.failedFuture(e);
    }
  }

  private CompletableFuture<CatalogReply> check(CatalogCommand command) {
    int size = command.getSerializedSize();
    if (size > Limits.ENTRY_BYTES) {
      throw Refusal.limit(
          "entry-bytes",
          size,
          Limits.ENTRY_BYTES,
          "bytes of a request that changes the catalog: value=%d limit=%d");
    }
    if (!leadership().leads()) {
      return log(command, 0); // refused with the leader's id
    }
    long bytes;
    try {
      bytes = state.check(command);
    } catch (Refusal e) {
      // Another server may lead since, and may have applied what makes it valid.
      return fence().thenCompose(done -> log(command, state.check(command)));
    }
    return log(command, bytes);
  }

  private CompletableFuture<CatalogReply> log(CatalogCommand command, long bytes) {
    reserveMemory(bytes, limitFor(command, bytes, memoryLimit));
    boolean leads = leadership().leads();
    return RaftNode.limited(
            raft.write(
                    group,
                    Message.valueOf(UnsafeByteOperations.unsafeWrap(command.toByteArray())),
                    this::leadership)
                // Also if nobody waits any more, or Ratis would keep its model.
                .thenApply(reply -> CatalogReplyMessage.take(reply.getMessage())))
        .whenComplete(
            (reply, failure) -> {
              releaseMemory(bytes);
              Throwable cause =
                  failure instanceof CompletionException ? failure.getCause() : failure;
              if (leads && cause instanceof Refusal unanswered) {
                var _ = unanswered.with(Refusal.IN_DOUBT, true);
              }
            })
        .thenApply(CatalogReplica::requireAccepted);
  }

  /**
   * How much of the memory may be taken after a command. The last part is for what ends by itself.
   */
  private static long limitFor(CatalogCommand command, long bytes, long memory) {
    if (command.hasJoinModel()) { // a new rank stays, and must leave space for those that return
      return bytes > CatalogState.WORKER_BYTES ? memory - memory / RESERVE / 8 : memory;
    }
    if (BackupVersion.is(command.getSeal().getName())) {
      return memory - memory / RESERVE / 4;
    }
    return memory - memory / RESERVE / (command.hasCreate() ? 1 : 2);
  }

  private synchronized void reserveMemory(long bytes, long limit) {
    long sum = bytes == 0 ? 0 : state.heldBytes() + pendingBytes + bytes;
    if (sum > limit) {
      throw Refusal.limit(
          "memory.catalog",
          sum,
          limit,
          "bytes of the catalog, all models together: value=%d limit=%d; delete models or versions, or give its servers more (memory.catalog, of the Java heap)");
    }
    pendingBytes += bytes;
  }

  private synchronized void releaseMemory(long bytes) {
    pendingBytes -= bytes;
  }

  static CatalogReply requireAccepted(CatalogReply reply) {
    if (reply.hasRefused()) {
      CatalogReply.Refused refused = reply.getRefused();
      Refusal refusal = new Refusal(Reason.valueOf(refused.getReason()), refused.getMessage());
      refused.getDetailsMap().forEach(refusal::with);
      throw refusal;
    }
    return reply;
  }

  @Override
  public CompletableFuture<Void> fence() {
    return raft.fence(group, this::leadership).thenRun(() -> caughtUp = true);
  }

  @Override
  public boolean hasCaughtUp() {
    return caughtUp;
  }

  @Override
  public CompletableFuture<Void> until(BooleanSupplier condition) {
    return waiters.until(condition);
  }

  /** Completes the waits whose conditions hold now. */
  void onChange() {
    waiters.onChange();
  }

  @Override
  public List<String> members() {
    return raft.groups().membersIfHeld(group);
  }

  @Override
  public Leadership leadership() {
    return raft.leadership(group);
  }

  @Override
  public long millisLed() {
    return raft.millisLed(group);
  }

  /** Notes whether a leader is heard; called every second. */
  @SuppressWarnings("NonAtomicVolatileUpdate") // by one thread
  void listen() {
    boolean heard =
        leadership().leader() != null
            && raft.leaderSilence(group) < raft.noLeader().toMillis() / SILENCES;
    followed |= heard;
    if (heard || !(raft.holds(group) || isLoaded())) {
      lastHeard = System.nanoTime();
      silentSeconds = 0;
    } else {
      silentSeconds++;
    }
  }

  /** Seconds without a leader; those in which this process stood still are left out. */
  int silentSeconds() {
    return silentSeconds;
  }

  @Override
  public Duration age() {
    return silentSeconds > raft.noLeader().toSeconds()
        ? Duration.ofNanos(System.nanoTime() - lastHeard)
        : Duration.ZERO;
  }

  @Override
  public Duration silence() {
    return followed && silentSeconds > 0 ? Duration.ofNanos(System.nanoTime() - lastHeard) : age();
  }

  @Override
  public long memoryLimit() {
    return memoryLimit;
  }

  @Override
  public CatalogState state() {
    return state;
  }

  /** Whether the placement of shards is known here. */
  boolean isLoaded() {
    return state.map().getShardsCount() > 0;
  }

  /** host:port of a server's API; null if the server is unknown here. */
  @Nullable String addressOf(String serverId) {
    return state.map().getServersList().stream()
        .filter(server -> server.getId().equals(serverId))
        .map(Server::getAddress)
        .findFirst()
        .orElse(null);
  }

  /** The other servers on which a shard is placed; none before the catalog is loaded. */
  List<String> peersOf(int shard) {
    ClusterMap map = state.map();
    return map.getShardsCount() <= shard
        ? List.of()
        : map.getShards(shard).getReplicasList().stream().filter(id -> !id.equals(self)).toList();
  }

  /** Whether a shard is placed on this server; true before the catalog is loaded. */
  boolean isPlacedHere(int shard) {
    ClusterMap map = state.map();
    return map.getShardsCount() <= shard || map.getShards(shard).getReplicasList().contains(self);
  }
}
