package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.server.app.HttpListener;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.security.DigestOutputStream;
import java.security.MessageDigest;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.SequencedSet;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Uploaded files on this server's disk, from their arrival until their commit. Thread-safe.
 *
 * <p>A large file comes by a link that is the permission to send it, for as long as whoever
 * obtained it may upload. It is then known by its repository and its SHA-256, so that nobody
 * commits what was sent to a repository of others. What waits for a repository is deleted when
 * nothing has come for it for {@link #IDLE}, and at each start. Nothing is fsynced: only a commit
 * promises anything.
 */
final class Spool {
  static final Duration IDLE = Duration.ofHours(1);

  private static final Logger log = LoggerFactory.getLogger(Spool.class);

  /** Links and files. An identity may have as many as it leaves free. */
  private static final int MAX_WAITING = 20_000;

  private static final int LINK_BYTES = 24;

  /** The free space is looked at again after so many bytes of a file. */
  private static final long CHECKED_BYTES = 16 << 20;

  private final HttpListener.Disk disk;
  private final LongSupplier nanos;
  private final SecureRandom random = new SecureRandom();
  private final Shares places = new Shares(MAX_WAITING);
  private final Map<String, Link> links = new HashMap<>();

  /** The same links by identity, oldest first. */
  private final Map<Object, SequencedSet<String>> linksOf = new HashMap<>();

  private final Map<Key, Waiting> waiting = new HashMap<>();

  /** The links of waiting files: a client that has lost the answer sends its file again. */
  private final Map<String, Link> used = new HashMap<>();

  /** When something last came for each repository that has links or files. */
  private final Map<String, Long> active = new HashMap<>();

  /** Of all files that are here. Committing them takes as much again. */
  private final AtomicLong held = new AtomicLong();

  /** A large file of a repository. */
  record Key(String repository, ByteString sha256) {}

  /** What a link is for. */
  private record Link(Key key, long bytes, Object identity, Runnable check) {}

  /** A file that has come, and who asked for its link. */
  private record Waiting(File file, String link, Object identity) {}

  /** The body of a request, up to a number of bytes. */
  interface Body {
    InputStream open(long maxBytes);
  }

  /** A whole file, which is deleted when all who have it have closed it. */
  final class File implements AutoCloseable {
    private final Path path = disk.folder().resolve(secret());
    private final AtomicLong owners = new AtomicLong(1);
    private ByteString sha256 = ByteString.EMPTY;
    private volatile ByteString gitSha1 = ByteString.EMPTY;
    private long bytes;

    Path path() {
      return path;
    }

    ByteString sha256() {
      return sha256;
    }

    long bytes() {
      return bytes;
    }

    /** Git's hash of a small file, computed once: a commit may give it thousands of paths. */
    ByteString gitSha1() throws IOException {
      if (gitSha1.isEmpty()) {
        gitSha1 = FileHashes.of(bytes, out -> Files.copy(path, out)).getGitSha1();
      }
      return gitSha1;
    }

    /** The length of its header, if it is a safetensors file. */
    long headBytes() throws IOException {
      try (InputStream in = Files.newInputStream(path)) {
        byte[] length = Arrays.copyOf(in.readNBytes(Long.BYTES), Long.BYTES);
        return ByteBuffer.wrap(length).order(ByteOrder.LITTLE_ENDIAN).getLong();
      }
    }

    @Override
    public void close() {
      if (owners.decrementAndGet() == 0) {
        held.addAndGet(-bytes);
        try {
          Files.deleteIfExists(path);
        } catch (IOException e) {
          log.warn("{} is left until the next start: {}", path, e.toString());
        }
      }
    }
  }

  /** Writes the content of a file. */
  interface Content {
    void writeTo(OutputStream out) throws IOException;
  }

  /**
   * Deletes what an earlier process has left.
   *
   * @param nanos the clock, such as {@link System#nanoTime}
   */
  Spool(HttpListener.Disk disk, LongSupplier nanos) throws IOException {
    this.disk = disk;
    this.nanos = nanos;
    Files.createDirectories(disk.folder());
    try (Stream<Path> left = Files.list(disk.folder())) {
      for (Path file : left.toList()) {
        // An operator may have linked or mounted a folder here that has other things.
        if (String.valueOf(file.getFileName()).matches("[0-9a-f]{%d}".formatted(2 * LINK_BYTES))
            && Files.isRegularFile(file, LinkOption.NOFOLLOW_LINKS)) {
          Files.delete(file);
        }
      }
    }
  }

  private String secret() {
    byte[] bytes = new byte[LINK_BYTES];
    random.nextBytes(bytes);
    return HexFormat.of().formatHex(bytes);
  }

  /** Whether a file is here; then it stays for another {@link #IDLE}. */
  synchronized boolean has(Key key) {
    boolean here = waiting.containsKey(key);
    if (here) { // else requests that are refused for lack of space would keep it from being freed
      touch(key.repository());
    }
    return here;
  }

  /**
   * The last part of a link by which a file can be sent. An identity without a free place loses its
   * oldest unused link: clients ask anew for each attempt.
   *
   * @param identity of the caller, or its address if the cluster is open
   * @param check throws once the caller may no longer upload
   */
  synchronized String link(Key key, long bytes, Object identity, Runnable check) {
    if (!places.take(identity, 1)) {
      SequencedSet<String> unused = linksOf.get(identity);
      if (unused == null) {
        throw new TensorholdException(
            "UNAVAILABLE",
            "too many files of this identity wait for their commits: try again later");
      }
      var _ = removeLink(unused.getFirst());
    }
    touch(key.repository());
    String link = secret();
    links.put(link, new Link(key, bytes, identity, check));
    linksOf.computeIfAbsent(identity, _ -> new LinkedHashSet<>()).add(link);
    return link;
  }

  /** Whether a link was unused; its place is then the caller's to use or free. */
  private boolean removeLink(String link) {
    Link gone = links.remove(link);
    if (gone != null) {
      linksOf.computeIfPresent(
          gone.identity(), (_, own) -> own.remove(link) && own.isEmpty() ? null : own);
    }
    return gone != null;
  }

  /**
   * Refuses files that would not fit both here and, afterwards, into the store.
   *
   * @throws TensorholdException DISK_FULL
   */
  void requireSpace(long bytes) {
    long available = disk.available().getAsLong() - held.get();
    if (bytes > available / 2) {
      throw new TensorholdException(
          "DISK_FULL",
          ("an upload takes twice its size of this server's disk until it is committed: value=%d"
                  + " bytes, allowed=%d beside disk.reserve")
              .formatted(bytes, Math.max(0, available / 2)));
    }
  }

  private synchronized Link expected(String link) {
    Link found = links.getOrDefault(link, used.get(link));
    if (found == null) {
      throw new TensorholdException(
          "PERMISSION_DENIED",
          "this link was used, has expired, or is of another server: begin the upload again");
    }
    return found;
  }

  /** Takes the file of a link. The link can be used again until the file is committed. */
  void receive(String link, Body body) throws IOException {
    Link announced = expected(link);
    announced.check().run();
    Key key = announced.key();
    requireSpace(announced.bytes());
    File file =
        write(
            out -> {
              byte[] piece = new byte[Requests.PIECE_BYTES];
              InputStream in =
                  new PermittedBody(body.open(announced.bytes()), announced.check(), nanos);
              for (int n = in.read(piece); n >= 0; n = in.read(piece)) {
                out.write(piece, 0, n);
                touch(key.repository());
              }
            });
    if (file.bytes != announced.bytes() || !file.sha256.equals(key.sha256())) {
      file.close();
      throw new TensorholdException(
          "CHECKSUM",
          "the file has %d bytes with the SHA-256 %s; announced were %d with %s: was it changed meanwhile?"
              .formatted(
                  file.bytes, Hash.hex(file.sha256), announced.bytes(), Hash.hex(key.sha256())));
    }
    synchronized (this) {
      touch(key.repository());
      boolean unused = removeLink(link);
      if (!unused
          || waiting.putIfAbsent(key, new Waiting(file, link, announced.identity())) != null) {
        file.close();
        places.free(announced.identity(), unused ? 1 : 0);
      } else {
        used.put(link, announced);
      }
    }
  }

  private synchronized void touch(String repository) {
    active.put(repository, nanos.getAsLong());
  }

  /** A file that came by a link, to be closed; null if there is none. */
  synchronized @Nullable File open(Key key) {
    Waiting found = waiting.get(key);
    if (found == null) {
      return null;
    }
    found.file().owners.incrementAndGet();
    touch(key.repository());
    return found.file();
  }

  /** Forgets a file that was committed. */
  synchronized void committed(String repository, File file) {
    remove(new Key(repository, file.sha256));
  }

  private void remove(Key key) {
    Waiting gone = waiting.remove(key);
    if (gone != null) {
      used.remove(gone.link());
      gone.file().close();
      places.free(gone.identity(), 1);
    }
  }

  /** A new file, to be closed. */
  File write(Content content) throws IOException {
    File file = new File();
    MessageDigest sha256 = Hash.digest("SHA-256");
    try (OutputStream out = new Counted(file, sha256)) {
      content.writeTo(out);
    } catch (Throwable e) {
      file.close();
      throw e;
    }
    file.sha256 = ByteString.copyFrom(sha256.digest());
    return file;
  }

  /** Writes while there is space. A failure of the disk is an answer, unlike one of the client. */
  private final class Counted extends DigestOutputStream {
    private final File file;
    private long allowed;

    Counted(File file, MessageDigest digest) {
      super(create(file.path), digest);
      this.file = file;
    }

    private static OutputStream create(Path path) {
      try {
        return Files.newOutputStream(path);
      } catch (IOException e) {
        throw failed(e);
      }
    }

    private static TensorholdException failed(IOException e) {
      return new TensorholdException("UNAVAILABLE", "this server can't keep the upload: " + e);
    }

    @Override
    public void write(int one) {
      write(new byte[] {(byte) one}, 0, 1);
    }

    @Override
    public void write(byte[] bytes, int offset, int length) {
      if (file.bytes + length > allowed) {
        requireSpace(length);
        allowed = file.bytes + CHECKED_BYTES;
      }
      file.bytes += length;
      held.addAndGet(length);
      try {
        super.write(bytes, offset, length);
      } catch (IOException e) {
        throw failed(e);
      }
    }
  }

  /** Deletes the links and files of repositories for which nothing has come for long. */
  synchronized void expire() {
    long now = nanos.getAsLong();
    active.values().removeIf(at -> now - at > IDLE.toNanos());
    for (Map.Entry<String, Link> link : Map.copyOf(links).entrySet()) {
      if (!active.containsKey(link.getValue().key().repository()) && removeLink(link.getKey())) {
        places.free(link.getValue().identity(), 1);
      }
    }
    Map.copyOf(waiting).keySet().stream()
        .filter(key -> !active.containsKey(key.repository()))
        .forEach(this::remove);
  }

  /** Deletes the links and files of a repository. */
  synchronized void forget(String repository) {
    active.remove(repository);
    expire();
  }
}
