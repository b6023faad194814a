package io.tensorhold.client;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.Status;
import io.grpc.protobuf.StatusProto;
import io.tensorhold.client.internal.TlsFault;
import io.tensorhold.wire.VisibleText;
import java.io.IOException;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;

/**
 * Thrown when the cluster refuses a request or does not answer in time. Its {@link Reason} is one
 * of the protocol's ({@code MODEL_UNKNOWN}, {@code NONFINITE}, …), or the name of a gRPC status.
 */
public final class TensorholdException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  /** Reason of a failed TLS handshake, which is not retried. */
  static final String TLS_FAILED = "TLS_FAILED";

  /** More than a server sends, and little enough for a terminal. */
  private static final int MESSAGE_BYTES = 4096;

  private final String reason;
  private final transient Map<String, String> details;

  /** An error that the client itself has found. */
  public TensorholdException(String reason, String message) {
    this(reason, message, Map.of());
  }

  private TensorholdException(String reason, String message, Map<String, String> details) {
    super(VisibleText.of(message, MESSAGE_BYTES));
    this.reason = reason;
    this.details = details;
  }

  /** The reason, for programs to compare. */
  public String reason() {
    return reason;
  }

  /** Whether it has a reason. */
  public boolean is(Reason other) {
    return reason.equals(other.name());
  }

  /** What a program can do about the reason; INTERNAL if this client does not know it. */
  public Reason.Kind kind() {
    for (Reason known : Reason.values()) {
      if (is(known)) {
        return known.kind();
      }
    }
    return Reason.Kind.INTERNAL;
  }

  /** The values that the error is about, by name. */
  public Map<String, String> details() {
    return details;
  }

  /** Whether the same request may succeed on another server or later. */
  boolean retryable() {
    return reason.equals("NOT_LEADER")
        || reason.equals("UNAVAILABLE")
        || reason.equals("REPLICA_STALE")
        || details.containsKey("retry"); // a limit that time lifts
  }

  /** What an error means, which futures and gRPC may have wrapped. */
  static TensorholdException of(Throwable error) {
    if (error instanceof TensorholdException known) {
      return known;
    }
    Throwable cause = error.getCause();
    if (cause != null
        && (error instanceof CompletionException || error instanceof ExecutionException)) {
      return of(cause);
    }
    if (error instanceof Error) {
      return internal(error);
    }
    String handshake = TlsFault.in(error);
    if (handshake != null) {
      return new TensorholdException(TLS_FAILED, handshake);
    }
    Status plain = Status.fromThrowable(error);
    if (plain.getCause() instanceof IOException io) {
      // The status says "io exception" and no more, or UNKNOWN if the server died while it was
      // asked.
      String what = io.getMessage() == null ? plain.getDescription() : io.getMessage();
      return new TensorholdException("UNAVAILABLE", what == null ? io.toString() : what);
    }
    if (plain.getCode() == Status.Code.UNKNOWN
        && plain.getDescription() == null
        && plain.getCause() != null) {
      // A fault of this process, such as its lack of direct memory: the status has no text.
      TensorholdException own = new TensorholdException("UNKNOWN", plain.getCause().toString());
      own.initCause(plain.getCause());
      return own;
    }
    if (isOverloaded(plain)) {
      return new TensorholdException("UNAVAILABLE", String.valueOf(plain.getDescription()));
    }
    com.google.rpc.Status status = StatusProto.fromThrowable(error);
    if (status != null) {
      return of(status);
    }
    String reason =
        plain.getCode() == Status.Code.CANCELLED ? "UNAVAILABLE" : plain.getCode().name();
    String text = plain.getDescription();
    return new TensorholdException(reason, text == null ? plain.toString() : text);
  }

  /**
   * Whether the server has closed the connection to shed load. Only the text tells that from a
   * message that is too large, which has the same code and can never succeed.
   */
  private static boolean isOverloaded(Status status) {
    return status.getCode() == Status.Code.RESOURCE_EXHAUSTED
        && String.valueOf(status.getDescription()).contains("HTTP/2 error code: ENHANCE_YOUR_CALM");
  }

  private static TensorholdException internal(Throwable error) {
    String hint =
        error instanceof LinkageError
            ? ": the class path has a library in another version than this client needs; of Netty"
                + " that is 4.2 (see mvn dependency:tree)"
            : "";
    TensorholdException internal = new TensorholdException("INTERNAL", error + hint);
    internal.initCause(error);
    return internal;
  }

  /** The exception for the status of an answer. */
  public static TensorholdException of(com.google.rpc.Status status) {
    for (Any detail : status.getDetailsList()) {
      if (detail.is(ErrorInfo.class)) {
        try {
          ErrorInfo info = detail.unpack(ErrorInfo.class);
          return new TensorholdException(
              info.getReason(), status.getMessage(), info.getMetadataMap());
        } catch (InvalidProtocolBufferException e) {
          break;
        }
      }
    }
    String name = Status.fromCodeValue(status.getCode()).getCode().name();
    String reason =
        name.equals("CANCELLED") || name.equals("DEADLINE_EXCEEDED") ? "UNAVAILABLE" : name;
    return new TensorholdException(reason, status.getMessage());
  }
}
