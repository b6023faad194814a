package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.http.CommitRequest.Known;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Finds the earlier commits that have the large files which a request names by their hashes. It
 * reads them at most once, and only while the client waits: other large commits wait meanwhile.
 */
final class CommitHistory {
  private final CommitRequest request;
  private final Revision before;
  private final Supplier<List<Version>> versions;
  private final Function<Version, Revision> revisions;

  /** Not their revisions, which together may not fit the heap. */
  private @Nullable Map<ByteString, Version> found;

  CommitHistory(
      CommitRequest request,
      Revision before,
      Supplier<List<Version>> versions,
      Function<Version, Revision> revisions) {
    this.request = request;
    this.before = before;
    this.versions = versions;
    this.revisions = revisions;
  }

  /** Whether a commit has a file that the revision before lacks. */
  boolean has(ByteString sha256) throws IOException {
    return found().containsKey(sha256);
  }

  /** The latest such commit; null if there is none. */
  @Nullable Revision with(ByteString sha256) throws IOException {
    request.requireAwaited();
    Version version = found().get(sha256);
    return version == null ? null : revisions.apply(version);
  }

  private Map<ByteString, Version> found() throws IOException {
    if (found == null) {
      found = search();
    }
    return found;
  }

  private Map<ByteString, Version> search() throws IOException {
    Set<ByteString> sought = new TreeSet<>(Hash.ORDER);
    for (var change : request.changes()) {
      if (change instanceof Known known && before.withSha256(known.sha256(), "") == null) {
        sought.add(known.sha256());
      }
    }
    Map<ByteString, Version> places = new TreeMap<>(Hash.ORDER);
    for (Version version : versions.get().reversed()) {
      if (version.hasCommit() && !sought.isEmpty()) {
        request.requireAwaited();
        Revision commit = revisions.apply(version);
        sought.stream()
            .filter(sha256 -> commit.withSha256(sha256, "") != null)
            .forEach(sha256 -> places.put(sha256, version));
        sought.removeIf(places::containsKey);
      }
    }
    return places;
  }
}
