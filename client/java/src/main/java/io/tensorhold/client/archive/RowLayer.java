package io.tensorhold.client.archive;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ManifestLayer;
import io.tensorhold.proto.v1.ManifestModel;
import java.util.ArrayList;
import java.util.List;
import java.util.function.ToIntFunction;
import java.util.stream.IntStream;

/**
 * Rows of all tables of a model: in the first layer all, in each other one those that were updated
 * or evicted since the layer before.
 *
 * <p>Layers are merged like the digits of a binary counter (the logarithmic method of Bentley and
 * Saxe): n checkpoints make at most log₂ n + 2 layers, and a changed row is written again log₂ n
 * times at most. All rows are written again when the changes are more than half as large.
 *
 * @param checkpoints whose changes it has
 * @param logIndexes by shard: where the next layer's changes begin
 * @param chunks those of one table and shard by rising key
 */
record RowLayer(int checkpoints, List<Long> logIndexes, List<RowChunk> chunks) {
  /** More than any number of checkpoints makes. */
  static final int MOST = 40;

  long bytes() {
    return chunks.stream().mapToLong(chunk -> chunk.place().length()).sum();
  }

  /** Whether it is of an earlier version than another one, and so has no changes since that. */
  boolean isBefore(RowLayer other) {
    return IntStream.range(0, logIndexes.size())
        .anyMatch(shard -> logIndexes.get(shard) < other.logIndexes.get(shard));
  }

  /** The layers that stay as they are when another one is added; none: it has to have all rows. */
  static List<RowLayer> kept(List<RowLayer> layers) {
    if (layers.isEmpty()) {
      return layers;
    }
    long all = layers.getFirst().bytes();
    long changes = layers.stream().skip(1).mapToLong(RowLayer::bytes).sum();
    if (2 * changes > all) {
      return List.of();
    }
    List<RowLayer> kept = new ArrayList<>(layers);
    int merged = 1;
    while (kept.size() > 1 && kept.getLast().checkpoints <= merged) {
      merged += kept.removeLast().checkpoints;
    }
    return List.copyOf(kept);
  }

  ManifestLayer toManifest(ToIntFunction<Pack> packs) {
    ManifestLayer.Builder layer =
        ManifestLayer.newBuilder().setCheckpoints(checkpoints).addAllLogIndexes(logIndexes);
    ByteString.Output shas = ByteString.newOutput(chunks.size() * Sha256.BYTES);
    for (RowChunk chunk : chunks) {
      layer
          .addParameters(chunk.parameter())
          .addShards(chunk.shard())
          .addPacks(packs.applyAsInt(chunk.place().pack()))
          .addOffsets(chunk.place().offset())
          .addLengths(chunk.place().length());
      byte[] sha = chunk.sha().toBytes();
      shas.write(sha, 0, sha.length);
    }
    return layer.setSha256(shas.toByteString()).build();
  }

  /** The layers of a model, oldest first. */
  static List<RowLayer> of(ManifestModel model, List<Pack> packs) {
    return model.getLayersList().stream().map(layer -> of(layer, packs)).toList();
  }

  private static RowLayer of(ManifestLayer layer, List<Pack> packs) {
    byte[] shas = layer.getSha256().toByteArray();
    List<RowChunk> chunks = new ArrayList<>();
    for (int i = 0; i < layer.getParametersCount(); i++) {
      chunks.add(
          new RowChunk(
              layer.getParameters(i),
              layer.getShards(i),
              Sha256.ofBytes(shas, i * Sha256.BYTES),
              new Pack.Place(
                  packs.get(layer.getPacks(i)), layer.getOffsets(i), layer.getLengths(i))));
    }
    return new RowLayer(layer.getCheckpoints(), layer.getLogIndexesList(), chunks);
  }
}
