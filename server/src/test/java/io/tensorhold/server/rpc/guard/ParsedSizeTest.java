package io.tensorhold.server.rpc.guard;

import static java.util.stream.Collectors.joining;
import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.UnknownFieldSet;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.base.Limits;
import io.tensorhold.wire.ParsedSize;
import io.tensorhold.wire.WireLimits;
import java.util.Arrays;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.Random;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

class ParsedSizeTest {
  private static final ParsedSize PUSH = ParsedSize.withContainers(PushHeader.getDescriptor());
  private static final ParsedSize CREATE =
      ParsedSize.withContainers(CreateModelRequest.getDescriptor());

  @Test
  void emptyMessagesOfTwoBytesTakeFiftyTimesAsMuch() {
    byte[] wire = new byte[1 << 20];
    for (int i = 0; i < wire.length; i += 2) {
      wire[i] = PushHeader.BLOCKS_FIELD_NUMBER << 3 | 2;
    }
    assertThat(PUSH.of(wire)).isBetween(50L * wire.length, 70L * wire.length);
  }

  @Test
  @Tag("long")
  void theLargestModelFits() {
    ModelSpec.Builder model = ModelSpec.newBuilder().setName("m");
    for (int i = 0; i < Limits.PARAMETERS; i++) {
      ParameterSpec.Builder parameter =
          ParameterSpec.newBuilder().setName("layer." + i).setDtype(DType.F32).addDims(7);
      parameter.getOptimizerBuilder().setKind("adam").putHyper("lr", 1).putHyper("eps", 1);
      model.addParameters(parameter);
    }
    byte[] wire = CreateModelRequest.newBuilder().setSpec(model).build().toByteArray();
    assertThat(wire).hasSizeLessThan(WireLimits.MESSAGE_BYTES);
    assertThat(CREATE.of(wire)).isBetween(50L << 20, Limits.REQUEST_HEAP_BYTES);
  }

  @Test
  void unknownFieldsAndMapsCount() {
    UnknownFieldSet.Field.Builder values = UnknownFieldSet.Field.newBuilder();
    LongStream.range(0, 1000).forEach(values::addVarint);
    UnknownFieldSet unknown = UnknownFieldSet.newBuilder().addField(999, values.build()).build();
    PushHeader push = PushHeader.newBuilder().setUnknownFields(unknown).build();
    assertThat(PUSH.of(push.toByteArray())).isGreaterThan(100 * 1000);

    ModelSpec.Builder model = ModelSpec.newBuilder();
    LongStream.range(0, 1000).forEach(i -> model.putMetadata("" + i, ""));
    CreateModelRequest create = CreateModelRequest.newBuilder().setSpec(model).build();
    assertThat(CREATE.of(create.toByteArray())).isGreaterThan(150 * 1000);
  }

  @Test
  void keysTakeWhatTheyTakeOnTheWire() {
    PullRowsRequest.Builder pull = PullRowsRequest.newBuilder();
    LongStream.range(0, WireLimits.MESSAGE_ROWS).forEach(pull::addKeys);
    assertThat(
            ParsedSize.withContainers(PullRowsRequest.getDescriptor())
                .of(pull.build().toByteArray()))
        .isBetween(8L * WireLimits.MESSAGE_ROWS, 9L * WireLimits.MESSAGE_ROWS);
  }

  /** The parser is the reference: each object that it makes of odd encodings is counted. */
  @Test
  void allThatTheParserReadsIsCounted() {
    List<String> pieces =
        List.of(
            "0801",
            "0a0100",
            "0b",
            "0c",
            "0b0c",
            "0d00000000",
            "3a00",
            "3800",
            "3b",
            "3c",
            "3a02",
            "3a8080808010",
            "a2068080808010",
            "a00600",
            "ba8080801000",
            "0b080110011801200128013001400148010c",
            "3a020b0c");
    long empty = PUSH.of(new byte[0]);
    Random random = new Random(5);
    int parsed = 0;
    for (int i = 0; i < 20_000; i++) {
      String hex =
          random.ints(1 + i % 8, 0, pieces.size()).mapToObj(pieces::get).collect(joining());
      byte[] wire = HexFormat.of().parseHex(hex);
      try {
        PushHeader push = PushHeader.parseFrom(wire);
        long objects = objects(push.getUnknownFields());
        for (BlockHeader block : push.getBlocksList()) {
          objects += 1 + objects(block.getUnknownFields());
        }
        assertThat(PUSH.of(wire)).as(hex).isGreaterThanOrEqualTo(empty + 100 * objects);
        parsed++;
      } catch (InvalidProtocolBufferException malformed) {
        // It leaves no objects to be counted.
      }
    }
    assertThat(parsed).isGreaterThan(2000);
  }

  private static long objects(UnknownFieldSet unknown) {
    return unknown.asMap().values().stream()
        .mapToLong(one -> 1 + one.getGroupList().stream().mapToLong(ParsedSizeTest::objects).sum())
        .sum();
  }

  @Test
  void anyBytesHaveAnEnd() {
    byte[] whole =
        PushHeader.newBuilder()
            .addBlocks(BlockHeader.newBuilder().setBlock(300).addRuns(1).addRuns(2))
            .build()
            .toByteArray();
    for (int length = 0; length <= whole.length; length++) {
      assertThat(PUSH.of(Arrays.copyOf(whole, length))).isPositive();
    }
    Random random = new Random(23);
    byte[] bytes = new byte[64];
    for (int i = 0; i < 10_000; i++) {
      random.nextBytes(bytes);
      assertThat(PUSH.of(bytes)).isBetween(1L, 64L * 300);
    }
  }

  /** The parser accepts some tenth bytes that announce an eleventh, and reads on after them. */
  @Test
  void numberEndsWithItsTenthByte() {
    String rest = "0807" + "3a00".repeat(100);
    assertThat(PUSH.of(HexFormat.of().parseHex("08" + "81".repeat(10) + rest)))
        .isEqualTo(PUSH.of(HexFormat.of().parseHex("0801" + rest)));
  }

  @Test
  void smallNumbersCountWithTheGrowthOfTheirList() {
    PushHeader.Builder push = PushHeader.newBuilder();
    push.addBlocksBuilder().addAllRuns(Collections.nCopies(100_000, 1));
    assertThat(PUSH.of(push.build().toByteArray())).isGreaterThan(100_000 * (4 + 6));
  }
}
