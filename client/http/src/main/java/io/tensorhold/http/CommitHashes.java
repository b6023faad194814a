package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.UploadedFile;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;

/**
 * What one commit learns by reading stored files, across its attempts.
 *
 * <p>Reading can take minutes, so an attempt does little of it: that may hold the turn of the
 * {@link CommitGate}. It ends with {@link Missing} instead, and the next one finds the results
 * here, whatever the shared cache has evicted. Only the commit's thread uses it.
 */
final class CommitHashes {
  /** What an attempt reads itself, and what the smallest file counts for in that. */
  private static final long ATTEMPT_BYTES = 64 << 20;

  private static final long FILE_BYTES = 64 << 10;

  /** Reads files, and keeps the result for the next attempt. */
  interface Reading {
    void run() throws IOException;
  }

  /** Ends an attempt that needs files of a revision to be read. */
  static final class Missing extends RuntimeException {
    private static final long serialVersionUID = 1L;

    private final transient Revision revision;
    private final transient Reading reading;

    private Missing(Revision revision, Reading reading) {
      this.revision = revision;
      this.reading = reading;
    }
  }

  private final CommitRequest request;
  private final Spool spool;
  private final Map<String, Boolean> verdicts = new HashMap<>();
  private final Map<String, Spool.File> copies = new HashMap<>();
  private long readBytes;

  /** The commit that the latest attempt has built on; empty: a present state. */
  private String base = "";

  private boolean overtaken;
  private final FileHashes shared;

  /**
   * By commit and path. Those of a present state may be out of date, but only decide whether it is
   * sealed: the commit builds on the version.
   */
  private final Map<String, UploadedFile> own = new HashMap<>();

  CommitHashes(FileHashes shared, Spool spool, CommitRequest request) {
    this.spool = spool;
    this.request = request;
    this.shared = shared;
  }

  /** Begins an attempt. What was read of another revision is of no use to it. */
  void buildOn(Revision revision) {
    readBytes = 0;
    if (!base.equals(revision.commit())) {
      overtaken |= !base.isEmpty();
      base = revision.commit();
      verdicts.clear();
      dropCopies();
    }
  }

  /** Whether another commit has come between two attempts. */
  boolean wasOvertaken() {
    return overtaken;
  }

  /** The hash of a file; none if it is not computed yet. */
  UploadedFile of(Revision revision, ModelFile file) {
    return own.computeIfAbsent(FileHashes.key(revision, file), _ -> shared.known(revision, file));
  }

  /** Asks for hashes. That stops early once all of {@code sought} are found, unless it is empty. */
  Missing missing(Revision revision, List<ModelFile> files, Set<ByteString> sought) {
    return new Missing(
        revision,
        () -> {
          Set<ByteString> left = new TreeSet<>(Hash.ORDER);
          left.addAll(sought);
          for (ModelFile file : files) {
            UploadedFile hash = shared.compute(revision, file, request::requireAwaited);
            own.put(FileHashes.key(revision, file), hash);
            if (left.remove(hash.getSha256()) && left.isEmpty()) {
              break;
            }
          }
        });
  }

  /** Whether a file has the bytes of its listed hash. May throw {@link Missing}. */
  boolean isTrue(Revision revision, ModelFile file) throws IOException {
    check(revision, List.of(file));
    return verdicts.get(FileHashes.key(revision, file));
  }

  /** Finds that out for several files, with at most one {@link Missing}. */
  void check(Revision revision, List<ModelFile> files) throws IOException {
    List<ModelFile> unknown = new ArrayList<>();
    for (ModelFile file : files) {
      if (verdicts.computeIfAbsent(FileHashes.key(revision, file), shared.checks::verdict)
          == null) {
        unknown.add(file);
      }
    }
    read(
        revision,
        unknown,
        () -> {
          for (ModelFile file : unknown) {
            verdicts.put(
                FileHashes.key(revision, file),
                shared.checks.isTrue(revision, file, request::requireAwaited));
          }
        });
  }

  /** A stored file as if it had been sent, for another name or form. May throw {@link Missing}. */
  Spool.File copy(Revision revision, ModelFile file) throws IOException {
    String key = FileHashes.key(revision, file);
    if (!copies.containsKey(key)) {
      spool.requireSpace(file.bytes());
      Spool.Content content =
          out -> revision.writeTo(file, FileHashes.checking(request::requireAwaited, out));
      read(revision, List.of(file), () -> copies.put(key, spool.write(content)));
    }
    return copies.get(key);
  }

  private void read(Revision revision, List<ModelFile> files, Reading reading) throws IOException {
    for (ModelFile file : files) {
      long bytes = Math.max(FILE_BYTES, Math.max(file.bytes(), file.pulledBytes()));
      if (bytes > ATTEMPT_BYTES - readBytes) {
        throw new Missing(revision, reading);
      }
      readBytes += bytes;
    }
    reading.run();
  }

  /**
   * Reads what an attempt has missed.
   *
   * @param client whose share of the heap holds the revision meanwhile
   * @return false if that share is used up, and nothing was done
   */
  boolean compute(Missing missing, Object client) throws IOException {
    try (Exchange.Taken held = shared.hold(client, missing.revision)) {
      if (held != null) {
        missing.reading.run();
      }
      return held != null;
    }
  }

  /** Deletes the copies. */
  void dropCopies() {
    copies.values().forEach(Spool.File::close);
    copies.clear();
  }
}
