package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** A shard that has reserved all its space for admission sketches. */
class SketchLimitTest {
  private static final int TABLES = 124;
  private static final ParameterRecord SMALL = table(TABLES + 1, 1024);

  private final ShardMetadata shard = new ShardMetadata();

  private static ParameterRecord table(long id, int window) {
    TableSettings settings =
        new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0, new Admission(1, 2, window));
    return new ParameterRecord(id, DType.F32, Codec.F32, 0, 256, null, settings);
  }

  private static void fill(ShardMetadata metadata) {
    for (int id = 1; id <= TABLES; id++) {
      metadata.expiry.reserveSketch(table(id, Limits.ADMISSION_WINDOW));
    }
  }

  @BeforeEach
  void reserve() {
    fill(shard);
  }

  @AfterEach
  void close() {
    shard.close();
  }

  @Test
  void anotherTableIsRefusedUntilOneIsDropped() {
    assertThatThrownBy(() -> shard.expiry.reserveSketch(SMALL))
        .hasMessageContaining("limit=" + Limits.SKETCH_BYTES);
    fill(shard); // these have their space
    shard.drop(1, 1);
    shard.expiry.reserveSketch(SMALL);
  }

  @Test
  void loggedGradientGetsItsSketchWhichCountsAfterAStart() {
    shard.expiry.frequencies(SMALL).add(7);
    shard.expiry.reserveSketch(SMALL);
    try (ShardMetadata started = new ShardMetadata()) {
      started.read(shard.toBytes());
      assertThat(started.expiry.frequencies(SMALL).of(7)).isEqualTo(1);
      assertThatThrownBy(() -> fill(started)).isInstanceOf(Refusal.class);
    }
  }
}
