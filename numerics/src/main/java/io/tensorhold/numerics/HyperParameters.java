package io.tensorhold.numerics;

import java.lang.foreign.MemorySegment;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;

/**
 * The checks that optimizers and schedules share: of hyper-parameters, and of a step's operands.
 */
final class HyperParameters {
  /** Above every sensible value, and far from overflow in f32. */
  static final double LARGEST = 1e9;

  /** The smallest divisor, so that its reciprocal is finite in f32. */
  private static final double SMALLEST_DIVISOR = 1e-9;

  private final String kind;
  private final Map<String, Double> given;
  private final Map<String, Double> complete = new LinkedHashMap<>();

  /** Options that are off, which {@link #complete} leaves out. */
  private final Set<String> off = new TreeSet<>();

  HyperParameters(String kind, Map<String, Double> given) {
    this.kind = kind;
    this.given = given;
  }

  /** The value given, or the default, from 0 to {@link #LARGEST}. */
  double nonNegative(String name, double byDefault) {
    double value = value(name, byDefault);
    if (!(value >= 0 && value <= LARGEST)) {
      throw refused(name, value, "0 to 1e9");
    }
    return value;
  }

  /** The value given, or the default, of either sign. */
  double signed(String name, double byDefault) {
    double value = value(name, byDefault);
    if (!(Math.abs(value) <= LARGEST)) {
      throw refused(name, value, "-1e9 to 1e9");
    }
    return value;
  }

  /** The value given, or the default, from 0 to below 1. */
  double belowOne(String name, double byDefault) {
    double value = value(name, byDefault);
    // As f32: nearer to 1, the correction 1 − beta would be 0 there.
    if (!(value >= 0 && (float) value < 1f)) {
      throw refused(name, value, "0 to below 1 (at most 0.99999994, in f32)");
    }
    return value;
  }

  /** The value given, or the default, from {@link #SMALLEST_DIVISOR} to {@link #LARGEST}. */
  double positive(String name, double byDefault) {
    double value = value(name, byDefault);
    if (!(value >= SMALLEST_DIVISOR && value <= LARGEST)) {
      throw refused(name, value, "1e-9 to 1e9");
    }
    return value;
  }

  /** The value given, or the default, from 0 to 1. */
  double share(String name, double byDefault) {
    double value = value(name, byDefault);
    if (!(value >= 0 && value <= 1)) {
      throw refused(name, value, "0 to 1");
    }
    return value;
  }

  /** The whole number given, or the default. */
  long whole(String name, long byDefault, long least, long most) {
    double value = value(name, (double) byDefault);
    if (!(value >= least && value <= most && value == Math.rint(value))) {
      throw refused(name, value, "whole numbers from %d to %d".formatted(least, most));
    }
    return (long) value;
  }

  /** The flag given, 0 or 1, or false. */
  boolean flag(String name) {
    double value = value(name, 0);
    if (value != 0 && value != 1) {
      throw refused(name, value, "0 or 1");
    }
    return value == 1;
  }

  /**
   * The flag given, 0 or 1, or false. Unless it is set, {@link #complete} leaves it out, so that
   * specifications without it stay as they were before it existed.
   */
  boolean option(String name) {
    boolean set = flag(name);
    if (!set) {
      leaveOut(name);
    }
    return set;
  }

  /** The whole number given, or 0, which {@link #complete} leaves out. */
  long optionalCount(String name) {
    long count = whole(name, 0, 0, Long.MAX_VALUE);
    if (count == 0) {
      leaveOut(name);
    }
    return count;
  }

  private void leaveOut(String name) {
    complete.remove(name);
    off.add(name);
  }

  private double value(String name, double byDefault) {
    Double own = given.get(name);
    double value = own == null ? byDefault : own + 0.0; // −0 becomes 0
    complete.put(name, value);
    return value;
  }

  /** The strength of an L1 penalty, which most optimizers take. */
  float l1() {
    return given.getOrDefault("l1", 0.0).floatValue();
  }

  /** All hyper-parameters that were read, with their values. */
  Map<String, Double> complete() {
    return Collections.unmodifiableMap(complete);
  }

  /** Refuses names that were given and not read. */
  void refuseUnknown() {
    for (String name : given.keySet()) {
      if (!complete.containsKey(name) && !off.contains(name)) {
        Set<String> known = new LinkedHashSet<>(complete.keySet());
        known.addAll(off);
        throw new IllegalArgumentException(
            "unknown hyper-parameter of %s: value=\"%s\" known=%s"
                .formatted(kind, name, String.join(", ", known)));
      }
    }
  }

  private IllegalArgumentException refused(String name, double value, String allowed) {
    return new IllegalArgumentException(
        "hyper-parameter %s of %s is out of range: value=%s allowed=%s"
            .formatted(name, kind, value, allowed));
  }

  static void checkOperand(MemorySegment f32, long offset, int n) {
    Objects.checkFromIndexSize(offset, 4L * n, f32.byteSize());
  }
}
