package io.tensorhold.cli;

import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdException;
import java.time.Duration;

/** Failures after which a command that runs for months tries again. Each is said once. */
final class TransientFailures {
  /** Until something that failed is tried again. */
  static final Duration AGAIN = Duration.ofSeconds(2);

  /** The last one; "" once something has succeeded. */
  private String said = "";

  /**
   * Whether a failure may pass: servers start again, somebody renews a token or a certificate, the
   * next version takes the place of one that was deleted meanwhile.
   */
  static boolean mayPass(TensorholdException failure) {
    return switch (failure.kind()) {
      case UNAVAILABLE, LIMIT, TLS -> true;
      default -> failure.is(Reason.VERSION_UNKNOWN) || failure.is(Reason.UNAUTHENTICATED);
    };
  }

  /** Waits until it is to be tried again. */
  void await(String failure) throws InterruptedException {
    if (!failure.equals(said)) { // it may take days
      Output.error(failure);
    }
    said = failure;
    Thread.sleep(AGAIN);
  }

  /** Forgets them: something has succeeded. */
  void passed() {
    said = "";
  }
}
