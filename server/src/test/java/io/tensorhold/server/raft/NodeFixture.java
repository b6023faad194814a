package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.stream.IntStream;
import org.apache.ratis.protocol.RaftGroupId;
import org.junit.jupiter.api.io.TempDir;

/** The folder of a cluster's only server, and what tests of it do to its logs. */
abstract class NodeFixture {
  /** More than Ratis puts in one segment of a log, which it deletes as a whole. */
  static final int ENTRIES = 300;

  @TempDir Path directory;

  static long firstIndex(SingleServerNode server, RaftGroupId group) {
    try {
      return server.logs().firstIndex(group);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Index of a new entry of the catalog. */
  static long appendToCatalog(SingleServerNode server) {
    CatalogLog catalog = server.node().catalog();
    catalog.append(CatalogCommand.newBuilder().setJoin(server.me()).build()).join();
    return catalog.state().appliedIndex();
  }

  GroupLog catalogLog() {
    return new DataFiles(directory).log(RaftGroups.catalogId(SingleServerNode.CLUSTER).getUuid());
  }

  static void fillLogOfTheCatalog(SingleServerNode server) {
    Server longName = server.me().toBuilder().setAddress("a".repeat(500)).build();
    CatalogCommand join = CatalogCommand.newBuilder().setJoin(longName).build();
    IntStream.range(0, 4 * ENTRIES)
        .mapToObj(entry -> server.node().catalog().append(join))
        .toList()
        .getLast()
        .join();
  }
}
