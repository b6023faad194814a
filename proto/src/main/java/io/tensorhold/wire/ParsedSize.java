package io.tensorhold.wire;

import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.WireFormat;
import java.util.HashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Estimates the heap that a protobuf message takes once it is parsed, from its bytes on the wire.
 * Two bytes can become an object of a hundred, so the length of a message does not bound it.
 *
 * <p>The estimate is at most about twice too high, for short numbers in lists. It reads the bytes
 * once and allocates nothing for them. At malformed bytes it stops: the parser rejects them. So it
 * must read all that the parser reads, which is more than an encoder writes: groups, fields of a
 * wrong wire type, lengths of which only the low 32 bits count, and numbers that end with their
 * tenth byte though it announces another.
 */
public final class ParsedSize {
  /** Object headers, memoized sizes and the reference to unknown fields. */
  private static final int MESSAGE_BYTES = 24;

  /** A reference in a list that grows by half, or a field. */
  private static final int SLOT_BYTES = 8;

  /** Overhead of a string or byte string, or of a list of numbers. */
  private static final int ARRAY_BYTES = 48;

  /** An entry of a map with its boxed value. */
  private static final int ENTRY_BYTES = 96;

  /** A list with its first array, which has ten elements. */
  private static final int LIST_BYTES = 112;

  /** A map with its wrappers and its first table. */
  private static final int MAP_BYTES = 192;

  /** An unknown field: an entry of a sorted map, with lists of its own. */
  private static final int UNKNOWN_BYTES = 256;

  /** A longer name counts with its copies in a refusal, at two bytes a character. */
  private static final int LONG_NAME_BYTES = 4 << 10;

  private static final int LONG_NAME_COPIES = 20;

  /** Levels of messages in messages; protobuf's parser refuses more. */
  private static final int DEPTH = 100;

  private final int ownBytes;
  private final @Nullable Field[] fields;

  /**
   * What occurrences of a field take.
   *
   * @param bytes each
   * @param perByte for each byte on the wire, of length-delimited ones
   * @param message that it is
   * @param wireTypes that it can have, a bit each
   * @param container bytes of its list or map, once in a message
   * @param name whether it is a text that a refusal may quote
   */
  private record Field(
      int bytes,
      int perByte,
      @Nullable ParsedSize message,
      int wireTypes,
      int container,
      boolean name) {
    Field(int bytes, int perByte, @Nullable ParsedSize message, int wireTypes, int container) {
      this(bytes, perByte, message, wireTypes, container, false);
    }
  }

  private ParsedSize(Descriptor type) {
    int highest = 0;
    for (FieldDescriptor field : type.getFields()) {
      highest = Math.max(highest, field.getNumber());
    }
    fields = new Field[highest + 1];
    ownBytes =
        type.getOptions().getMapEntry()
            ? ENTRY_BYTES
            : MESSAGE_BYTES + SLOT_BYTES * type.getFields().size();
  }

  /** The estimate for messages of a type. For many short lists it is up to 2.5 times too low. */
  public static ParsedSize of(Descriptor type) {
    return of(type, false, new HashMap<>());
  }

  /**
   * The same with the fixed cost of each list and map, and copies of long names, for messages that
   * others choose.
   */
  public static ParsedSize withContainers(Descriptor type) {
    return of(type, true, new HashMap<>());
  }

  private static ParsedSize of(
      Descriptor type, boolean containers, Map<Descriptor, ParsedSize> known) {
    ParsedSize before = known.get(type);
    if (before != null) {
      return before;
    }
    ParsedSize size = new ParsedSize(type);
    known.put(type, size);
    for (FieldDescriptor field : type.getFields()) {
      size.fields[field.getNumber()] = field(field, containers, known);
    }
    return size;
  }

