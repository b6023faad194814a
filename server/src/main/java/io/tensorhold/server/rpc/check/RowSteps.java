package io.tensorhold.server.rpc.check;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.RowPieces;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.RowRange;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.StepGrid;
import java.util.AbstractList;
import java.util.List;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/** Which rows of a worker's step a push has: the pieces that it says, or that its number tells. */
final class RowSteps {
  private RowSteps() {}

  /**
   * The pieces of a push that is a part of a step; null if it is one of an earlier release, for a
   * model whose workers make their steps by themselves.
   *
   * @param places of the table's rows
   */
  static ClientPush.@Nullable RowPieces pieces(
      CachedModel model, RowShards places, PushRowsHeader header) {
    ModelSpec spec = model.model().getSpec();
    boolean together = spec.getConsistency() == Consistency.BSP;
    StepGrid grid = StepGrid.of(spec.getWorkers());
    if (!header.hasPieces()) {
      if (!together) {
        return null;
      }
      int piece = numbered(spec, places, header, grid.pieces());
      return slices(places, header.getShard(), piece, 1, grid.pieces(), grid);
    }
    RowPieces said = header.getPieces();
    long end = Integer.toUnsignedLong(said.getFirst()) + Integer.toUnsignedLong(said.getCount());
    if (said.getOf() < 1
        || said.getOf() > Limits.STEP_PARTS
        || (together && said.getOf() != grid.pieces() && said.getOf() != grid.allSlices())
        || said.getCount() < 1
        || end > said.getOf()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "pieces of a step's rows: first=%d count=%d of=%d allowed=of %s, at least one"
                  .formatted(
                      Integer.toUnsignedLong(said.getFirst()),
                      Integer.toUnsignedLong(said.getCount()),
                      Integer.toUnsignedLong(said.getOf()),
                      together
                          ? grid.pieces() + " or " + grid.allSlices()
                          : "1 to " + Limits.STEP_PARTS))
          .with("value", said.getOf());
    }
    for (long key : header.getKeysList()) {
      int piece = places.piece(key, said.getOf()) % said.getOf();
      if (piece < said.getFirst() || piece >= end) {
        throw new Refusal(
                Reason.KEYS_INVALID,
                "key %d is in piece %d of %d, which the push does not say that it has"
                    .formatted(key, piece, said.getOf()))
            .with("value", piece);
      }
    }
    return together
        ? slices(places, header.getShard(), said.getFirst(), said.getCount(), said.getOf(), grid)
        : new ClientPush.RowPieces(
            0,
            List.of(
                places.range(header.getShard(), said.getFirst(), said.getCount(), said.getOf())));
  }

  /** The slices that some pieces of a BSP step consist of, where a shard has so many pieces. */
  private static ClientPush.RowPieces slices(
      RowShards places, int shard, int first, int count, int of, StepGrid grid) {
    int each = grid.allSlices() / of;
    List<RowRange> ranges = // computed, not stored: tens of thousands of pushes may wait
        new AbstractList<>() {
          @Override
          public int size() {
            return count * each;
          }

          @Override
          public RowRange get(int index) {
            int slice = first * each + Objects.checkIndex(index, size());
            return places.range(shard, slice, 1, grid.allSlices());
          }
        };
    return new ClientPush.RowPieces(first * each, ranges);
  }

  /** The piece of a push of an earlier release: of each table in turn, behind all blocks. */
  private static int numbered(ModelSpec spec, RowShards places, PushRowsHeader header, int pieces) {
    if (header.getKeysCount() > 0) {
      return places.piece(header.getKeys(0), pieces) % pieces;
    }
    long tables = spec.getParametersList().stream().filter(one -> trained(spec, one)).count();
    return Math.floorMod(header.getPart() - (header.getParts() - tables * pieces), pieces);
  }

  private static boolean trained(ModelSpec spec, ParameterSpec parameter) {
    String kind =
        (parameter.hasOptimizer() ? parameter.getOptimizer() : spec.getOptimizer()).getKind();
    return parameter.hasTable() && !kind.isEmpty();
  }
}
