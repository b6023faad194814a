package io.tensorhold.client;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.RowPieces;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.StepGrid;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.DataMethods;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.IntFunction;
import org.jspecify.annotations.Nullable;

/** Rows of a table that a push sends to one shard. Their values are a copy of the caller's. */
final class RowMessage extends PushMessage {
  private final Table table;
  private PushRowsHeader header;

  private RowMessage(
      Table table, int shard, Step step, PushRowsHeader header, MemorySegment values) {
    super(table.model(), shard, step, List.of(values), new CallerMemory());
    this.table = table;
    this.header = header;
  }

  boolean isEmpty() {
    return header.getKeysCount() == 0;
  }

  /** Gathers the bytes of some keys' rows, in wire order. */
  private interface Values {
    MemorySegment gather(int from, int to);
  }

  /** The messages of rows of f32 values; see {@link Session#pushRows}. */
  static List<RowMessage> of(
      Table table, Operation operation, long[] keys, float[] values, int shards) {
    RowBatch.requireValues(table, keys, values);
    RowBatch batch = new RowBatch(table, keys, shards, 1);
    return split(
        table,
        Step.NONE,
        header(operation, Codec.F32),
        batch,
        mostRows(4 * table.dim()),
        (from, to) -> batch.gather(operation, values, table.dim(), from, to));
  }

  /**
   * The messages of whole rows as they are stored, or of keys without values; see {@link
   * Session#restoreRows} and {@link Session#evictRows}.
   */
  static List<RowMessage> ofStored(
      Table table, Operation operation, long[] keys, MemorySegment rows, int shards) {
    int rowBytes = keys.length == 0 ? 0 : Math.toIntExact(rows.byteSize() / keys.length);
    if ((long) rowBytes * keys.length != rows.byteSize()) {
      throw new TensorholdException(
          "PAYLOAD_LENGTH",
          "%d rows of %s have as many bytes each: value=%d"
              .formatted(keys.length, table.name(), rows.byteSize()));
    }
    RowBatch batch = new RowBatch(table, keys, shards, 1);
    return split(
        table,
        Step.NONE,
        header(operation, table.codec()),
        batch,
        mostRows(rowBytes),
        (from, to) -> batch.gather(rows, rowBytes, from, to));
  }

  /**
   * The messages of a step, at least one for each shard and table: a step that is made again has as
   * many, whatever its rows.
   */
  static List<RowMessage> ofStep(
      ModelHandle model, List<RowGradients> gradients, Step step, int shards) {
    List<RowMessage> messages = new ArrayList<>();
    if (model.model().getSpec().getConsistency() == Consistency.BSP) {
      for (Table table : model.tables()) {
        if (model.parameter(table.name()).trained()) {
          RowGradients own =
              gradients.stream()
                  .filter(some -> some.table().id() == table.id())
                  .findFirst()
                  .orElseGet(() -> new RowGradients(table, new long[0], new float[0]));
          messages.addAll(ofAllRanks(own, step, shards));
        }
      }
      return messages;
    }
    gradients.forEach(some -> messages.addAll(ofOneRank(some, step, shards)));
    return messages;
  }

  /**
   * The messages of one rank's own step: a shard's rows are cut by their hashes into as many pieces
   * as it takes for each to fit a message.
   */
  private static List<RowMessage> ofOneRank(RowGradients gradients, Step step, int shards) {
    Table table = gradients.table();
    RowBatch.requireValues(table, gradients.keys(), gradients.values());
    int most = mostRows(4 * table.dim());
    int pieces = 1;
    RowBatch batch = new RowBatch(table, gradients.keys(), shards, pieces);
    while (batch.largestPiece() > most) {
      pieces *= 2;
      batch = new RowBatch(table, gradients.keys(), shards, pieces);
    }
    return ofPieces(gradients, step, batch, RowPieces.newBuilder().setCount(1).setOf(pieces));
  }

  /**
   * The messages of a BSP step, cut by its {@link StepGrid}: one for each shard, or, if a piece has
   * more rows than a rank may send together, as many as a piece has slices.
   *
   * @throws TensorholdException LIMIT if a slice has more
   */
  private static List<RowMessage> ofAllRanks(RowGradients gradients, Step step, int shards) {
    Table table = gradients.table();
    RowBatch.requireValues(table, gradients.keys(), gradients.values());
    int ranks = table.model().model().getSpec().getWorkers();
    StepGrid grid = StepGrid.of(ranks);
    int most =
        Math.min(WireLimits.MESSAGE_ROWS, WireLimits.STEP_PART_ROWS_BYTES / (8 + 4 * table.dim()))
            / Math.max(2, ranks);
    IntFunction<RowBatch> cut = pieces -> new RowBatch(table, gradients.keys(), shards, pieces);
    RowPieces.Builder pieces = RowPieces.newBuilder().setCount(grid.pieces());
    RowBatch whole = cut.apply(1);
    if (whole.largestPiece() <= most || cut.apply(grid.pieces()).largestPiece() <= most) {
      return ofPieces(gradients, step, whole, pieces.setOf(grid.pieces()));
    }
    int largest = cut.apply(grid.allSlices()).largestPiece();
    if (largest > most) {
      throw new TensorholdException(
          "LIMIT",
          "rows of %s that one of %d ranks sends together, of %d slices of a step: value=%d limit=%d; take smaller batches, or more shards"
              .formatted(table.name(), ranks, shards * grid.allSlices(), largest, most));
    }
    return ofPieces(gradients, step, cut.apply(grid.slices()), pieces.setOf(grid.allSlices()));
  }

