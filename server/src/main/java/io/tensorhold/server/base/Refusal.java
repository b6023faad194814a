package io.tensorhold.server.base;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.jspecify.annotations.Nullable;

/**
 * Rejection of a request that had no effect: a reason for programs, a message for people, and the
 * values in question. It has no stack trace, because it is an answer and not a fault.
 */
public final class Refusal extends RuntimeException {
  private static final long serialVersionUID = 1L;

  /** Detail of a change that may take effect after all: a leader gave it to its log. */
  public static final String IN_DOUBT = "in-doubt";

  private final Reason reason;
  private final transient Map<String, String> details = new LinkedHashMap<>();
  private transient @Nullable CompletableFuture<?> end;

  /** A refusal without details; {@link #with} adds them. */
  public Refusal(Reason reason, String message) {
    super(message, null, false, false);
    this.reason = reason;
  }

  /** Adds a value that the refusal is about, such as {@code value} or {@code limit}. */
  public Refusal with(String name, @Nullable Object detail) {
    details.put(name, String.valueOf(detail));
    return this;
  }

  /**
   * A refusal of a value beyond a limit.
   *
   * @param name of the limit, for programs
   * @param message has a format specifier for the value, then one for the limit
   */
  public static Refusal limit(String name, long value, long limit, String message) {
    return new Refusal(Reason.LIMIT, message.formatted(value, limit))
        .with("limit-name", name)
        .with("value", value)
        .with("limit", limit);
  }

  /** Says that a retry would be refused, too, before {@code end} completes; null: not known. */
  public Refusal lastingUntil(@Nullable CompletableFuture<?> end) {
    this.end = end;
    return this;
  }

  /** Completes when a retry can succeed; null: not known. */
  public @Nullable CompletableFuture<?> end() {
    return end;
  }

  /** Reason for programs. */
  public Reason reason() {
    return reason;
  }

  /** Values in question, such as {@code value}, {@code limit} or {@code leader}. */
  public Map<String, String> details() {
    return details;
  }

  /** Message for people. */
  public String text() {
    return String.valueOf(getMessage());
  }

  /** Message for people of any failure, without the names of classes that wrapped it. */
  public static String textOf(Throwable failure) {
    Throwable cause = failure instanceof CompletionException ? failure.getCause() : null;
    return String.valueOf((cause == null ? failure : cause).getMessage());
  }
}
