package io.tensorhold.server.rpc.guard;

import static java.util.Objects.requireNonNull;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.KnownLength;
import io.grpc.MethodDescriptor;
import io.grpc.protobuf.ProtoMethodDescriptorSupplier;
import io.grpc.reflection.v1.ServerReflectionGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.DataMethods;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Requests on the heap. Streams without a known length stand for compressed ones. */
class RequestMarshallerTest {
  private static final int LARGE_BYTES = 2 << 20;

  private final ParsedHeap heap = new ParsedHeap(0);

  /** A message whose field 15 is unknown to a pull, and the payload of a push. */
  private static ByteArrayInputStream message(int bytes) {
    UnknownFieldSet.Field field =
        UnknownFieldSet.Field.newBuilder()
            .addLengthDelimited(ByteString.copyFrom(new byte[bytes]))
            .build();
    return new ByteArrayInputStream(
        UnknownFieldSet.newBuilder().addField(15, field).build().toByteArray());
  }

  private <Q> RequestMarshaller<Q> marshaller(MethodDescriptor<Q, ?> method, boolean quick) {
    var schema = (ProtoMethodDescriptorSupplier) requireNonNull(method.getSchemaDescriptor());
    return new RequestMarshaller<>(
        method, schema.getMethodDescriptor().getInputType(), heap, quick, false);
  }

  private static final class Known extends ByteArrayInputStream implements KnownLength {
    Known(byte[] bytes) {
      super(bytes);
    }
  }

  /** A message in a small and a large form, each with and without a known length. */
  private static List<InputStream> forms(String hex, boolean framed) {
    List<InputStream> forms = new ArrayList<>();
    for (String unknown : List.of("", "a00600".repeat(RequestMarshaller.SMALL_BYTES))) {
      byte[] bytes = HexFormat.of().parseHex(unknown + hex);
      if (framed) {
        bytes =
            UnknownFieldSet.newBuilder()
                .mergeLengthDelimitedField(1, ByteString.copyFrom(bytes))
                .build()
                .toByteArray();
      }
      forms.addAll(List.of(new Known(bytes), new ByteArrayInputStream(bytes)));
    }
    return forms;
  }

  private void assertInvalid(String hex) {
    for (var method : List.of(DataMethods.PULL, DataMethods.PUSH)) {
      for (InputStream form : forms(hex, method.equals(DataMethods.PUSH))) {
        ReceivedRequest<?> request = marshaller(method, false).parse(form);
        assertThat(request.refusal()).as(hex).isNotNull();
        assertThat(requireNonNull(request.refusal()).reason()).isEqualTo(Reason.REQUEST_INVALID);
        assertThat(heap.taken()).isZero();
      }
    }
  }

  @Test
  void malformedRequestsAreRefused() {
    assertInvalid("a20605"); // a length beyond the message
    assertInvalid("0b0800"); // a group without an end
    assertInvalid("0c");
  }

  @Test
  void unknownFieldsAreDroppedAtAnyDepth() {
    PullRequest.Builder pull = PullRequest.newBuilder();
    pull.addBlocksBuilder().setParameterId(7);
    for (InputStream form : forms("12050807a00600", false)) {
      assertThat(marshaller(DataMethods.PULL, false).parse(form).message()).isEqualTo(pull.build());
    }
    PushHeader.Builder push = PushHeader.newBuilder();
    push.addBlocksBuilder().addRuns(1).addRuns(2); // sent unpacked and packed
    for (InputStream form : forms("3a083001320102a00600", true)) {
      try (var frame = requireNonNull(marshaller(DataMethods.PUSH, false).parse(form).message())) {
        assertThat(frame.header()).isEqualTo(push.build());
      }
    }
  }

  @Test
  void pullsThatWaitForAThreadAreBounded() {
    var pulls = marshaller(DataMethods.PULL, true);
    List<ReceivedRequest<?>> waiting = new ArrayList<>();
    byte[] large = message(LARGE_BYTES).readAllBytes();
    ReceivedRequest<?> next = pulls.parse(new Known(large));
    for (; next.refusal() == null; next = pulls.parse(new Known(large))) {
      waiting.add(next);
      assertThat((long) waiting.size() * LARGE_BYTES).isLessThanOrEqualTo(heap.limit);
    }
    assertThat(next.refusal().reason()).isEqualTo(Reason.UNAVAILABLE);
    assertThat(pulls.parse(message(100)).message()).isNotNull();

    waiting.forEach(one -> requireNonNull(one.unread()).get().release());
    assertThat(heap.taken()).isZero();
  }

  @Test
  void aCompressedPullIsParsedInItsTurn() {
    ReceivedRequest<?> pull = marshaller(DataMethods.PULL, true).parse(message(LARGE_BYTES));
    assertThat(pull.message()).isNotNull();
    pull.release();
    assertThat(heap.taken()).isZero();
  }

  @Test
  void aPayloadThatIsCopiedCountsUntilItsPushIsHandled() {
    ReceivedRequest<?> push = marshaller(DataMethods.PUSH, false).parse(message(LARGE_BYTES));
    assertThat(heap.taken()).isGreaterThanOrEqualTo(LARGE_BYTES);
    push.release();
    assertThat(heap.taken()).isZero();
  }

  @Test
  void aRequestThatIsCutShortKeepsNothing() {
    byte[] cut = new byte[LARGE_BYTES / 2];
    assertThat(message(LARGE_BYTES).read(cut, 0, cut.length)).isEqualTo(cut.length);
    for (var method : List.of(DataMethods.PULL, DataMethods.PUSH)) {
      ReceivedRequest<?> request = marshaller(method, false).parse(new ByteArrayInputStream(cut));
      assertThat(requireNonNull(request.refusal()).reason()).isEqualTo(Reason.REQUEST_INVALID);
      assertThat(heap.taken()).isZero();
    }
  }

  @Test
  void theLargestRequestFitsBesideItsBytesAndLeavesSomeToOtherIdentities() {
    heap.claim("eve").take(ParsedHeap.ofCopy(WireLimits.MESSAGE_BYTES));
    heap.claim("eve").take(Limits.REQUEST_HEAP_BYTES);
    assertThatThrownBy(() -> heap.claim("eve").take(1)).hasMessageContaining("try again");
    heap.claim("bob").take(LARGE_BYTES);
  }

  @Test
  void listsAndMapsOfOneElementCountWithTheirContainers() {
    int groups = 10_000;
    byte[] wire = HexFormat.of().parseHex("120408011200".repeat(groups));
    var request = marshaller(CatalogGrpc.getSetOptimizerMethod(), false).parse(new Known(wire));
    assertThat(request.message()).isNotNull();
    assertThat(heap.taken()).isBetween(395L * groups, 600L * groups); // 395 were measured
  }

  @Test
  void reflectionTakesSmallRequestsWhichCountUntilTheyAreAnswered() {
    var reflection = marshaller(ServerReflectionGrpc.getServerReflectionInfoMethod(), false);
    assertThat(reflection.parse(message(10_000)).kept()).isGreaterThan(10_000);
    assertThat(requireNonNull(reflection.parse(message(LARGE_BYTES)).refusal()).reason())
        .isEqualTo(Reason.LIMIT);
  }
}
