package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.Mailbox;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.server.RaftServerConfigKeys;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.statemachine.TransactionContext;
import org.jspecify.annotations.Nullable;

/**
 * A member's log: its entries, how far they are on disk and committed, and the latest
 * configuration.
 */
final class MemberLog {
  private static final String CONFIGURATION = "raft-meta.conf";

  private final RaftMember member;
  private final Path folder;
  private final Mailbox writer;
  private SegmentFiles files;
  private Conf conf;
  private long confIndex = -1;
  private long commit = -1;
  private long flushed = -1;
  private long known = -1;

  /** Whether a payload came after its log was closed: nothing more is written or acknowledged. */
  private boolean ended;

  /** A log that is not opened yet; {@code conf} is the configuration until the log has one. */
  MemberLog(RaftMember member, Path folder, Conf conf) throws IOException {
    this.member = member;
    this.folder = folder;
    this.conf = conf;
    this.writer = new Mailbox(member.host(), "log-" + member, null);
    this.files = new SegmentFiles(folder, 0);
    findConf(); // Ratis reads it before the state machine starts
  }

  /** Opens it, for a state machine that has applied everything up to an index. */
  void open(long applied) throws IOException {
    commit = applied;
    files = new SegmentFiles(folder, applied + 1);
    flushed = files.last();
    findConf();
  }

  SegmentFiles files() {
    return files;
  }

  Conf conf() {
    return conf;
  }

  long confIndex() {
    return confIndex;
  }

  long committed() {
    return commit;
  }

  long termAt(long index) {
    long here = files.term(index);
    return here >= 0 || index < 0 ? here : index <= member.applied() ? 0 : -1;
  }

  /** Appends an entry and writes it to disk, with the state machine's own data. */
  void append(LogEntryProto entry, @Nullable TransactionContext transaction) {
    files.append(entry);
    if (entry.hasConfigurationEntry()) {
      conf = Conf.of(entry.getConfigurationEntry());
      confIndex = entry.getIndex();
    }
    writer.add(() -> write(entry, transaction));
  }

  private void write(LogEntryProto entry, @Nullable TransactionContext transaction) {
    ended |= SegmentFiles.hasData(entry) && member.updater().hasClosedMachine();
    if (ended) {
      return;
    }
    if (SegmentFiles.hasData(entry)) {
      StateMachine.DataApi data = member.machine().data();
      data.write(entry, transaction).join();
      data.flush(entry.getIndex()).join();
    }
    if (files.term(entry.getIndex()) == entry.getTerm()) { // else it was taken back meanwhile
      files.write(entry.getIndex());
      flushed = entry.getIndex();
      commit(known);
      Leading leading = member.leading();
      if (leading != null) {
        leading.written(entry.getIndex());
      }
    }
  }

  /** Runs a task when all that was appended is on disk. */
  void whenWritten(Runnable then) {
    writer.add(
        () -> {
          if (!ended) {
            then.run();
          }
        });
  }

  /** Truncates the log, where another leader has other entries. */
  void truncate(long from) {
    if (from <= commit) {
      member
          .simulation()
          .find("%s takes back index %d, which is committed".formatted(member, from));
    }
    files.truncate(from);
    flushed = Math.min(flushed, from - 1);
    member.updater().truncated(from);
    findConf();
  }

  private void findConf() {
    for (long index = files.last(); index >= files.first(); index--) {
      LogEntryProto entry = files.get(index);
      if (entry != null && entry.hasConfigurationEntry()) {
        conf = Conf.of(entry.getConfigurationEntry());
        confIndex = index;
        return;
      }
    }
    Path file = folder.resolve(CONFIGURATION);
    try {
      if (Files.exists(file)) {
        LogEntryProto entry = LogEntryProto.parseFrom(Files.readAllBytes(file));
        conf = Conf.of(entry.getConfigurationEntry());
        confIndex = entry.getIndex();
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Stores an applied configuration, which outlives the log. */
  void keep(LogEntryProto configuration) throws IOException {
    Files.write(folder.resolve(CONFIGURATION), configuration.toByteArray());
  }

  /**
   * Takes the configuration that a leader names with a snapshot, as Ratis does. The snapshot may
   * replace its entry, and a start deletes a log that has neither members nor entries.
   */
  void adopt(LogEntryProto configuration) {
    if (configuration.getIndex() >= confIndex) {
      conf = Conf.of(configuration.getConfigurationEntry());
      confIndex = configuration.getIndex();
      try {
        keep(configuration);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }
  }

  long flushed() {
    return flushed;
  }

  /** Advances the commit index, as far as entries are on disk here. */
  void commit(long index) {
    known = Math.max(known, index);
    if (Math.min(known, flushed) > commit) {
      commit = Math.min(known, flushed);
      member.updater().wake();
    }
  }

  /** Purges the log as Ratis does: some entries are kept, and a purge must be worth it. */
  void purge(long suggested) {
    RaftProperties properties = member.server().properties();
    long kept = RaftServerConfigKeys.Log.purgePreservationLogNum(properties);
    long upTo = Math.min(suggested, files.last() - kept);
    if (upTo - (files.first() - 1) >= RaftServerConfigKeys.Log.purgeGap(properties)) {
      files.purge(upTo);
    }
  }

  /** Restarts the log after a snapshot. */
  void reset(long index) {
    files.reset(index + 1);
    flushed = index;
    commit(index);
  }
}
