package io.tensorhold.s3;

import io.tensorhold.client.archive.ObjectStore;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import software.amazon.awssdk.core.exception.ApiCallTimeoutException;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.services.s3.model.GetObjectRequest;
import software.amazon.awssdk.services.s3.model.ListObjectsV2Request;
import software.amazon.awssdk.services.s3.model.ListObjectsV2Response;
import software.amazon.awssdk.services.s3.model.NoSuchKeyException;
import software.amazon.awssdk.services.s3.model.ObjectStorageClass;
import software.amazon.awssdk.services.s3.model.PutObjectRequest;
import software.amazon.awssdk.services.s3.model.S3Exception;
import software.amazon.awssdk.services.s3.model.S3Object;
import software.amazon.awssdk.utils.Md5Utils;

/**
 * Objects of a bucket below a folder: S3 shows one when all of it has come.
 *
 * <p>Each attempt to write an object carries the same random mark. So if S3 says that the object is
 * there, it is known whether an earlier attempt has written it, whose answer was lost.
 */
final class S3Store implements ObjectStore {
  private static final int BAD_REQUEST = 400;
  private static final int EXISTS = 412;

  /** Somebody writes an object of that name at this moment. */
  private static final int CONFLICT = 409;

  private static final int NOT_IMPLEMENTED = 501;

  private static final String MARK = "writer";
  private static final int ATTEMPTS = 8;
  private static final long PAUSE_MILLIS = 100;
  private static final int BEYOND_END = 416;
  private static final int WHOLE = 200;
  private static final int READ_BYTES = 64 << 10;
  private static final Duration WRITE_TIMEOUT = Duration.ofMinutes(2);

  /**
   * Larger bodies wait for 100 Continue: a store that refuses one may close the connection while it
   * is being sent. Smaller ones don't, since HttpURLConnection drops the body of such an early
   * refusal. An archive's first write is its small lock, which so learns the store's region and
   * abilities.
   */
  private static final int EAGER_BYTES = 64 << 10;

  private final Duration writeTimeout;
  private final S3Clients clients;
  private final String bucket;
  private final String folder;
  private volatile boolean refusedCondition;

  S3Store(S3Clients clients, String bucket, String path) {
    this(clients, bucket, path, WRITE_TIMEOUT);
  }

  S3Store(S3Clients clients, String bucket, String path, Duration writeTimeout) {
    this.writeTimeout = writeTimeout;
    this.clients = clients;
    this.bucket = bucket;
    String trimmed = path.replaceAll("^/+|/+$", "");
    this.folder = trimmed.isEmpty() ? "" : trimmed + "/";
  }

  /** What it talks through. */
  S3Clients clients() {
    return clients;
  }

  @Override
  public boolean create(String name, ByteBuffer content) throws IOException {
    String mark = UUID.randomUUID().toString();
    PutObjectRequest.Builder request =
        PutObjectRequest.builder()
            .bucket(bucket)
            .key(folder + name)
            .ifNoneMatch("*")
            .contentMD5(md5(content))
            .metadata(Map.of(MARK, mark));
    if (content.remaining() > EAGER_BYTES) {
      request.overrideConfiguration(more -> more.putHeader("Expect", "100-continue"));
    }
    UploadWatchdog watchdog = new UploadWatchdog(writeTimeout);
    ByteBuffer shared = UploadWatchdog.shared(content);
    RequestBody body =
        RequestBody.fromContentProvider(
            () -> new BufferStream(shared.duplicate(), watchdog::progress),
            content.remaining(),
            "application/octet-stream");
    for (int attempt = 1; ; attempt++) {
      PutObjectRequest next = request.build();
      try {
        var answer = clients.send(this, client -> watchdog.run(() -> client.putObject(next, body)));
        // A gateway may have answered with a page of its own.
        if (answer.eTag() != null || mark.equals(mark(name))) {
          return true;
        }
        if (attempt >= ATTEMPTS) {
          throw SdkException.create("the answer is 200, but the object is not there", null);
        }
        pause(attempt);
      } catch (SdkException e) {
        int status = e instanceof S3Exception refused ? refused.statusCode() : 0;
        if (status == EXISTS) {
          return mark.equals(mark(name));
        }
        // A store without conditions: names are hardly ever taken.
        if (isNotImplemented(e) && next.ifNoneMatch() != null) {
          refusedCondition = true;
          String there = mark(name);
          if (there != null) {
            return mark.equals(there);
          }
          request.ifNoneMatch(null);
          continue;
        }
        boolean temporary = status == CONFLICT || e instanceof ApiCallTimeoutException;
        if (!temporary || attempt >= ATTEMPTS) {
          throw failed("write", name, e);
        }
        pause(attempt);
      }
    }
  }

