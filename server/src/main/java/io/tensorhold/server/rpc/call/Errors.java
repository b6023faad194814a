package io.tensorhold.server.rpc.call;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.Code;
import com.google.rpc.ErrorInfo;
import com.google.rpc.Status;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.StatusException;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.wire.VisibleText;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The one place where errors become gRPC statuses with {@code google.rpc.ErrorInfo}.
 *
 * <p>A status is sent in HTTP/2 headers, of which clients accept {@value #HEADER_BYTES} bytes by
 * default; past that they lose the whole status. Messages and details repeat input, so both are
 * shortened here, and control characters in them are escaped.
 */
public final class Errors {
  private static final Logger log = LoggerFactory.getLogger(Errors.class);
  private static final String DOMAIN = "tensorhold";

  /** What gRPC's clients take in all headers of an answer. */
  static final int HEADER_BYTES = 8192;

  /** A message is sent twice: percent-encoded, up to three times as long, and in the details. */
  static final int MESSAGE_BYTES = 1024;

  /** Of {@code ErrorInfo}, which is sent in Base64. */
  static final int INFO_BYTES = 2048;

  private static final int DETAIL_BYTES = 1024;

  /** Reasons that lie in the state of one server, which the message then names. */
  private static final Set<Reason> OWN =
      EnumSet.of(Reason.DISK_FULL, Reason.UNAVAILABLE, Reason.CHECKSUM);

  private final String server;
  private final Function<String, @Nullable String> addressOf;
  private final TrafficCounters traffic;

  /**
   * Errors of the services.
   *
   * @param server names this server to people; empty: it is not named
   * @param addressOf the address of a server by its id, for errors that name the leader
   * @param traffic counts them
   */
  public Errors(
      String server, Function<String, @Nullable String> addressOf, TrafficCounters traffic) {
    this.server = server;
    this.addressOf = addressOf;
    this.traffic = traffic;
  }

  /** Completes a call with the result of asynchronous work, or with the status of its failure. */
  public <T> void respond(
      StreamObserver<T> reply, Callable<? extends CompletableFuture<? extends T>> work) {
    CompletableFuture<? extends T> result;
    try {
      result = work.call();
    } catch (Exception e) {
      reply.onError(exception(e));
      return;
    }
    Connections.Call.current().heap().holdUntil(result);
    var _ =
        result.whenComplete(
            (value, failure) -> {
              if (failure != null) {
                reply.onError(exception(failure));
              } else {
                reply.onNext(value);
                reply.onCompleted();
              }
            });
  }

  /** Completes a call with a value, or with the status of what computing it throws. */
  public <T> void respondNow(StreamObserver<T> reply, Callable<? extends T> value) {
    respond(reply, () -> CompletableFuture.completedFuture(value.call()));
  }

  /** Ends a call with the status of an error. */
  public void close(ServerCall<?, ?> call, Throwable error) {
    StatusException status = exception(error);
    call.close(
        status.getStatus(), Objects.requireNonNullElseGet(status.getTrailers(), Metadata::new));
  }

  /** The reason and details in the status of a call; its code as the reason if there is none. */
  public ErrorInfo infoOf(io.grpc.Status status, Metadata trailers) {
    for (Any detail : StatusProto.fromStatusAndTrailers(status, trailers).getDetailsList()) {
      if (detail.is(ErrorInfo.class)) {
        try {
          return detail.unpack(ErrorInfo.class);
        } catch (InvalidProtocolBufferException unreadable) {
          break;
        }
      }
    }
    return ErrorInfo.newBuilder().setReason(status.getCode().name()).build();
  }

  public StatusException exception(Throwable error) {
    return StatusProto.toStatusException(status(error));
  }

  public Status status(Throwable error) {
    Throwable cause = error;
    while (cause instanceof CompletionException && cause.getCause() != null) {
      cause = cause.getCause();
    }
    if (cause instanceof Refusal refusal) {
      return status(refusal);
    }
    if (cause instanceof StoreException failure) {
      log.error("the store failed", cause);
      if (failure.beingMended()) {
        return status(
            new Refusal(
                Reason.UNAVAILABLE,
                "this replica is damaged and is being repaired from another: "
                    + cause.getMessage()));
      }
      return status(
          new Refusal(
              failure.damage() ? Reason.CHECKSUM : Reason.UNAVAILABLE,
              "stored data can't be read: " + cause.getMessage()));
    }
    if (cause instanceof TimeoutException) {
      return status(
          new Refusal(Reason.UNAVAILABLE, "this server has not caught up in time; try again"));
    }
    log.error("a request failed in an unforeseen way", cause);
    traffic.addFailure();
    return Status.newBuilder()
        .setCode(Code.INTERNAL_VALUE)
        .setMessage("the server failed: " + cause.getClass().getSimpleName() + "; see its log")
        .build();
  }

  private Status status(Refusal refusal) {
    traffic.addError(refusal.reason());
    Map<String, String> details = new LinkedHashMap<>(refusal.details());
    String leader = leader(details);
    if (leader != null) {
      details.put("leader", leader);
    }
    return Status.newBuilder()
        .setCode(code(refusal.reason()).getNumber())
        .setMessage(VisibleText.of(text(refusal), MESSAGE_BYTES))
        .addDetails(Any.pack(info(refusal.reason(), details)))
        .build();
  }

  private String text(Refusal refusal) {
    return server.isEmpty() || !OWN.contains(refusal.reason())
        ? refusal.text()
        : "%s (server %s)".formatted(refusal.text(), server);
  }

  /** Shortens the longest details first: numbers and addresses, which programs read, stay whole. */
  private static ErrorInfo info(Reason reason, Map<String, String> details) {
    for (int most = DETAIL_BYTES; ; most /= 2) {
      ErrorInfo.Builder info = ErrorInfo.newBuilder().setDomain(DOMAIN).setReason(reason.name());
      for (Map.Entry<String, String> detail : details.entrySet()) {
        info.putMetadata(detail.getKey(), VisibleText.of(detail.getValue(), most));
      }
      ErrorInfo built = info.build();
      if (built.getSerializedSize() <= INFO_BYTES || most == 0) {
        return built;
      }
    }
  }

  private @Nullable String leader(Map<String, String> details) {
    String id = details.get("leader-id");
    try {
      return id == null || id.isEmpty() ? null : addressOf.apply(id);
    } catch (Refusal nobodyKnows) {
      return null;
    }
  }

  private static Code code(Reason reason) {
    return switch (reason) {
      case MODEL_UNKNOWN, VERSION_UNKNOWN, PARAMETER_UNKNOWN, SESSION_UNKNOWN -> Code.NOT_FOUND;
      case MODEL_EXISTS, VERSION_EXISTS, RANK_TAKEN -> Code.ALREADY_EXISTS;
      case BLOCK_OUT_OF_RANGE -> Code.OUT_OF_RANGE;
      case NAME_INVALID,
          SHAPE_INVALID,
          ALIAS_INVALID,
          CODEC_INVALID,
          OPTIMIZER_INVALID,
          KEYS_INVALID,
          PAYLOAD_LENGTH,
          NONFINITE,
          RANK_INVALID,
          REQUEST_INVALID ->
          Code.INVALID_ARGUMENT;
      case SESSION_EXPIRED,
          STEP_CLOSED,
          STEP_CONFLICT,
          STEP_UNKNOWN,
          STALE,
          CHANGES_GONE,
          NOT_LEADER,
          REPLICA_STALE,
          CLUSTER_MISMATCH,
          VERSION_IN_USE ->
          Code.FAILED_PRECONDITION;
      case OVERLAY_LOST, STEP_FAILED -> Code.ABORTED;
      case SERVERS_ONLY, PERMISSION_DENIED -> Code.PERMISSION_DENIED;
      case UNAUTHENTICATED -> Code.UNAUTHENTICATED;
      case DISK_FULL, LIMIT -> Code.RESOURCE_EXHAUSTED;
      case CHECKSUM -> Code.DATA_LOSS;
      case UNAVAILABLE -> Code.UNAVAILABLE;
    };
  }
}
