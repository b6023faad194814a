package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import com.google.protobuf.Descriptors.EnumValueDescriptor;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.Message;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogCommand.CommandCase;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import java.util.EnumSet;
import java.util.List;
import java.util.Random;
import java.util.Set;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Tag;

/**
 * Commands of all kinds in any order, with any content. What can't be applied is refused, alike on
 * all replicas, and the catalog's log goes on.
 */
class CatalogAnyOrderTest {
  private static final List<String> NAMES = List.of("a", "b", "c", "d", "", "lr", "sgd", "adam");

  private Random random = new Random(0);
  private long last;
  private final Set<CommandCase> applied = EnumSet.noneOf(CommandCase.class);

  @RepeatedTest(5)
  @Tag("long")
  void noCommandEndsTheLog(RepetitionInfo repetition) {
    long seed = repetition.getCurrentRepetition();
    random = new Random(seed);
    last = 0;
    CatalogState lives = new CatalogState();
    CatalogState restarted = new CatalogState();
    for (int index = 1; index < 2000; index++) {
      CatalogCommand command = command();
      CatalogReply reply = lives.apply(1, index, command);
      if (random.nextInt(50) == 0) {
        CatalogSnapshot snapshot = restarted.snapshot();
        restarted = new CatalogState();
        restarted.restore(snapshot);
      }
      assertThat(restarted.apply(1, index, command))
          .as("seed %d, %s", seed, command)
          .isEqualTo(reply);
      last = Math.max(last, reply.getModel().getId());
      if (!reply.hasRefused()) {
        applied.add(command.getCommandCase());
      }
    }
    assertThat(restarted.snapshot()).isEqualTo(lives.snapshot());
    assertThat(applied)
        .contains(
            CommandCase.CREATE, CommandCase.DELETE, CommandCase.PUBLISH, CommandCase.JOIN_MODEL);
  }

  private CatalogCommand command() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    List<FieldDescriptor> kinds = CatalogCommand.getDescriptor().getOneofs().getFirst().getFields();
    FieldDescriptor kind = kinds.get(random.nextInt(kinds.size()));
    command.setField(kind, any(command.newBuilderForField(kind), 0));
    if (kind.getName().equals("create") || random.nextInt(4) == 0) {
      command.setCreate(create());
    }
    if (command.hasUpgrade()) {
      command.getUpgradeBuilder().setSecret(secret());
    }
    if (command.hasFound()) {
      command.getFoundBuilder().setShardCount(8).getUpgradeBuilder().setSecret(secret());
    }
    command.getNewSessionBuilder().setClient(random.nextInt(3)).setSecret(secret());
    return command.setOwner(NAMES.get(random.nextInt(5))).build();
  }

  private CreateModelRequest create() {
    CreateModelRequest.Builder create = CreateModelRequest.newBuilder();
    ModelSpec.Builder spec =
        create
            .getSpecBuilder()
            .setName(
                random.nextBoolean() ? NAMES.get(random.nextInt(4)) : "a" + random.nextInt(99));
    if (random.nextInt(3) > 0) {
      spec.getOptimizerBuilder().setKind(random.nextBoolean() ? "sgd" : "adam");
    }
    for (int i = random.nextInt(3); i >= 0; i--) {
      var one = spec.addParametersBuilder().setName(NAMES.get(i)).setDtype(DType.F32);
      if (random.nextInt(3) == 0) {
        one.getTableBuilder().setDim(4);
      } else {
        one.addDims(8);
      }
    }
    if (random.nextInt(3) == 0) {
      create.getBaseBuilder().setModelId(number()).setVersion(number());
    }
    create
        .setLoading(random.nextBoolean())
        .setResume(random.nextBoolean())
        .setNonce(random.nextInt(200));
    if (random.nextInt(8) == 0) {
      change(create, 0);
    }
    return create.build();
  }

  private long number() {
    return random.nextInt(4) == 0 ? random.nextInt(30) : Math.max(0, last - random.nextInt(5));
  }

  private ByteString secret() {
    byte[] bytes = new byte[32];
    random.nextBytes(bytes);
    return ByteString.copyFrom(bytes);
  }

  /** A message with some of its fields. */
  private Message any(Message.Builder message, int depth) {
    for (FieldDescriptor field : message.getDescriptorForType().getFields()) {
      if (random.nextInt(4) > 0) {
        set(message, field, depth);
      }
    }
    return message.build();
  }

  /** Changes a field somewhere in a message. */
  private void change(Message.Builder message, int depth) {
    List<FieldDescriptor> fields = message.getDescriptorForType().getFields();
    FieldDescriptor field = fields.get(random.nextInt(fields.size()));
    if (field.getJavaType() == FieldDescriptor.JavaType.MESSAGE
        && !field.isRepeated()
        && depth < 4) {
      change(message.getFieldBuilder(field), depth + 1);
    } else if (field.getJavaType() == FieldDescriptor.JavaType.MESSAGE
        && field.isRepeated()
        && !field.isMapField()
        && message.getRepeatedFieldCount(field) > 0) {
      change(message.getRepeatedFieldBuilder(field, 0), depth + 1);
    } else {
      set(message, field, depth);
    }
  }

  private void set(Message.Builder message, FieldDescriptor field, int depth) {
    if (field.getJavaType() == FieldDescriptor.JavaType.MESSAGE && depth > 4) {
      return;
    }
    if (field.isRepeated()) {
      for (int i = random.nextInt(3); i > 0; i--) {
        message.addRepeatedField(field, value(message, field, depth));
      }
    } else {
      message.setField(field, value(message, field, depth));
    }
  }

  private Object value(Message.Builder message, FieldDescriptor field, int depth) {
    return switch (field.getJavaType()) {
      case INT -> random.nextInt(20) == 0 ? random.nextInt() : random.nextInt(4);
      case LONG -> random.nextInt(20) == 0 ? random.nextLong() : number();
      case FLOAT -> random.nextFloat() * 2 - 0.5f;
      case DOUBLE -> random.nextInt(10) == 0 ? Double.NaN : random.nextDouble() * 2 - 0.5;
      case BOOLEAN -> random.nextBoolean();
      case STRING -> NAMES.get(random.nextInt(NAMES.size()));
      case BYTE_STRING -> secret();
      case ENUM -> {
        List<EnumValueDescriptor> values = field.getEnumType().getValues();
        yield values.get(random.nextInt(values.size()));
      }
      case MESSAGE -> any(message.newBuilderForField(field), depth + 1);
    };
  }
}