  /** The checksum that all stores know. Buckets with Object Lock refuse writes without one. */
  private static String md5(ByteBuffer content) throws IOException {
    return Md5Utils.md5AsBase64(new BufferStream(content.duplicate(), () -> {}));
  }

  /** Alibaba's store says so with the status 400, whose code is lost above {@link #EAGER_BYTES}. */
  private boolean isNotImplemented(SdkException e) {
    return e instanceof S3Exception refused
        && (refused.statusCode() == NOT_IMPLEMENTED
            || S3Clients.code(refused).equals("NotImplemented")
            || (refusedCondition && refused.statusCode() == BAD_REQUEST));
  }

  /** The mark of an object; null if there is no such object. */
  private @Nullable String mark(String name) throws IOException {
    try {
      return clients
          .send(this, client -> client.headObject(one -> one.bucket(bucket).key(folder + name)))
          .metadata()
          .entrySet()
          .stream()
          .filter(header -> header.getKey().equalsIgnoreCase(MARK)) // the SDK keeps its case
          .map(Map.Entry::getValue)
          .findAny()
          .orElse("");
    } catch (NoSuchKeyException deleted) {
      return null;
    } catch (SdkException e) {
      throw failed("read", name, e);
    }
  }

  private static void pause(int attempt) throws IOException {
    try {
      Thread.sleep(PAUSE_MILLIS << Math.min(attempt, 5));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new InterruptedIOException("interrupted");
    }
  }

  @Override
  public void read(String name, long offset, ByteBuffer target) throws IOException {
    long start = offset - target.position();
    for (int attempt = 1; ; attempt++) {
      int before = target.position();
      try {
        readOnce(name, start + before, target);
        return;
      } catch (FileNotFoundException e) {
        throw e;
      } catch (IOException e) { // in the middle of an answer, which the SDK does not repeat
        attempt = target.position() > before ? 1 : attempt;
        if (attempt == ATTEMPTS
            || e instanceof EOFException
            || e.getCause() instanceof SdkException) {
          throw e;
        }
        pause(attempt);
      }
    }
  }

  private void readOnce(String name, long offset, ByteBuffer target) throws IOException {
    String range = "bytes=" + offset + "-" + (offset + target.remaining() - 1);
    GetObjectRequest request =
        GetObjectRequest.builder().bucket(bucket).key(folder + name).range(range).build();
    try (var in = clients.send(this, client -> client.getObject(request))) {
      if (in.response().sdkHttpResponse().statusCode() == WHOLE
          && in.response().contentRange() == null) {
        in.skipNBytes(offset); // HTTP lets a gateway ignore the range
      }
      byte[] some = new byte[READ_BYTES];
      while (target.hasRemaining()) {
        int count = in.read(some, 0, Math.min(some.length, target.remaining()));
        if (count < 0) { // if the object has no more, the next attempt is told
          throw new IOException("the answer with %s ends before its time".formatted(name));
        }
        target.put(some, 0, count);
      }
    } catch (NoSuchKeyException e) {
      throw new FileNotFoundException(this + "/" + name + " is missing");
    } catch (S3Exception e) {
      if (e.statusCode() == BEYOND_END) {
        throw new EOFException("%s ends before byte %d".formatted(name, offset));
      }
      throw failed("read", name, e);
    } catch (SdkException e) {
      throw failed("read", name, e);
    }
  }

