package io.tensorhold.s3;

import io.tensorhold.client.archive.ObjectStore;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import software.amazon.awssdk.awscore.exception.AwsErrorDetails;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.S3Exception;

/**
 * Sends requests to a store, and repeats those that it has no time for. A store that is asked too
 * much says so (503 SlowDown) until it has more servers for the bucket, which takes minutes: S3's
 * documentation asks clients to go on more slowly. The SDK alone gives up after some seconds.
 */
final class S3Clients implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(S3Clients.class);

  private static final long PATIENCE_NANOS = TimeUnit.MINUTES.toNanos(15);
  private static final long RESTART_NANOS = TimeUnit.MINUTES.toNanos(1);
  private static final long FIRST_PAUSE_MILLIS = 1000;
  private static final long LONGEST_PAUSE_MILLIS = 30_000;

  /** Too many requests, and faults of the store that pass; those from 520 on are Cloudflare's. */
  private static final Set<Integer> BUSY =
      Set.of(408, 429, 500, 502, 503, 504, 520, 521, 522, 523, 524);

  /**
   * What stores say that want to see the bucket in the host's name: Alibaba's, Tencent's,
   * Volcengine's.
   */
  private static final Set<String> WANTS_HOST =
      Set.of("SecondLevelDomainForbidden", "PathStyleDomainForbidden", "InvalidPathAccess");

  /** Waits between two attempts. */
  interface Pause {
    void sleep(long millis) throws InterruptedException;
  }

  private final @Nullable S3Client byHost;
  private final Pause pause;
  private final S3Client byPath;
  private volatile boolean refusesPaths;

  /** Until the store has answered, a failed connection more likely means a wrong address. */
  private volatile boolean answered;

  /**
   * Sends requests through a client.
   *
   * @param byHost takes over if the store refuses the paths of the first one; null: there are none
   */
  S3Clients(S3Client first, @Nullable S3Client byHost) {
    this(first, byHost, Thread::sleep);
  }

  S3Clients(S3Client first, @Nullable S3Client byHost, Pause pause) {
    this.byPath = first;
    this.byHost = byHost;
    this.pause = pause;
  }

  S3Client present() {
    return byHost != null && refusesPaths ? byHost : byPath;
  }

  /** The same with other pauses. */
  S3Clients pausing(Pause other) {
    return new S3Clients(byPath, byHost, other);
  }

  /**
   * Sends a request.
   *
   * @param store for the log
   */
  <T> T send(ObjectStore store, Function<S3Client, T> request) throws IOException {
    long waited = 0;
    for (int attempt = 0; ; attempt++) {
      boolean refused = refusesPaths;
      try {
        T answer = request.apply(present());
        answered = true;
        return answer;
      } catch (SdkException e) {
        if (byHost != null
            && !refused
            && e instanceof S3Exception why
            && WANTS_HOST.contains(code(why))) {
          refusesPaths = true;
          continue;
        }
        long millis = Math.min(FIRST_PAUSE_MILLIS << Math.min(attempt, 10), LONGEST_PAUSE_MILLIS);
        millis = ThreadLocalRandom.current().nextLong(millis / 2, millis);
        waited += TimeUnit.MILLISECONDS.toNanos(millis);
        if (waited > patienceNanos(e)) {
          throw e;
        }
        if (attempt == 0) {
          log.warn("{} is busy, going on more slowly: {}", store, e.getMessage());
        }
        sleep(millis);
      }
    }
  }

  /** How long a failure is waited out. Timeouts have taken their time already. */
  private long patienceNanos(SdkException failure) {
    if (failure instanceof S3Exception refusal) {
      return BUSY.contains(refusal.statusCode()) ? PATIENCE_NANOS : 0;
    }
    Throwable cause = failure.getCause();
    boolean dropped = cause instanceof IOException && !(cause instanceof InterruptedIOException);
    return answered && dropped ? RESTART_NANOS : 0;
  }

  /** Empty for an answer without a body, as that to a HEAD. */
  static String code(S3Exception e) {
    AwsErrorDetails details = e.awsErrorDetails();
    return details == null || details.errorCode() == null ? "" : details.errorCode();
  }

  private void sleep(long millis) throws IOException {
    try {
      pause.sleep(millis);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new InterruptedIOException("interrupted");
    }
  }

  @Override
  public void close() {
    byPath.close();
    if (byHost != null) {
      byHost.close();
    }
  }
}
