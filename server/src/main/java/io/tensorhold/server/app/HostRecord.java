package io.tensorhold.server.app;

import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A file outside the data directory with the ids of the clusters that a service has been in, the
 * latest last.
 *
 * <p>A disk that is mounted over a data directory hides what was there, such as the open cluster of
 * a first installation. Without the disk that is served again, and nothing in it tells.
 *
 * @param file null: nothing is recorded
 */
record HostRecord(@Nullable Path file) {
  static final String VARIABLE = "TENSORHOLD_HOST_RECORD";

  private static final Logger log = LoggerFactory.getLogger(HostRecord.class);

  static HostRecord of(Map<String, String> environment) {
    String named = environment.getOrDefault(VARIABLE, "");
    return new HostRecord(named.isBlank() ? null : Path.of(named));
  }

  /**
   * Refuses a data directory that the service has left for another cluster.
   *
   * @throws StartFailure if it has an earlier cluster, or an earlier request to create one
   */
  void requireLatest(DataDirectory data) {
    List<String> clusters = clusters();
    if (clusters.isEmpty()) {
      return;
    }
    DataDirectory.Identity identity = data.identity();
    boolean left =
        identity == null
            ? isOlder(data.files().create())
            : clusters.contains(identity.clusterId())
                && !identity.clusterId().equals(clusters.getLast());
    if (left) {
      throw new StartFailure(
          "%s is older than cluster %s, which this host has served since. If its disk is not mounted, mount it. To go on with this directory, delete %s"
              .formatted(data.files().directory(), clusters.getLast(), file));
    }
  }

  private boolean isOlder(Path request) {
    try {
      return file != null
          && Files.getLastModifiedTime(request).compareTo(Files.getLastModifiedTime(file)) < 0;
    } catch (IOException none) {
      return false;
    }
  }

  /** Records the cluster of a server that has stored its identity. */
  void add(String clusterId) {
    List<String> clusters = new ArrayList<>(clusters());
    if (file == null || (!clusters.isEmpty() && clusters.getLast().equals(clusterId))) {
      return;
    }
    clusters.remove(clusterId); // it has joined that one again, without data
    clusters.add(clusterId);
    byte[] lines = (String.join("\n", clusters) + "\n").getBytes(StandardCharsets.UTF_8);
    try {
      FileUtil.replace(file, out -> out.write(lines));
    } catch (IOException e) {
      warn(e);
    }
  }

  private List<String> clusters() {
    try {
      return file == null ? List.of() : Files.readAllLines(file);
    } catch (NoSuchFileException first) {
      return List.of();
    } catch (IOException e) {
      warn(e);
      return List.of();
    }
  }

  private void warn(IOException e) {
    log.warn("{} can't be used to notice a disk that is not mounted: {}", file, e.toString());
  }
}
