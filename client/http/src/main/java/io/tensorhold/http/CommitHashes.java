package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.UploadedFile;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;

/**
 * The hashes of stored files that one commit needs, across its attempts.
 *
 * <p>Hashing can take minutes, so no attempt does it: that may hold the turn of the {@link
 * CommitGate}. It ends with {@link Missing} instead, and the next one finds the hashes here,
 * whatever the shared cache has evicted. Only the commit's thread uses it.
 */
final class CommitHashes {
  /** Ends an attempt that needs files of a revision to be hashed. */
  static final class Missing extends RuntimeException {
    private static final long serialVersionUID = 1L;

    private final transient Revision revision;
    private final transient List<ModelFile> files;
    private final transient Set<ByteString> sought;

    /** Hashing stops early once all of {@code sought} are found, unless that is empty. */
    Missing(Revision revision, List<ModelFile> files, Set<ByteString> sought) {
      this.revision = revision;
      this.files = files;
      this.sought = sought;
    }
  }

  private final FileHashes shared;

  /**
   * By commit and path. Those of a present state may be out of date, but only decide whether it is
   * sealed: the commit builds on the version.
   */
  private final Map<String, UploadedFile> own = new HashMap<>();

  CommitHashes(FileHashes shared) {
    this.shared = shared;
  }

  /** The hash of a file; none if it is not computed yet. */
  UploadedFile of(Revision revision, ModelFile file) {
    return own.computeIfAbsent(FileHashes.key(revision, file), _ -> shared.known(revision, file));
  }

  /**
   * Computes what an attempt has missed.
   *
   * @param client whose share of the heap holds the revision meanwhile
   * @param awaited throws if the hashes are needed no longer
   * @return false if that share is used up, and nothing was done
   */
  boolean compute(Missing missing, Object client, CommitGate.Check awaited) throws IOException {
    try (Exchange.Taken held = shared.hold(client, missing.revision)) {
      if (held == null) {
        return false;
      }
      Set<ByteString> sought = new TreeSet<>(Hash.ORDER);
      sought.addAll(missing.sought);
      for (ModelFile file : missing.files) {
        UploadedFile hash = shared.compute(missing.revision, file, awaited);
        own.put(FileHashes.key(missing.revision, file), hash);
        if (sought.remove(hash.getSha256()) && sought.isEmpty()) {
          break;
        }
      }
      return true;
    }
  }
}