  private static Field field(
      FieldDescriptor field, boolean containers, Map<Descriptor, ParsedSize> known) {
    int slot = field.isRepeated() ? SLOT_BYTES : 0;
    int packed = field.isPackable() ? 1 << WireFormat.WIRETYPE_LENGTH_DELIMITED : 0;
    int types = (1 << field.getLiteType().getWireType()) | packed;
    int container =
        !containers || !field.isRepeated() ? 0 : field.isMapField() ? MAP_BYTES : LIST_BYTES;
    return switch (field.getType()) {
      case MESSAGE, GROUP ->
          new Field(slot, 0, of(field.getMessageType(), containers, known), types, container);
      case STRING, BYTES ->
          new Field(slot + ARRAY_BYTES, 1, null, types, container, containers && isName(field));
      // Packed numbers have at least a byte each where their size varies.
      case INT64, UINT64, SINT64 -> new Field(slot, 8, null, types, container);
      // A list that grows by half has both of its arrays for a moment.
      case INT32, UINT32, SINT32, ENUM ->
          new Field(slot, containers ? 10 : 4, null, types, container);
      default -> new Field(slot, 1, null, types, container);
    };
  }

  /** All texts are, but the values of metadata. */
  private static boolean isName(FieldDescriptor field) {
    boolean value = field.getContainingType().getOptions().getMapEntry() && field.getNumber() == 2;
    return field.getType() == FieldDescriptor.Type.STRING && !value;
  }

  /** Null for what the parser takes for an unknown field. */
  private @Nullable Field fieldOf(int tag) {
    int number = tag >>> 3;
    Field field = number < fields.length ? fields[number] : null;
    return field != null && (field.wireTypes & (1 << (tag & 7))) != 0 ? field : null;
  }

  /** Heap of a message of these bytes. */
  public long of(byte[] wire) {
    return of(wire, 0, wire.length);
  }

  /** Heap of a message that is a part of these bytes. */
  public long of(byte[] wire, int start, int end) {
    return new Walk(wire, start).message(this, end, 0);
  }

  /** A position in a message. */
  private static final class Walk {
    private final byte[] wire;
    private int at;

    Walk(byte[] wire, int start) {
      this.wire = wire;
      this.at = start;
    }

    long message(ParsedSize type, int end, int depth) {
      long heap = type.ownBytes;
      int groups = 0; // all fields in them are unknown
      long seen = 0; // fields with a container, a bit for each number modulo 64
      while (at < end) {
        int tag = (int) varint(end);
        Field field = groups > 0 ? null : type.fieldOf(tag);
        heap += field == null ? UNKNOWN_BYTES : field.bytes;
        long bit = 1L << (tag >>> 3);
        if (field != null && field.container > 0 && (seen & bit) == 0) {
          seen |= bit;
          heap += field.container;
        }
        switch (tag & 7) {
          case WireFormat.WIRETYPE_VARINT -> varint(end);
          case WireFormat.WIRETYPE_FIXED64 -> skip(8, end);
          case WireFormat.WIRETYPE_FIXED32 -> skip(4, end);
          case WireFormat.WIRETYPE_LENGTH_DELIMITED -> heap += delimited(field, end, depth);
          case WireFormat.WIRETYPE_START_GROUP -> groups++;
          case WireFormat.WIRETYPE_END_GROUP -> groups--;
          default -> at = end;
        }
      }
      return heap;
    }

    private long delimited(@Nullable Field field, int end, int depth) {
      int length = (int) varint(end);
      if (length < 0 || length > end - at) {
        at = end;
        return 0;
      }
      if (field != null && field.message != null && depth < DEPTH) {
        return message(field.message, at + length, depth + 1);
      }
      at += length;
      if (field != null && field.name && length > LONG_NAME_BYTES) {
        return (long) length * LONG_NAME_COPIES;
      }
      return field == null ? length : (long) length * field.perByte;
    }

    private void skip(int bytes, int end) {
      at = bytes > end - at ? end : at + bytes;
    }

    private long varint(int end) {
      long value = 0;
      for (int shift = 0; at < end && shift < Long.SIZE; shift += 7) {
        byte next = wire[at++];
        value |= (next & 0x7fL) << shift;
        if (next >= 0) {
          break;
        }
      }
      return value;
    }
  }
}
