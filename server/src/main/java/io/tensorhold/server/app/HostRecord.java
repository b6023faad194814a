package io.tensorhold.server.app;

import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A file outside the data directory with the id of a service's cluster. That changes only when a
 * server without data joins another, or is told anew to create one. The number of its latest start
 * follows, which the directory has too: an earlier copy of it has a lower one.
 *
 * <p>A disk that is mounted over a data directory hides what was there, such as the open cluster of
 * a first installation. Without the disk that is served again, and nothing in it tells.
 *
 * @param file null: nothing is recorded
 */
record HostRecord(@Nullable Path file) {
  static final String VARIABLE = "TENSORHOLD_HOST_RECORD";

  /** The same line in the data directory. */
  static final String START = "START";

  private static final Logger log = LoggerFactory.getLogger(HostRecord.class);

  static HostRecord of(Map<String, String> environment) {
    String named = environment.getOrDefault(VARIABLE, "");
    return new HostRecord(named.isBlank() ? null : Path.of(named));
  }

  /**
   * Refuses a data directory that would lead to another cluster, though nobody has asked for one.
   *
   * @param joins whether the server's settings name servers to join
   * @throws StartFailure with what to do
   */
  void requireSameCluster(DataDirectory data, boolean joins) {
    String cluster = file == null ? "" : line(file).replaceFirst(" .*", "");
    if (file == null || cluster.isEmpty()) {
      return;
    }
    DataDirectory.Identity identity = data.identity();
    Path request = data.files().create();
    String told =
        "this host serves cluster %s, but %s has %s. If its disk is not mounted, mount it. %s";
    Path directory = data.files().directory();
    if (identity == null) {
      if (Files.exists(request) ? isOlder(request, file) : !joins) {
        String advice = "For a new cluster: tensorhold create-cluster --data-dir " + directory;
        throw new StartFailure(told.formatted(cluster, directory, "no data", advice));
      }
    } else if (identity.joining() == null) {
      String advice = "If these data are the right ones, delete " + file;
      if (!identity.clusterId().equals(cluster)) {
        throw new StartFailure(
            told.formatted(cluster, directory, "cluster " + identity.clusterId(), advice));
      }
      if (lastStart(directory.resolve(START)) < lastStart(file)) {
        throw new StartFailure(
            told.formatted(cluster, directory, "a copy from before its last start", advice));
      }
    }
  }

  private static boolean isOlder(Path one, Path other) {
    try {
      return Files.getLastModifiedTime(one).compareTo(Files.getLastModifiedTime(other)) < 0;
    } catch (IOException gone) {
      return false;
    }
  }

  /** Records a start, if the directory has an identity: there first, so that it is never behind. */
  void follow(DataDirectory data) {
    DataDirectory.Identity identity = data.identity();
    if (file == null || identity == null) {
      return;
    }
    Path inside = data.files().directory().resolve(START);
    long start = Math.max(lastStart(inside), lastStart(file)) + 1;
    byte[] line = (identity.clusterId() + " " + start + "\n").getBytes(StandardCharsets.UTF_8);
    try {
      FileUtil.replace(inside, out -> out.write(line));
      FileUtil.replace(file, out -> out.write(line));
    } catch (IOException e) {
      warn(e);
    }
  }

  private long lastStart(Path of) {
    String line = line(of);
    return line.matches("\\S+ \\d{1,18}") ? Long.parseLong(line.replaceFirst(".* ", "")) : 0;
  }

  /** Empty if there is no such file. */
  private String line(Path of) {
    try {
      return Files.readString(of).strip();
    } catch (NoSuchFileException first) {
      return "";
    } catch (IOException e) {
      warn(e);
      return "";
    }
  }

  private void warn(IOException e) {
    log.warn("{} can't be used to notice a disk that is not mounted: {}", file, e.toString());
  }
}
