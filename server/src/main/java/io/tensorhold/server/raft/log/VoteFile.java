package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The term and vote of a group's member, in Ratis's file beside the log: Java properties.
 *
 * <p>Servers before 0.3 could leave the file empty if their disk was full during an election. The
 * member may have voted in a term that nothing on its disk names, and must not vote in it again. So
 * it continues in a term that is later than any it can have seen, which Raft allows at any time:
 * the other members follow it into that term and elect a leader there. This needs no other member
 * to answer, and holds for any number of members that have lost their votes.
 */
record VoteFile(GroupLog log) {
  private static final Logger logger = LoggerFactory.getLogger(VoteFile.class);

  /**
   * More than all elections since the last entry of a log: at one a millisecond they would take 35
   * years.
   */
  static final long SKIPPED_TERMS = 1L << 40;

  /** Writes a file that is empty again; the group is not running. */
  void recover() throws IOException {
    if (Files.exists(log.vote()) && Files.size(log.vote()) == 0) {
      long term = lastTerm() + SKIPPED_TERMS;
      FileUtil.replace(
          log.vote(),
          out -> out.write(("term=" + term + "\nvotedFor=\n").getBytes(StandardCharsets.UTF_8)));
      logger.warn(
          "{} was empty, as earlier releases left it when the disk was full: this replica can't"
              + " know its last vote, and continues in term {}, in which it has none",
          log.vote(),
          term);
    }
  }

  /** The latest term that an entry names; 0 if there is none. */
  private long lastTerm() throws IOException {
    long term = MembershipFile.term(log);
    for (RatisSegment segment : RatisSegment.list(log).reversed()) {
      List<RatisSegment.Entry> entries = segment.entries();
      if (!entries.isEmpty()) {
        return Math.max(term, entries.getLast().term());
      }
    }
    return term;
  }
}
