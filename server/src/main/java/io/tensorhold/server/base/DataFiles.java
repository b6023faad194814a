package io.tensorhold.server.base;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * The files of a server's data directory. All their names are made here. On disk: do not change.
 *
 * <pre>
 * LOCK                 locked while a server runs
 * IDENTITY             who the server is: Java properties
 * CREATE               empty; there while an operator wants a new cluster to begin here
 * api.sock             Unix domain socket of the API
 * ACCESS               empty; there if the cluster has access control
 * audit.log            changes and refusals under access control; audit.log.1 and so on are older
 * tensorhold.tmp/      native libraries; emptied at each start, hence a name that users' folders lack
 * tensorhold.uploads/  files that came over HTTP, until their commit; the same
 * tensorhold.probe     for a moment, also in shards/ and raft/: whether the disk takes new files
 * catalog/             this server's replica of the catalog: see {@link Replica}
 * shards/NNN/          its replica of a shard
 * raft/UUID/           the log of a Raft group: see {@link GroupLog}
 * raft/UUID.damaged/   the same, hidden from Ratis while the group's database is repaired
 * raft/UUID.left/      the log of a replica that has left, until all its files are deleted
 * raft/UUID.former     empty; there once a replica of the group has left
 * raft/removed/        logs of groups that Ratis has removed
 * </pre>
 */
public record DataFiles(Path directory) {
  private static final String QUARANTINED = ".damaged";

  /** Names in {@link #logs} that are those of groups. */
  public static final Pattern GROUP =
      Pattern.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(\\.damaged)?");

  /** Written in full before it is renamed to {@code file}. */
  public static Path temporary(Path file) {
    return file.resolveSibling(file.getFileName() + ".new");
  }

  /**
   * Whether an entry of the directory is the server's, and not something that its user has there.
   */
  public boolean isOwn(Path entry) {
    String name = String.valueOf(entry.getFileName());
    return Stream.of(
            lock(),
            identity(),
            create(),
            access(),
            audit(),
            audit().resolveSibling("audit.log.excess"),
            nativeLibraries(),
            uploads(),
            probe(directory),
            catalog().directory(),
            shards(),
            logs())
        .map(own -> String.valueOf(own.getFileName()))
        .anyMatch(own -> name.equals(own) || name.matches(Pattern.quote(own) + "\\.(\\d+|new)"));
  }

  public Path lock() {
    return directory.resolve("LOCK");
  }

  public Path identity() {
    return directory.resolve("IDENTITY");
  }

  /** There once an operator has asked for a new cluster, until it is created. */
  public Path create() {
    return directory.resolve("CREATE");
  }

  public Path socket() {
    return directory.resolve("api.sock");
  }

  public Path access() {
    return directory.resolve("ACCESS");
  }

  public Path audit() {
    return directory.resolve("audit.log");
  }

  public Path nativeLibraries() {
    return directory.resolve("tensorhold.tmp");
  }

  public Path uploads() {
    return directory.resolve("tensorhold.uploads");
  }

  public Replica catalog() {
    return new Replica(directory.resolve("catalog"));
  }

  public Replica shard(int shard) {
    Path directory = shards().resolve(String.format(Locale.ROOT, "%03d", shard));
    String[] present = shards().toFile().list();
    if (present != null && !Files.exists(directory)) {
      for (String name : present) { // earlier releases wrote the digits of their locale
        if (name.matches("\\p{Nd}{3}") && Integer.parseInt(name) == shard) {
          return new Replica(shards().resolve(name));
        }
      }
    }
    return new Replica(directory);
  }

  /** The directory of all replicas of shards. */
  public Path shards() {
    return directory.resolve("shards");
  }

  /** The directory of all logs, which is Ratis's. */
  public Path logs() {
    return directory.resolve("raft");
  }

  /** Has the id of the server whose logs and votes these are: they may be on another disk. */
  public Path ownerOfLogs() {
    return logs().resolve("SERVER");
  }

  public Path removedLogs() {
    return logs().resolve("removed");
  }

  /** Made in the data directory, {@link #shards} or {@link #logs} by {@link FreeSpace}. */
  static Path probe(Path folder) {
    return folder.resolve("tensorhold.probe");
  }

  /** The log of a group, by its UUID. */
  public GroupLog log(Object group) {
    return new GroupLog(logs().resolve(group.toString()));
  }

  /** The log of a group while its database is repaired. */
  public GroupLog quarantinedLog(Object group) {
    return new GroupLog(logs().resolve(group + QUARANTINED));
  }

  /** The log of a replica that has left this server, while its files are deleted. */
  public GroupLog leftLog(Object group) {
    return new GroupLog(logs().resolve(group + ".left"));
  }

