package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Codec;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.wire.WireLimits;

/**
 * Validation of pushes to rows, by the leader before it logs them and again when they are applied.
 */
public final class RowPushValidator {
  private RowPushValidator() {}

  /** Whether a push of the log fits its table. */
  public static boolean isValid(RowPush push, ParameterRecord table) {
    try {
      check("table", table, push, push.values().byteSize());
      return push.operation() != Push.Operation.CLOSE_ROUND; // rows have no rounds
    } catch (Refusal e) {
      return false;
    }
  }

  /**
   * Validates that a parameter is a table.
   *
   * @throws Refusal REQUEST_INVALID if it is a tensor
   */
  public static void checkTable(String name, ParameterRecord table) {
    if (!table.isTable()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "%s is a tensor, not a table: pull and push its blocks".formatted(name))
          .with("parameter", name);
    }
  }

  /**
   * Validates a push.
   *
   * @throws Refusal naming what is wrong, the value and the allowed values
   */
  public static void check(String name, ParameterRecord table, RowPush push, long valueBytes) {
    checkTable(name, table);
    Codec codec = push.codec();
    if (!codec.computable() || !codec.fixedSize()) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "rows of %s can't be sent as %s: send f32, f16 or bf16"
                  .formatted(name, codec.label()))
          .with("parameter", name)
          .with("value", codec.label());
    }
    if (push.operation() == Operation.GRADIENT && !table.trained()) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "%s has no optimizer: create it with one, or use ADD".formatted(name))
          .with("parameter", name);
    }
    if (push.operation() == Operation.RESTORE && codec != table.codec()) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "rows of %s are restored as they are stored: value=%s expected=%s"
                  .formatted(name, codec.label(), table.codec().label()))
          .with("parameter", name)
          .with("value", codec.label())
          .with("expected", table.codec().label());
    }
    checkKeys(name, push.keys(), 0, push.keys().length);
    long rowBytes = push.valueBytes(table);
    long expected = rowBytes * push.keys().length;
    if (valueBytes != expected) {
      throw new Refusal(
              Reason.PAYLOAD_LENGTH,
              "%d rows of %s, of %d elements each, take %d bytes of %s: value=%d"
                  .formatted(
                      push.keys().length,
                      name,
                      table.settings().dim(),
                      expected,
                      codec.label(),
                      valueBytes))
          .with("parameter", name)
          .with("value", valueBytes)
          .with("expected", expected);
    }
  }

  /** Whether keys are in strictly ascending order. */
  public static boolean ascending(long[] keys) {
    for (int i = 1; i < keys.length; i++) {
      if (keys[i] <= keys[i - 1]) {
        return false;
      }
    }
    return true;
  }

  /**
   * Validates that keys from one position up to another are in ascending order.
   *
   * @throws Refusal KEYS_INVALID naming the first that is not, LIMIT if there are too many
   */
  public static void checkKeys(String name, long[] keys, int from, int to) {
    if (to - from > WireLimits.MESSAGE_ROWS) {
      throw Refusal.limit(
          "message-rows",
          to - from,
          WireLimits.MESSAGE_ROWS,
          "rows of a message: value=%d limit=%d; send several");
    }
    for (int i = from + 1; i < to; i++) {
      if (keys[i] <= keys[i - 1]) {
        throw new Refusal(
                Reason.KEYS_INVALID,
                "key %d of %s %s: value=%d after %d; sort the keys of a shard, and add up the values of"
                        .formatted(
                            i,
                            name,
                            keys[i] == keys[i - 1] ? "comes twice" : "is out of order",
                            keys[i],
                            keys[i - 1])
                    + " one that comes twice")
            .with("parameter", name)
            .with("value", keys[i]);
      }
    }
  }
}
