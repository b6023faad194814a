package io.tensorhold.simulation.raft;

import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.protocol.TermIndex;

/**
 * The installation of a snapshot on a follower whose next entry the leader has purged. The leader
 * notifies it repeatedly: as in Ratis, the first notification starts the download, and one after
 * its end installs the snapshot.
 */
final class Installation {
  private final RaftMember member;
  private long fetching = -1;
  private boolean fetched;
  private boolean reloading;

  Installation(RaftMember member) {
    this.member = member;
  }

  /** Whether an installation is under way, so that entries have to wait. */
  boolean busy() {
    return fetching >= 0 || reloading;
  }

  void notified(RaftPeerId from, long leaderTerm, TermIndex first, LogEntryProto members) {
    if (leaderTerm < member.term() || reloading) {
      return;
    }
    member.heard();
    member.log().adopt(members);
    if (fetching < 0) {
      long here = member.updater().snapshotIndex();
      if (here + 1 < first.getIndex()) {
        fetching = first.getIndex();
        member.host().start("install", () -> fetch(from, first));
      } else {
        RaftPeerId me = member.self();
        member.tell(from, there -> there.installed(me, leaderTerm, here));
      }
    } else if (fetching <= first.getIndex() && fetched) { // Ratis refuses an earlier index
      fetched = false;
      fetching = -1;
      reloading = true;
      member
          .host()
          .start(
              "reload",
              () -> {
                member.machine().pause();
                member.updater().reload();
              });
    }
  }

  private void fetch(RaftPeerId from, TermIndex first) {
    var _ =
        member
            .machine()
            .followerEvent()
            .notifyInstallSnapshotFromLeader(member.view().roleInfo(from), first)
            .whenComplete(
                (copy, failure) -> {
                  fetched = failure == null && copy != null;
                  fetching = fetched ? fetching : -1;
                });
  }

  void ended() {
    reloading = false;
  }

  @Override
  public String toString() {
    return "[from=%d fetched=%s reloading=%s]".formatted(fetching, fetched, reloading);
  }
}
