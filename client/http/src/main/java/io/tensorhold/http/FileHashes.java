package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.UploadedFile;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.security.DigestOutputStream;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The hashes by which the Hub names files: SHA-256 of large ones, which it keeps in git-lfs, and
 * git's own of the others. Those of an upload were stored with it. Others take a reading of the
 * file, and are then kept in memory. Thread-safe.
 */
final class FileHashes implements AutoCloseable {
  /** The largest file that is not in git-lfs. */
  static final long GIT_BYTES = 10 << 20;

  /** So much is read for one answer; the rest afterwards, so that no download waits for it. */
  static final long AWAITED_BYTES = 512 << 20;

  private static final Logger log = LoggerFactory.getLogger(FileHashes.class);
  private static final int KEPT = 8192;

  private final ClientQueues background = new ClientQueues("http-hashes", 3, 256);

  /** By commit and path. Not by ETag, which for some states consists of checksums alone. */
  private final Map<String, UploadedFile> known = new LinkedHashMap<>(16, 0.75f, true);

  /** Those that read much hold their turns for seconds: an address has two, the rest don't wait. */
  private final Shares longListings = new Shares(4);

  private final Set<String> queued = new HashSet<>();

  private final HeldDescriptions descriptions;

  /** Of the hashes that commits list. */
  final HashChecks checks = new HashChecks();

  FileHashes(HeldDescriptions descriptions) {
    this.descriptions = descriptions;
  }

  /** Of a file that has just come. */
  static UploadedFile of(Spool.File file) throws IOException {
    return file.bytes() > GIT_BYTES
        ? UploadedFile.newBuilder().setSha256(file.sha256()).build()
        : UploadedFile.newBuilder().setGitSha1(file.gitSha1()).build();
  }

  /** Of a file that is read for it. */
  static UploadedFile of(long bytes, Spool.Content content) throws IOException {
    boolean large = bytes > GIT_BYTES;
    MessageDigest digest = digest(large, bytes);
    content.writeTo(new DigestOutputStream(OutputStream.nullOutputStream(), digest));
    ByteString hash = ByteString.copyFrom(digest.digest());
    UploadedFile.Builder hashed = UploadedFile.newBuilder();
    return (large ? hashed.setSha256(hash) : hashed.setGitSha1(hash)).build();
  }

  /** A digest that is ready for a file's content: SHA-256 for git-lfs, or else git's own. */
  static MessageDigest digest(boolean lfs, long bytes) {
    MessageDigest digest = Hash.digest(lfs ? "SHA-256" : "SHA-1");
    if (!lfs) {
      digest.update(("blob " + bytes + "\0").getBytes(StandardCharsets.US_ASCII));
    }
    return digest;
  }

  /** Whether a file has exactly one hash, of the right length: its model's creator can list any. */
  static boolean hasOne(UploadedFile file) {
    return file.getSha256().isEmpty()
        ? file.getGitSha1().size() == 20
        : file.getSha256().size() == 32 && file.getGitSha1().isEmpty();
  }

  /** The hash that the Hub's clients compare a file of their own with; empty if it is unknown. */
  static String oid(UploadedFile hashes) {
    return Hash.hex(hashes.getSha256().concat(hashes.getGitSha1()));
  }

  /**
   * What a listing says of each file, by path.
   *
   * @param client as {@link Shares} know it
   * @param id name of the field with git's hash
   * @param sha256 name of the field with the other, in {@code lfs}
   */
  Map<String, Map<String, Object>> fields(
      Object client, Revision revision, Collection<ModelFile> files, String id, String sha256)
      throws IOException {
    long unknown =
        files.stream()
            .filter(file -> oid(known(revision, file)).isEmpty())
            .mapToLong(file -> Math.min(file.pulledBytes(), AWAITED_BYTES))
            .sum();
    boolean reads = unknown > GIT_BYTES && longListings.take(client, 1);
    try {
      return fields(client, revision, files, id, sha256, reads ? AWAITED_BYTES : GIT_BYTES);
    } finally {
      if (reads) {
        longListings.free(client, 1);
      }
    }
  }

