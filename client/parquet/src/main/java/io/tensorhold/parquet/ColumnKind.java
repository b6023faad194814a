package io.tensorhold.parquet;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.DType;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import org.apache.parquet.column.ColumnReader;
import org.apache.parquet.io.api.Binary;
import org.apache.parquet.io.api.RecordConsumer;
import org.apache.parquet.schema.LogicalTypeAnnotation;
import org.apache.parquet.schema.LogicalTypeAnnotation.Float16LogicalTypeAnnotation;
import org.apache.parquet.schema.LogicalTypeAnnotation.IntLogicalTypeAnnotation;
import org.apache.parquet.schema.LogicalTypeAnnotation.StringLogicalTypeAnnotation;
import org.apache.parquet.schema.PrimitiveType;
import org.apache.parquet.schema.PrimitiveType.PrimitiveTypeName;
import org.apache.parquet.schema.Type;
import org.apache.parquet.schema.Types;
import org.jspecify.annotations.Nullable;

/** What values of a Parquet column are to us, and how they are read and written, one at a time. */
enum ColumnKind {
  /** int64, and int32 that is not {@link #U32}: such as keys. */
  I64(DType.I64),
  /** Unsigned int32: steps of rows. */
  U32(DType.U32),
  /** float, float16, and double, which is rounded to it. */
  F32(DType.F32),
  /** double that is not rounded: keys. */
  F64(DType.F64),
  /** Texts as {@link Table#key} of them. */
  TEXT(DType.I64),
  /** Texts as rows of {@link KeyTexts}; none or null: zeros. */
  READABLE(DType.F32),
  /** Runs of bytes of one length: rows as they are stored. */
  BYTES(DType.U8);

  /** The tensor and the column that have the texts of keys. */
  static final String TEXTS = "texts";

  private final DType dtype;

  ColumnKind(DType dtype) {
    this.dtype = dtype;
  }

  DType dtype() {
    return dtype;
  }

  /** Whether one value of a column is a row of a tensor. */
  boolean isWide() {
    return this == BYTES || this == READABLE;
  }

  /** Of a column's values; null: we have nothing like it. */
  static @Nullable ColumnKind of(PrimitiveType type) {
    LogicalTypeAnnotation logical = type.getLogicalTypeAnnotation();
    return switch (type.getPrimitiveTypeName()) {
      case INT64 -> I64;
      case INT32 ->
          logical instanceof IntLogicalTypeAnnotation whole
                  && !whole.isSigned()
                  && whole.getBitWidth() == 32
              ? U32
              : I64;
      case FLOAT, DOUBLE -> F32;
      case BINARY -> logical instanceof StringLogicalTypeAnnotation ? TEXT : null;
      case FIXED_LEN_BYTE_ARRAY ->
          logical == null ? BYTES : logical instanceof Float16LogicalTypeAnnotation ? F32 : null;
      case BOOLEAN, INT96 -> null;
    };
  }

  /** Of a tensor that is to be written. */
  static ColumnKind of(TensorSpec column) {
    if (column.name().equals(TEXTS)) {
      return READABLE;
    }
    return switch (column.dtype()) {
      case I64 -> I64;
      case U32 -> U32;
      case F32 -> F32;
      case U8 -> BYTES;
      default ->
          throw new IllegalArgumentException(
              "column %s: value=%s allowed=I64, U32, F32, U8"
                  .formatted(column.name(), column.dtype()));
    };
  }

  /** The type of a column of so many values a row: a list if they are several. */
  Type type(String name, int elements) {
    return switch (this) {
      case I64, TEXT -> Types.required(PrimitiveTypeName.INT64).named(name);
      case F64 -> Types.required(PrimitiveTypeName.DOUBLE).named(name);
      case U32 ->
          Types.required(PrimitiveTypeName.INT32)
              .as(LogicalTypeAnnotation.intType(32, false))
              .named(name);
      case BYTES ->
          Types.required(PrimitiveTypeName.FIXED_LEN_BYTE_ARRAY).length(elements).named(name);
      case READABLE ->
          Types.required(PrimitiveTypeName.BINARY)
              .as(LogicalTypeAnnotation.stringType())
              .named(name);
      case F32 ->
          elements == 1
              ? Types.required(PrimitiveTypeName.FLOAT).named(name)
              : Types.requiredList().requiredElement(PrimitiveTypeName.FLOAT).named(name);
    };
  }

  /** Appends the value that a reader stands at. */
  void read(ColumnReader from, ByteBuffer to) {
    PrimitiveTypeName stored = from.getDescriptor().getPrimitiveType().getPrimitiveTypeName();
    switch (this) {
      case I64 ->
          to.putLong(stored == PrimitiveTypeName.INT32 ? from.getInteger() : from.getLong());
      case F64 -> to.putDouble(from.getDouble());
      case U32 -> to.putInt(from.getInteger());
      case F32 ->
          to.putFloat(
              switch (stored) {
                case FLOAT -> from.getFloat();
                case DOUBLE -> (float) from.getDouble();
                default -> float16(from.getBinary());
              });
      case TEXT -> to.putLong(Table.key(from.getBinary().toStringUsingUTF8()));
      case READABLE -> {
        float[] row = new float[KeyTexts.DIM];
        KeyTexts.encode(from.getBinary().toStringUsingUTF8(), row, 0);
        for (float value : row) {
          to.putFloat(value);
        }
      }
      case BYTES -> to.put(from.getBinary().toByteBuffer());
    }
  }

  private static float float16(Binary bytes) {
    return Float.float16ToFloat(bytes.toByteBuffer().order(ByteOrder.LITTLE_ENDIAN).getShort());
  }

  /** Gives a row's values of a column to a writer. */
  void write(ByteBuffer from, int elements, RecordConsumer to) {
    switch (this) {
      case I64, TEXT -> to.addLong(from.getLong());
      case F64 -> to.addDouble(from.getDouble());
      case U32 -> to.addInteger(from.getInt());
      case BYTES -> {
        byte[] bytes = new byte[elements];
        from.get(bytes);
        to.addBinary(Binary.fromConstantByteArray(bytes));
      }
      case READABLE -> {
        float[] row = new float[elements];
        for (int i = 0; i < elements; i++) {
          row[i] = from.getFloat();
        }
        String text = KeyTexts.decode(row, 0);
        to.addBinary(Binary.fromString(text == null ? "" : text));
      }
      case F32 -> {
        if (elements == 1) {
          to.addFloat(from.getFloat());
        } else {
          list(from, elements, to);
        }
      }
    }
  }

  private static void list(ByteBuffer from, int elements, RecordConsumer to) {
    to.startGroup();
    to.startField("list", 0);
    for (int i = 0; i < elements; i++) {
      to.startGroup();
      to.startField("element", 0);
      to.addFloat(from.getFloat());
      to.endField("element", 0);
      to.endGroup();
    }
    to.endField("list", 0);
    to.endGroup();
  }
}