  /** A message for each piece of a batch, which may be empty. */
  private static List<RowMessage> ofPieces(
      RowGradients gradients, Step step, RowBatch batch, RowPieces.Builder pieces) {
    Table table = gradients.table();
    List<RowMessage> messages = new ArrayList<>();
    for (int piece = 0; piece < batch.pieces(); piece++) {
      int from = batch.pieceStarts[piece];
      int to = batch.pieceStarts[piece + 1];
      PushRowsHeader.Builder header = header(Operation.GRADIENT, Codec.F32).toBuilder();
      header.setPieces(pieces.setFirst(piece * pieces.getCount() % pieces.getOf()));
      for (int i = from; i < to; i++) {
        header.addKeys(batch.keys[i]);
      }
      MemorySegment values =
          batch.gather(Operation.GRADIENT, gradients.values(), table.dim(), from, to);
      messages.add(new RowMessage(table, batch.shard(piece), step, header.build(), values));
    }
    return messages;
  }

  private static PushRowsHeader header(Operation operation, Codec codec) {
    return PushRowsHeader.newBuilder().setOperation(operation).setCodecValue(codec.id()).build();
  }

  /** Most rows of a message outside BSP steps. */
  private static int mostRows(int rowBytes) {
    return Math.clamp(WireLimits.BATCH_BYTES / Math.max(1, rowBytes), 1, WireLimits.BATCH_ROWS);
  }

  /** Messages of at most so many rows. */
  private static List<RowMessage> split(
      Table table, Step step, PushRowsHeader common, RowBatch batch, int most, Values values) {
    List<RowMessage> messages = new ArrayList<>();
    for (int shard = 0; shard < batch.pieces(); shard++) {
      int end = batch.pieceStarts[shard + 1];
      for (int from = batch.pieceStarts[shard]; from < end; from += most) {
        int to = Math.min(end, from + most);
        PushRowsHeader.Builder header = common.toBuilder();
        for (int i = from; i < to; i++) {
          header.addKeys(batch.keys[i]);
        }
        messages.add(new RowMessage(table, shard, step, header.build(), values.gather(from, to)));
      }
    }
    return messages;
  }

  @Override
  RowMessage with(@Nullable StepFactors factors, boolean withPayload) {
    PushRowsHeader.Builder again = header.toBuilder().setWithoutPayload(!withPayload);
    if (factors != null) {
      again.setFactors(factors);
    }
    MemorySegment values = withPayload ? payload.getFirst() : MemorySegment.NULL;
    return new RowMessage(table, shard, step, again.build(), values);
  }

  /** Names the first of its f32 values that is NaN or infinite; null if all are finite. */
  @Nullable String firstNonFinite() {
    int dim = table.dim();
    int at =
        Codec.F32.firstNonFinite(
            Kernels.best(), payload.getFirst(), 0, dim * header.getKeysCount());
    return at < 0
        ? null
        : "value %d of the row of key %d of %s"
            .formatted(at % dim, header.getKeys(at / dim), table.name());
  }

  /** The squared norms of its rows, clipped by value, as {@link SquaredNorms#addRow} adds them. */
  void addNorms(Map<Integer, Long> sums) {
    int dim = table.dim();
    double limit = model.parameter(table.name()).clipValue();
    MemorySegment row = MemorySegment.ofArray(new float[dim]);
    for (int i = 0; i < header.getKeysCount(); i++) {
      MemorySegment.copy(payload.getFirst(), 4L * dim * i, row, 0, 4L * dim);
      SquaredNorms.clip(Kernels.best(), limit, row, 0, dim);
      SquaredNorms.addRow(sums, SquaredNorms.sumOfSquares(Kernels.best(), row, 0, dim));
    }
  }

  @Override
  MethodDescriptor<?, ?> method() {
    return DataMethods.PUSH_ROWS;
  }

  @Override
  int contents() {
    RowPieces own = header.getPieces();
    int pieces = StepGrid.of(model.model().getSpec().getWorkers()).pieces();
    int of = Math.max(1, own.getOf());
    // The pieces of the grid that end in it, whether it names those or their slices.
    return (own.getFirst() + own.getCount()) * pieces / of - own.getFirst() * pieces / of;
  }

  @Override
  long names() {
    RowPieces own = header.getPieces();
    return StepCuts.hash(StepCuts.hash(~table.id(), own.getOf()), own.getFirst());
  }

  @Override
  void describe(long session, int part, int parts) {
    if (header.getSession() != 0) {
      return; // it is pushed again with factors, and with the checksum that it had
    }
    header =
        header.toBuilder()
            .setSession(session)
            .setModelId(model.id())
            .setTableId(table.id())
            .setShard(shard)
            .setStep(step.step())
            .setRank(step.rank())
            .addAllHyper(step.hyper())
            .setPosition(position())
            .setPart(part)
            .setParts(parts)
            .setCatalogIndex(Math.max(model.model().getCatalogIndex(), step.catalogIndex()))
            .setLoading(model.loading())
            .setCrc32C(Crc32c.of(payload.getFirst()))
            .build();
  }

  @Override
  Message header(long seq, long ackedBelow, long expectedTerm, @Nullable Room room) {
    PushRowsHeader.Builder sent =
        header.toBuilder()
            .setSeq(seq)
            .setAckedBelow(ackedBelow)
            .setExpectTerm(expectedTerm)
            .setAttempt(step.repetition().attempt())
            .setReplacesAttempts(step.repetition().replaces())
            .setOverflown(overflown)
            .setOpenStep(step.open());
    return (room == null ? sent : sent.setRoom(room)).build();
  }
}
