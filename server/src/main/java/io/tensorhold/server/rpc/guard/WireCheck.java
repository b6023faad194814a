package io.tensorhold.server.rpc.guard;

import com.google.protobuf.CodedInputStream;
import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.WireFormat;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.HashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Checks the encoding of a message without parsing it. Protobuf's parser accepts more than a proto3
 * encoder writes: it truncates lengths to 32 bits, and keeps groups and fields of a wrong wire type
 * as unknown fields. {@link io.tensorhold.wire.ParsedSize} is a bound only without these.
 * Thread-safe.
 */
final class WireCheck {
  /** That of protobuf's parser. */
  private static final int MAX_DEPTH = 100;

  /** By number. */
  private final @Nullable Field[] fields;

  private record Field(int wireType, boolean packable, @Nullable WireCheck message) {}

  WireCheck(Descriptor type) {
    this(type, new HashMap<>());
  }

  private WireCheck(Descriptor type, Map<Descriptor, WireCheck> known) {
    int highest = type.getFields().stream().mapToInt(FieldDescriptor::getNumber).max().orElse(0);
    fields = new Field[highest + 1];
    known.put(type, this);
    for (FieldDescriptor field : type.getFields()) {
      WireCheck message = null;
      if (field.getType() == FieldDescriptor.Type.MESSAGE) {
        Descriptor inner = field.getMessageType();
        message = known.containsKey(inner) ? known.get(inner) : new WireCheck(inner, known);
      }
      fields[field.getNumber()] =
          new Field(field.getLiteType().getWireType(), field.isPackable(), message);
    }
  }

  /**
   * Checks a message, and returns whether it has unknown fields at any depth.
   *
   * @throws UncheckedIOException if it is malformed
   */
  boolean check(byte[] wire) {
    try {
      CodedInputStream in = CodedInputStream.newInstance(wire);
      var _ = in.pushLimit(wire.length);
      return check(in, 0);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private boolean check(CodedInputStream in, int depth) throws IOException {
    if (depth > MAX_DEPTH) {
      throw new InvalidProtocolBufferException("nesting of messages: limit=" + MAX_DEPTH);
    }
    boolean unknown = false;
    for (int tag = in.readTag(); tag != 0; tag = in.readTag()) {
      Field field = field(tag);
      unknown |= field == null;
      if (WireFormat.getTagWireType(tag) != WireFormat.WIRETYPE_LENGTH_DELIMITED) {
        var _ = in.skipField(tag);
      } else if (field == null || field.message == null) {
        in.skipRawBytes(length(in));
      } else {
        int outer = in.pushLimit(length(in));
        unknown |= field.message.check(in, depth + 1);
        in.popLimit(outer);
      }
    }
    return unknown;
  }

  /** The field of a tag with a fitting wire type; null if it is unknown. */
  private @Nullable Field field(int tag) throws IOException {
    int number = WireFormat.getTagFieldNumber(tag);
    int type = WireFormat.getTagWireType(tag);
    Field field = number < fields.length ? fields[number] : null;
    boolean fits =
        field == null
            ? type != WireFormat.WIRETYPE_START_GROUP && type != WireFormat.WIRETYPE_END_GROUP
            : type == field.wireType
                || (field.packable && type == WireFormat.WIRETYPE_LENGTH_DELIMITED);
    if (!fits) {
      throw new InvalidProtocolBufferException(
          "wire type of field %d: value=%d allowed=%s"
              .formatted(number, type, field == null ? "0, 1, 2, 5" : field.wireType));
    }
    return field;
  }

  private static int length(CodedInputStream in) throws IOException {
    long length = in.readRawVarint64();
    if (length < 0 || length > in.getBytesUntilLimit()) {
      throw new InvalidProtocolBufferException(
          "a field says %s bytes where %d are left"
              .formatted(Long.toUnsignedString(length), in.getBytesUntilLimit()));
    }
    return (int) length;
  }
}
