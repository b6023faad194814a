package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.UncommittedTail;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;
import org.apache.ratis.server.protocol.TermIndex;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A server comes back with more uncommitted entries than the others have logged since. */
@Timeout(180)
@Tag("long")
class FormerLeaderTest {
  private static final int TAIL = 1000;
  private static final int MODELS = 300;

  @Test
  void takesCopiesAndKeepsNoneOfItsOwnEntries(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      nodes.node("a").shard(0).append(Tensors.register()).join();
      nodes.node("c").shard(0).fence().join();
      for (String id : List.of("c", "b", "a")) {
        nodes.stop(id);
      }
      List<TermIndex> ofShard = UncommittedTail.append(nodes.shardLog("c"), TAIL);
      List<TermIndex> ofCatalog = UncommittedTail.append(nodes.catalogLog("c"), TAIL);
      nodes.start("a");
      nodes.start("b");
      long last = writeAndPurge(nodes);

      ClusterNode former = nodes.start("c");

      until("the catalog", () -> former.catalog().state().all().size() == MODELS);
      ShardReplica replica = (ShardReplica) former.shard(0);
      until("the shard", () -> hasApplied(replica, last));
      until("a running catalog", () -> former.catalog().leadership().leader() != null);
      nodes.stop("c");
      assertThat(UncommittedTail.entries(nodes.shardLog("c"))).doesNotContainAnyElementsOf(ofShard);
      assertThat(UncommittedTail.entries(nodes.catalogLog("c")))
          .doesNotContainAnyElementsOf(ofCatalog);
    }
  }

  private static boolean hasApplied(ShardReplica replica, long index) {
    var state = replica.stateMachine().state();
    return state != null && state.appliedIndex() >= index;
  }

  /** Returns the shard's last index. */
  private static long writeAndPurge(LocalNodes nodes) throws IOException {
    String ofCatalog = leader(nodes, node -> node.catalog().leadership());
    for (int i = 0; i < MODELS; i++) {
      CatalogCommand.Builder create = CatalogCommand.newBuilder();
      create.getCreateBuilder().getSpecBuilder().setName("m" + i);
      nodes.node(ofCatalog).catalog().append(create.build()).join();
    }
    String ofShard = leader(nodes, node -> node.shard(0).leadership());
    byte[] entry = EntryFormat.of(Collections.nCopies(300, EntryFormat.time(1)));
    long last = 0;
    for (int i = 0; i < 200; i++) {
      last = nodes.node(ofShard).shard(0).append(LogEntry.of(entry)).join().index();
    }
    nodes.node(ofShard).deleteSpares(); // no log is kept for others
    nodes.node(ofShard).flush();
    until(
        "purges", () -> isPurged(nodes.shardLog(ofShard)) && isPurged(nodes.catalogLog(ofCatalog)));
    return last;
  }

  private static String leader(LocalNodes nodes, Function<ClusterNode, Leadership> of) {
    until("a leader", () -> leading(nodes, of).isPresent());
    return leading(nodes, of).orElseThrow();
  }

  private static Optional<String> leading(LocalNodes nodes, Function<ClusterNode, Leadership> of) {
    return Stream.of("a", "b").filter(id -> of.apply(nodes.node(id)).leads()).findFirst();
  }

  private static boolean isPurged(GroupLog log) {
    try {
      return GroupLogs.firstIndex(log) > 0;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