  private Map<String, Map<String, Object>> fields(
      Object client,
      Revision revision,
      Collection<ModelFile> files,
      String id,
      String sha256,
      long mostBytes)
      throws IOException {
    Map<String, Map<String, Object>> all = new HashMap<>();
    List<ModelFile> smallFirst = new ArrayList<>(files);
    smallFirst.sort(Comparator.comparingLong(ModelFile::bytes));
    long allowed = mostBytes;
    for (ModelFile file : smallFirst) {
      UploadedFile hashes = known(revision, file);
      if (oid(hashes).isEmpty() && file.pulledBytes() <= allowed) {
        allowed -= file.pulledBytes();
        hashes = compute(revision, file, () -> {});
      }
      Map<String, Object> fields = new LinkedHashMap<>(Map.of("size", file.bytes()));
      if (!hashes.getSha256().isEmpty()) {
        byte[] pointer =
            "version https://git-lfs.github.com/spec/v1\noid sha256:%s\nsize %s\n"
                .formatted(oid(hashes), Long.toString(file.bytes()))
                .getBytes(StandardCharsets.US_ASCII);
        fields.put(id, oid(of(pointer.length, out -> out.write(pointer))));
        fields.put(
            "lfs",
            Map.of(sha256, oid(hashes), "size", file.bytes(), "pointerSize", pointer.length));
      } else if (!hashes.getGitSha1().isEmpty()) {
        fields.put(id, oid(hashes));
      } else {
        fields.put(id, revision.etag(file));
        readLater(client, revision, file);
      }
      all.put(file.name(), fields);
    }
    return all;
  }

  /** One text, which hash maps can order: see {@link Hash#ORDER}. */
  static String key(Revision revision, ModelFile file) {
    return revision.commit() + "/" + file.name();
  }

  /** The stored or cached hash of a file; none if it has to be computed. */
  synchronized UploadedFile known(Revision revision, ModelFile file) {
    return known.getOrDefault(key(revision, file), revision.hashes(file));
  }

  /**
   * The hash of a file, which is read unless that is known.
   *
   * @param awaited throws if the hash is needed no longer
   */
  UploadedFile compute(Revision revision, ModelFile file, CommitGate.Check awaited)
      throws IOException {
    UploadedFile hashes = known(revision, file);
    if (oid(hashes).isEmpty()) {
      hashes = of(file.bytes(), out -> revision.writeTo(file, checking(awaited, out)));
      if (!revision.commit().isEmpty()) { // else the key would be that of any model's file
        cache(key(revision, file), hashes);
      }
    }
    return hashes;
  }

  static OutputStream checking(CommitGate.Check check, OutputStream target) {
    return new FilterOutputStream(target) {
      @Override
      public void write(byte[] bytes, int offset, int length) throws IOException {
        check.run();
        out.write(bytes, offset, length);
      }
    };
  }

  private synchronized void cache(String key, UploadedFile hashes) {
    known.put(key, hashes);
    if (known.size() > KEPT) {
      known.remove(known.keySet().iterator().next());
    }
  }

  /** Counts a revision's heap while it is hashed; null if the client's share is used up. */
  Exchange.@Nullable Taken hold(Object client, Revision revision) {
    return descriptions.hold(client, revision.snapshot());
  }

  private synchronized void readLater(Object client, Revision revision, ModelFile file) {
    String key = key(revision, file);
    Exchange.Taken held = queued.contains(key) ? null : hold(this, revision);
    if (held == null) {
      return;
    }
    long refusals = descriptions.refusals(revision.snapshot());
    Runnable hash =
        () -> {
          try (held) {
            giveWay(revision, refusals);
            var _ = compute(revision, file, () -> giveWay(revision, refusals));
          } catch (IOException | TensorholdException e) { // the next listing tries again
            log.debug("{} is not hashed", file.name(), e);
          } finally {
            synchronized (this) {
              queued.remove(key);
            }
          }
        };
    if (background.offer(client, hash)) {
      queued.add(key);
    } else {
      held.close();
    }
  }

  /** Ends background work once a request has found no space beside the descriptions it holds. */
  private void giveWay(Revision revision, long refusals) {
    if (descriptions.refusals(revision.snapshot()) != refusals) {
      throw HeldDescriptions.busy();
    }
  }

  @Override
  public void close() {
    background.close();
  }
}
