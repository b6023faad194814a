package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.IOException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import org.apache.ratis.server.protocol.TermIndex;

/** What a leader has in its log that lost its followers, and went on taking entries. */
public final class UncommittedTail {
  private UncommittedTail() {}

  /** Appends entries of its last term to a stopped log; returns them. */
  public static List<TermIndex> append(GroupLog log, int count) throws IOException {
    List<TermIndex> before = entries(log);
    TermIndex last = before.getLast();
    RatisSegment open = RatisSegment.list(log).getLast();
    Files.move(open.file(), log.closedSegment(open.first(), last.getIndex()));
    SegmentMark.of(open.file()).clear();
    TermIndex end = TermIndex.valueOf(last.getTerm(), last.getIndex() + count);
    RatisSegment.writeEmptyEntries(log, last.getIndex() + 1, end);
    return entries(log).subList(before.size(), before.size() + count);
  }

  /** All entries of a stopped log. */
  public static List<TermIndex> entries(GroupLog log) throws IOException {
    List<TermIndex> all = new ArrayList<>();
    for (RatisSegment segment : RatisSegment.list(log)) {
      segment.entries().forEach(one -> all.add(TermIndex.valueOf(one.term(), one.index())));
    }
    return all;
  }
}
