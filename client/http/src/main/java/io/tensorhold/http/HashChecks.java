package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.UploadedFile;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.security.DigestOutputStream;
import java.security.MessageDigest;
import java.util.LinkedHashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Compares files with the hashes that their commits list, while they are downloaded.
 *
 * <p>The Hub's clients cache files by hash for all revisions of a repository, and a commit that
 * comes over gRPC can list any hash. So a small file, as all code is, is hashed before any of it is
 * sent: some clients keep a broken download, and complete it from another commit. For a large one
 * that can take longer than clients wait: its first whole download is hashed, and the last piece is
 * withheld if the hash is false. A commit hashes a file that it keeps in place of an upload.
 * Thread-safe.
 */
final class HashChecks {
  private static final int KEPT = 16_384;

  /**
   * Whether the listed hash is right, by commit and path; least recently used first. No commit
   * inherits a verdict: whoever manages the model can push to a kept file while the commit is
   * written.
   */
  private final Map<String, Boolean> verdicts = new LinkedHashMap<>(16, 0.75f, true);

  /** The check of one download. Not thread-safe. */
  final class Check {
    private final Revision revision;
    private final ModelFile file;
    private final ByteString listed;
    private final MessageDigest digest;
    private long remaining;

    private Check(Revision revision, ModelFile file, UploadedFile hashes) {
      this.revision = revision;
      this.file = file;
      this.listed = hashes.getSha256().concat(hashes.getGitSha1());
      this.digest = FileHashes.digest(!hashes.getSha256().isEmpty(), file.bytes());
      this.remaining = file.bytes();
    }

    /** Whether all of the file must pass before any of it is sent. */
    boolean comesFirst() {
      return file.bytes() <= FileHashes.GIT_BYTES;
    }

    /**
     * Takes the next bytes of the file, before they are sent.
     *
     * @throws TensorholdException CHECKSUM if they are the last, and the hash is false
     */
    void accept(ByteBuffer bytes) {
      remaining -= bytes.remaining();
      digest.update(bytes.duplicate());
      if (remaining == 0) {
        boolean right = listed.equals(ByteString.copyFrom(digest.digest()));
        keep(FileHashes.key(revision, file), right);
        if (!right) {
          throw falseHash(revision, file);
        }
      }
    }
  }

  /**
   * Begins the check of a download.
   *
   * @return null if the file has no listed hash, has been checked, or is large and sent in part
   * @throws TensorholdException CHECKSUM if its hash is known to be false
   */
  @Nullable Check begin(Revision revision, ModelFile file, Range sent) {
    UploadedFile hashes = revision.hashes(file);
    Boolean right = verdict(FileHashes.key(revision, file));
    if (Boolean.FALSE.equals(right)) {
      throw falseHash(revision, file);
    }
    if (right != null
        || FileHashes.oid(hashes).isEmpty()
        || (file.bytes() > FileHashes.GIT_BYTES && sent.end() - sent.begin() < file.bytes())) {
      return null;
    }
    Check check = new Check(revision, file, hashes);
    if (file.bytes() == 0) { // has no pieces, and clients need no more than its HEAD
      check.accept(ByteBuffer.allocate(0));
      return null;
    }
    return check;
  }

  /**
   * Whether a file has the bytes of its listed hash; it is read unless that is known.
   *
   * @param awaited throws if the answer is needed no longer
   */
  boolean isTrue(Revision revision, ModelFile file, CommitGate.Check awaited) throws IOException {
    String key = FileHashes.key(revision, file);
    Boolean right = verdict(key);
    if (right == null) {
      UploadedFile listed = revision.hashes(file);
      MessageDigest digest = FileHashes.digest(!listed.getSha256().isEmpty(), file.bytes());
      OutputStream hashed = new DigestOutputStream(OutputStream.nullOutputStream(), digest);
      revision.writeTo(file, FileHashes.checking(awaited, hashed));
      right = FileHashes.oid(listed).equals(Hash.hex(ByteString.copyFrom(digest.digest())));
      keep(key, right);
    }
    return right;
  }

  /** Whether a file's listed hash has been found false. */
  boolean isKnownFalse(Revision revision, ModelFile file) {
    return Boolean.FALSE.equals(verdict(FileHashes.key(revision, file)));
  }

  /** What is known of a file, by {@link FileHashes#key}; null: nothing. */
  synchronized @Nullable Boolean verdict(String key) {
    return verdicts.get(key);
  }

  private synchronized void keep(String key, boolean right) {
    verdicts.put(key, right);
    if (verdicts.size() > KEPT) {
      verdicts.remove(verdicts.keySet().iterator().next());
    }
  }

  private static TensorholdException falseHash(Revision revision, ModelFile file) {
    return new TensorholdException(
        "CHECKSUM",
        "commit %s lists the hash %s for %s, which has other bytes: upload the right file again"
            .formatted(revision.commit(), FileHashes.oid(revision.hashes(file)), file.name()));
  }
}