  /**
   * The files of a replica.
   *
   * <pre>
   * snapshot     the catalog's state, in the place of a database
   * db/          RocksDB database of a shard
   * db.old/      the former database, while a snapshot replaces it
   * staging/     flush-N.sst: flushes that are not ingested yet
   * transfer/    at-INDEX/: snapshots that other servers download
   * receiving/   SERVER-SNAPSHOT/: a snapshot that is being downloaded
   * received/    a complete one, which is to replace the database
   * </pre>
   */
  public record Replica(Path directory) {
    public Path snapshot() {
      return directory.resolve("snapshot");
    }

    public Path database() {
      return directory.resolve("db");
    }

    public Path formerDatabase() {
      return directory.resolve("db.old");
    }

    public Path staging() {
      return directory.resolve("staging");
    }

    public Path transfer() {
      return directory.resolve("transfer");
    }

    /** A snapshot that is being made in {@link #transfer}. */
    public Path newTransfer() {
      return transfer().resolve("new");
    }

    /** A snapshot in {@link #transfer} that holds the log up to an index. */
    public Path transfer(long index) {
      return transfer().resolve("at-" + index);
    }

    public Path receiving() {
      return directory.resolve("receiving");
    }

    /** A snapshot that is being downloaded from a server; "" stands for any. */
    public Path receiving(String server, String snapshot) {
      return receiving().resolve(server + "-" + snapshot);
    }

    public Path received() {
      return directory.resolve("received");
    }
  }

  /** A flush in {@link Replica#staging}. */
  public static Path flush(Path staging, long number) {
    return staging.resolve("flush-" + number + ".sst");
  }

  /**
   * The log of a Raft group: that of Ratis, and the external payload log beside it.
   *
   * <pre>
   * current/log_FIRST-LAST          a closed segment of Ratis
   * current/log_inprogress_FIRST    the open one
   * current/raft-meta               the member's term, and its vote in that term
   * current/raft-meta.conf          the group's members as of the last such entry applied
   * EMPTIED                         empty; there if the log may lack all its segments
   * SYNCED                          how much of the open segment is known to be fsynced
   * payloads/payload-EPOCH          a segment of payloads
   * payloads/spare-EPOCH            a file that the next segments reuse
   * payloads/SYNCED                 the last payload that is known to be fsynced
   * </pre>
   */
  public record GroupLog(Path directory) {
    /** Name of the {@link #members}. */
    public static final String MEMBERS = "raft-meta.conf";

    /** Name under which other servers ask for the first of Ratis's segments. */
    public static final String FIRST_SEGMENT = "first-segment";

    /** Names of Ratis's segments, with their first and, if they are closed, last index. */
    public static final Pattern SEGMENT = Pattern.compile("log_(?:inprogress_)?(\\d+)(?:-(\\d+))?");

    /** Names of payload segments, with their epoch in hexadecimal. */
    public static final Pattern PAYLOAD_SEGMENT = Pattern.compile("payload-([0-9a-f]{16})");

    /** Names of files for payload segments to come. */
    public static final Pattern SPARE = Pattern.compile("spare-[0-9a-f]{16}");

    /** Whether a file is a segment of entries or payloads. */
    public static boolean isSegment(Path file) {
      String name = String.valueOf(file.getFileName());
      return SEGMENT.matcher(name).matches() || PAYLOAD_SEGMENT.matcher(name).matches();
    }

    public Path segments() {
      return directory.resolve("current");
    }

    public Path openSegment(long first) {
      return segments().resolve("log_inprogress_" + first);
    }

    public Path closedSegment(long first, long last) {
      return segments().resolve("log_" + first + "-" + last);
    }

    public Path segmentMark() {
      return directory.resolve("SYNCED");
    }

    public Path vote() {
      return segments().resolve("raft-meta");
    }

    public Path members() {
      return segments().resolve(MEMBERS);
    }

    /** There if the server or its operator has deleted all segments on purpose. */
    public Path emptied() {
      return directory.resolve("EMPTIED");
    }

    /** Beside the log, and there for good once an earlier replica has left this server. */
    public Path former() {
      return directory.resolveSibling(directory.getFileName() + ".former");
    }

    /** The members that go with a copy of the database, from its download until it is opened. */
    public Path membersOfCopy() {
      return directory.resolve("MEMBERS");
    }

    /** There if the log is quarantined because its database could not be opened. */
    public Path unopened() {
      return directory.resolve("UNOPENED");
    }

    public Path payloads() {
      return directory.resolve("payloads");
    }

    public Path payloadSegment(long epoch) {
      return payloads().resolve("payload-%016x".formatted(epoch));
    }

    public Path syncMark() {
      return payloads().resolve("SYNCED");
    }

    public Path spare(long epoch) {
      return payloads().resolve("spare-%016x".formatted(epoch));
    }

    /** Deletes the files for payload segments to come. The log must be closed. */
    public void deleteSpares() throws IOException {
      Path folder = payloads();
      for (Path file : Files.isDirectory(folder) ? FileUtil.list(folder) : List.<Path>of()) {
        if (SPARE.matcher(String.valueOf(file.getFileName())).matches()) {
          Files.delete(file);
        }
      }
    }
  }
}
