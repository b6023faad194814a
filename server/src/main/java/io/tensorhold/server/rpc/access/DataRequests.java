package io.tensorhold.server.rpc.access;

import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.Message;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.wire.frame.Frame;

/** What access control reads and changes in requests of any type, with or without a payload. */
final class DataRequests {
  private DataRequests() {}

  /** Whether it is a push, or a pull whose values go to shared memory. */
  static boolean takesEffectUnanswered(Object request) {
    return request instanceof Frame
        || (request instanceof PullRequest blocks && blocks.hasRoom())
        || (request instanceof PullRowsRequest rows && rows.hasRoom());
  }

  /** Whether it is a pull or scan that also asks for a model that is being loaded. */
  static boolean readsLoading(Object request) {
    return switch (request) {
      case PullRequest blocks -> blocks.getLoading();
      case PullRowsRequest rows -> rows.getLoading();
      case ScanRowsRequest scan -> scan.getLoading();
      default -> false;
    };
  }

  private static Message message(Object request) {
    return request instanceof Frame<?> frame ? frame.header() : (Message) request;
  }

  static long catalogIndex(Object request) {
    return switch (message(request)) { // the frequent ones without reflection
      case PullRequest pull -> pull.getCatalogIndex();
      case PullRowsRequest pull -> pull.getCatalogIndex();
      case PushHeader push -> push.getCatalogIndex();
      case PushRowsHeader push -> push.getCatalogIndex();
      case Message other -> {
        FieldDescriptor field = other.getDescriptorForType().findFieldByName("catalog_index");
        yield field == null ? 0 : (Long) other.getField(field);
      }
    };
  }

  @SuppressWarnings("unchecked") // the same type with another id
  static <Q> Q withModel(Q request, long id) {
    Message message = message(request);
    Message changed =
        message.toBuilder()
            .setField(message.getDescriptorForType().findFieldByName("model_id"), id)
            .build();
    return (Q) (request instanceof Frame<?> frame ? reframed(frame, changed) : changed);
  }

  @SuppressWarnings("unchecked") // the header's own type
  private static <H extends Message> Frame<H> reframed(Frame<H> frame, Message header) {
    return frame.with((H) header);
  }
}