  @Override
  public List<Entry> list(String prefix) throws IOException {
    ListObjectsV2Request.Builder request =
        ListObjectsV2Request.builder().bucket(bucket).prefix(folder + prefix);
    List<Entry> entries = new ArrayList<>();
    try {
      Set<String> tokens = new HashSet<>();
      String next;
      do {
        ListObjectsV2Response page = page(request.build());
        for (S3Object object : page.contents()) {
          String name = object.key().substring(folder.length());
          if (!name.isEmpty() && !name.endsWith("/")) { // folders, as web consoles make them
            boolean cold =
                object.storageClass() == ObjectStorageClass.GLACIER
                    || object.storageClass() == ObjectStorageClass.DEEP_ARCHIVE;
            entries.add(new Entry(name, object.size(), object.lastModified(), cold));
          }
        }
        next = continuation(page);
        if (next != null && (next.isEmpty() || !tokens.add(next))) {
          throw new IOException(
              "%s: the store lists a part of its objects, and not where the others begin: it needs ListObjectsV2"
                  .formatted(this));
        }
        request.continuationToken(next);
      } while (next != null);
    } catch (SdkException e) {
      throw failed("list", prefix, e);
    }
    return entries;
  }

  /** The token of the next page: null after the last one, empty if the store does not give it. */
  private static @Nullable String continuation(ListObjectsV2Response page) {
    String token = Objects.requireNonNullElse(page.nextContinuationToken(), "");
    return Objects.requireNonNullElse(page.isTruncated(), !token.isEmpty()) ? token : null;
  }

  @Override
  public void delete(String name) throws IOException {
    try {
      var _ =
          clients.send(
              this, client -> client.deleteObject(one -> one.bucket(bucket).key(folder + name)));
    } catch (NoSuchKeyException gone) {
      // Google's store says so, where Amazon's succeeds.
    } catch (SdkException e) {
      throw failed("delete", name, e);
    }
  }

  /**
   * A page of a listing. The SDK takes any body with status 200 for one, also none or a gateway's
   * HTML; and to a prune, the packs of checkpoints that are not listed are nobody's.
   */
  private ListObjectsV2Response page(ListObjectsV2Request request) throws IOException {
    for (int attempt = 1; ; attempt++) {
      ListObjectsV2Response page = clients.send(this, client -> client.listObjectsV2(request));
      if (page.isTruncated() != null || page.name() != null || page.hasContents()) {
        return page;
      }
      if (attempt == ATTEMPTS) {
        throw new IOException(
            "can't list %s: the store answers 200 without a listing".formatted(this));
      }
      pause(attempt);
    }
  }

  private IOException failed(String what, String name, SdkException e) {
    return new IOException("can't %s %s/%s: %s".formatted(what, this, name, e.getMessage()), e);
  }

  @Override
  public void close() {
    clients.close();
  }

  @Override
  public String toString() {
    return "s3://%s/%s".formatted(bucket, folder).replaceAll("/$", "");
  }

  /** Reads a buffer without copying it whole. */
  private static final class BufferStream extends InputStream {
    private final ByteBuffer left;
    private final Runnable onRead;

    BufferStream(ByteBuffer left, Runnable onRead) {
      this.onRead = onRead;
      this.left = left;
    }

    @Override
    public int read() {
      onRead.run();
      return left.hasRemaining() ? left.get() & 0xff : -1;
    }

    @Override
    public int read(byte[] target, int offset, int length) {
      onRead.run();
      int count = Math.min(length, left.remaining());
      if (count == 0 && length > 0) {
        return -1;
      }
      left.get(target, offset, count);
      return count;
    }

    @Override
    public int available() {
      return left.remaining();
    }
  }
}
