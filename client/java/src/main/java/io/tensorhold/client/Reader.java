package io.tensorhold.client;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.TransferFuture;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.ScanRowsRequest;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.BitSet;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * Pulls values of bounded staleness (see {@link TensorholdClient#reader}) or of a version (see
 * {@link ModelVersions#reader}). Thread-safe; it lives as long as its client.
 */
public final class Reader {
  private final ClusterConnection cluster;

  /** The version and staleness of all pulls. */
  private final PullRequest form;

  /** The model as the version has it; null if no version is read. */
  private final @Nullable ModelHandle edition;

  /** A reader of models as they are now, or of one as it was in a version. */
  Reader(ClusterConnection cluster, Duration maxStaleness, long version) {
    this(cluster, maxStaleness, version, null);
  }

  /** The same, which takes the tensors of other editions of the model by their names. */
  Reader(
      ClusterConnection cluster,
      Duration maxStaleness,
      long version,
      @Nullable ModelHandle edition) {
    this.edition = edition;
    if (maxStaleness.isNegative()
        || (!maxStaleness.isZero() && maxStaleness.toMillis() == 0)
        || maxStaleness.toDays() > 1) {
      throw new IllegalArgumentException(
          "maxStaleness: value=%s allowed=0, or 1 ms to 1 day".formatted(maxStaleness));
    }
    this.cluster = cluster;
    this.form =
        PullRequest.newBuilder()
            .setMaxStalenessMs((int) maxStaleness.toMillis())
            .setVersion(version)
            .build();
  }

  /**
   * Pulls a whole tensor into memory of exactly its size under the codec.
   *
   * @param codec null: as stored
   */
  public void pull(Parameter parameter, @Nullable Codec codec, MemorySegment target) {
    requireFitting(parameter, null, codec, target);
    pull(parameter, codec, target, new CallerMemory());
  }

  /** A tensor as the version has it. */
  private Parameter inVersion(Parameter asked, @Nullable Codec codec) {
    ModelHandle its = asked.model();
    if (edition == null || its.id() == edition.id() || !its.name().equals(edition.name())) {
      return asked;
    }
    Parameter file = edition.attachments().get(asked.name());
    Parameter found = file == null ? edition.parameter(asked.name()) : file;
    if (!found.shape().equals(asked.shape())
        || found.dtype() != asked.dtype()
        || (codec == null && found.codec() != asked.codec())) {
      throw new TensorholdException(
          "SHAPE_INVALID",
          "the version has %s, and not %s: take the parameter from ModelVersions.model"
              .formatted(found, asked));
    }
    return found;
  }

  private void pull(
      Parameter asked, @Nullable Codec codec, MemorySegment target, CallerMemory memory) {
    Parameter parameter = inVersion(asked, codec);
    if (parameter.isView()) {
      pull(parameter, Slice.all(parameter.shape()), codec, target, memory);
      return;
    }
    Codec sent = codec == null ? parameter.codec() : codec;
    pullBlocks(
        parameter.model(),
        List.of(parameter.allBlocks()),
        codec,
        (header, payload) -> {
          long at = parameter.offset(header.getBlock(), sent);
          memory.write(() -> MemorySegment.copy(payload, 0, target, at, payload.byteSize()));
        });
  }

  /** Pulls a slice, row-major, into memory of exactly its size; the codec is f32, f16 or bf16. */
  public void pull(Parameter parameter, Slice slice, @Nullable Codec codec, MemorySegment target) {
    requireFitting(parameter, slice, codec, target);
    pull(parameter, slice, codec, target, new CallerMemory());
  }

  private void pull(
      Parameter asked,
      Slice slice,
      @Nullable Codec codec,
      MemorySegment target,
      CallerMemory memory) {
    Parameter parameter = inVersion(asked, codec);
    Codec sent = codec == null ? parameter.codec() : codec;
    source(parameter.model()).read(parameter, sent, slice, target, memory);
  }

  /**
   * Pulls a tensor, or a slice of it, in the background. Once the future has ended, by {@code
   * cancel} too, nothing is written to {@code target}.
   */
  public CompletableFuture<Void> pullAsync(
      Parameter parameter, @Nullable Slice slice, @Nullable Codec codec, MemorySegment target) {
    requireFitting(parameter, slice, codec, target);
    CallerMemory memory = new CallerMemory();
    CompletableFuture<Void> pull =
        CompletableFuture.runAsync(
            () -> {
              if (slice == null) {
                pull(parameter, codec, target, memory);
              } else {
                pull(parameter, slice, codec, target, memory);
              }
            },
            cluster.executor());
    return TransferFuture.of(pull, memory, () -> {}, cluster::later);
  }

  static void requireFitting(
      Parameter parameter, @Nullable Slice slice, @Nullable Codec codec, MemorySegment target) {
    Codec sent = codec == null ? parameter.codec() : codec;
    if (slice == null && !parameter.isView()) {
      Parameter.requireBytes(parameter.name(), parameter.bytes(sent), target);
    } else {
      long elements = slice == null ? parameter.elements() : slice.elements();
      long bytes = parameter.sliceWidth(sent) * elements;
      Parameter.requireBytes("the slice of " + parameter.name(), bytes, target);
    }
  }

  /** A whole tensor as floats, row-major. */
  public float[] pullFloats(Parameter parameter) {
    float[] values = new float[Math.toIntExact(parameter.elements())];
    pull(parameter, Codec.F32, MemorySegment.ofArray(values));
    return values;
  }

  /** Streams blocks from all their servers into a sink, in no particular order. */
  public void pullBlocks(
      ModelHandle model, List<BlockRange> ranges, @Nullable Codec codec, BlockSink sink) {
    PullRequest.Builder encoded = form.toBuilder().setCodecValue(codec == null ? 0 : codec.id());
    BlockPull.run(cluster, model, ranges, encoded, sink);
  }

  /**
   * As {@link #pullBlocks} without the blocks: each header has the CRC-32C that its block would
   * have. Whoever has the blocks in some state so finds those that differ.
   */
  public void pullChecksums(
      ModelHandle model, List<BlockRange> ranges, @Nullable Codec codec, BlockSink sink) {
    PullRequest.Builder encoded = form.toBuilder().setCodecValue(codec == null ? 0 : codec.id());
    BlockPull.run(cluster, model, ranges, encoded.setChecksums(true), sink);
  }

  /**
   * As {@link #pullChecksums}, and each header has the last write of its block, if the server knows
   * it. Unlike a checksum, that is never equal for different weights.
   */
  public void pullLastWrites(
      ModelHandle model, List<BlockRange> ranges, @Nullable Codec codec, BlockSink sink) {
    PullRequest.Builder encoded = form.toBuilder().setCodecValue(codec == null ? 0 : codec.id());
    BlockPull.run(cluster, model, ranges, encoded.setChecksums(true).setLastWrites(true), sink);
  }

  /**
   * Streams blocks as they are stored: weights, optimizer state and steps, in the layout of
   * docs/formats.md.
   */
  public void pullStored(ModelHandle model, List<BlockRange> ranges, BlockSink sink) {
    BlockPull.run(cluster, model, ranges, form.toBuilder().setStored(true), sink);
  }

  /** See {@link TensorholdClient#pullRows}. Leaders answer, whatever the staleness. */
  public CompletableFuture<Void> pullRows(Table table, long[] keys, float[] target) {
    return new RowPull(cluster, table, keys, target, null, form.getVersion()).run(null);
  }

  /** See {@link TensorholdClient#pullWrittenRows}. Leaders answer, whatever the staleness. */
  public CompletableFuture<BitSet> pullWrittenRows(Table table, long[] keys, float[] target) {
    BitSet unseen = new BitSet(keys.length);
    return new RowPull(cluster, table, keys, target, unseen, form.getVersion()).run(unseen);
  }

  /** See {@link TensorholdClient#lookUp}. Leaders answer, whatever the staleness. */
  public CompletableFuture<float[]> lookUp(Table table, List<String> texts, float[] missing) {
    if (missing.length != table.dim()) {
      throw new TensorholdException(
          "PAYLOAD_LENGTH",
          "the row for missing texts of %s: value=%d values expected=%d"
              .formatted(table.name(), missing.length, table.dim()));
    }
    float[] rows = new float[Math.multiplyExact(texts.size(), missing.length)];
    for (int at = 0; at < rows.length; at += missing.length) {
      System.arraycopy(missing, 0, rows, at, missing.length);
    }
    return pullWrittenRows(table, Table.keys(texts), rows).thenApply(absent -> rows);
  }

  /** See {@link TensorholdClient#pullTexts}. Leaders answer, whatever the staleness. */
  public CompletableFuture<List<Optional<String>>> pullTexts(Table table, long[] keys) {
    Table texts = KeyTexts.of(table);
    if (texts == null) {
      return CompletableFuture.completedFuture(Collections.nCopies(keys.length, Optional.empty()));
    }
    float[] rows = new float[Math.multiplyExact(keys.length, KeyTexts.DIM)];
    return pullWrittenRows(texts, keys, rows)
        .thenApply(
            absent ->
                IntStream.range(0, keys.length)
                    .mapToObj(i -> Optional.ofNullable(KeyTexts.decode(rows, i * KeyTexts.DIM)))
                    .toList());
  }

  /** A scan of the rows of a table that were written. Leaders answer, whatever the staleness. */
  public TableScan scan(Table table) {
    return new TableScan(cluster, table, null, scanForm());
  }

  /** See {@link TensorholdClient#changes}. Leaders answer, whatever the staleness. */
  public TableScan changes(Table table, TableVersion since) {
    return new TableScan(cluster, table, since, scanForm());
  }

  private ScanRowsRequest scanForm() {
    return ScanRowsRequest.newBuilder().setVersion(form.getVersion()).build();
  }

  /** A model as this reader has it, for code that also reads models in archives. */
  public ModelSource source(ModelHandle model) {
    return source(model, _ -> {});
  }

  /** The same, which shows the header of each block that it reads to an observer, on any thread. */
  public ModelSource source(ModelHandle model, Consumer<BlockHeader> observer) {
    return new ModelSource(model) {
      @Override
      protected void readBlocks(
          Parameter tensor, List<BlockRange> ranges, Codec codec, BlockSink sink) {
        pullBlocks(
            tensor.model(),
            ranges,
            codec,
            (header, payload) -> {
              observer.accept(header);
              sink.accept(header, payload);
            });
      }

      @Override
      public int[] checksums(Parameter tensor) {
        int[] checksums = new int[tensor.blocks()];
        pullChecksums(
            tensor.model(),
            List.of(tensor.allBlocks()),
            null,
            (header, _) -> checksums[header.getBlock()] = header.getCrc32C());
        return checksums;
      }

      @Override
      public void scanValues(Table table, TableScan.Values sink) {
        scan(table).values(sink);
      }

      @Override
      public TableVersion scanWhole(Table table, TableScan.Whole sink) {
        TableScan scan = scan(table);
        scan.whole(sink);
        return scan.version();
      }
    };
  }

  /** Streams every block of a model into a sink. */
  public void pullModel(ModelHandle model, @Nullable Codec codec, BlockSink sink) {
    pullBlocks(model, model.parameters().stream().map(Parameter::allBlocks).toList(), codec, sink);
  }
}
