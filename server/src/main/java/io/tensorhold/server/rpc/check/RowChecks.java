package io.tensorhold.server.rpc.check;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.ScanForm;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.proto.v1.ShardRows;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.RowPushValidator;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** Checks pulls, scans and pushes of rows against the catalog. */
public final class RowChecks extends RequestChecks<PushRowsHeader> {
  /** Checks against this server's replica of the catalog. */
  public RowChecks(ServiceContext server) {
    super(server);
  }

  /** A pull whose keys are as they must be. */
  @SuppressWarnings("ArrayRecordComponent") // read in a loop, and never changed
  public record CheckedPull(ParameterRecord table, Codec codec, long[] keys) {
    public long rowBytes() {
      return codec.bytes(DType.F32, table.settings().dim());
    }
  }

  /** Checks a pull; the catalog has caught up to it. */
  public CheckedPull check(PullRowsRequest request) {
    CachedModel cached =
        server.node().catalogCache().model(request.getModelId(), request.getLoading());
    ParameterRecord table = cached.record(request.getTableId());
    String name = cached.name(request.getTableId());
    RowPushValidator.checkTable(name, table);
    Codec codec = pullCodec(name, table, request.getCodecValue());
    long[] keys = new long[request.getKeysCount()];
    for (int i = 0; i < keys.length; i++) {
      keys[i] = request.getKeys(i);
    }
    CheckedPull pull = new CheckedPull(table, codec, keys);
    if (keys.length > WireLimits.MESSAGE_ROWS
        || keys.length * pull.rowBytes() > WireLimits.PULL_ROWS_BYTES) {
      throw limit(keys.length, pull.rowBytes());
    }
    RowShards places = cached.rowShards(table.id(), server.node().shardCount());
    int from = 0;
    int before = -1;
    for (ShardRows rows : request.getShardsList()) {
      server.checkShard(rows.getShard());
      if (rows.getShard() <= before
          || rows.getCount() < 1
          || rows.getCount() > keys.length - from) {
        throw shards(rows, before, keys.length - from);
      }
      checkKeys(name, places, rows.getShard(), keys, from, from + rows.getCount());
      before = rows.getShard();
      from += rows.getCount();
    }
    if (from != keys.length) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "the request has %d keys, its shards count %d".formatted(keys.length, from))
          .with("value", from)
          .with("expected", keys.length);
    }
    return pull;
  }

  private static Codec pullCodec(String name, ParameterRecord table, int id) {
    Codec asked = pullCodec(id);
    Codec codec = asked == null ? table.codec() : asked;
    if (!codec.computable()) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "rows of %s can't be pulled as %s: allowed=%s"
                  .formatted(name, codec.label(), Codec.storableLabels()))
          .with("value", codec.label());
    }
    return codec;
  }

  /** Checks a scan, whose keys are not known before. */
  public CheckedPull check(ScanRowsRequest request) {
    CachedModel cached =
        server
            .node()
            .catalogCache()
            .model(request.getModelId(), request.getCatalogIndex(), request.getLoading());
    server.checkShard(request.getShard());
    ParameterRecord table = cached.record(request.getTableId());
    String name = cached.name(request.getTableId());
    RowPushValidator.checkTable(name, table);
    Codec codec = pullCodec(name, table, request.getCodecValue());
    if (request.getForm() == ScanForm.UNRECOGNIZED) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "form of a scan: value=%d allowed=0..3 (VALUES, KEYS, WHOLE, SUMMARY)"
                  .formatted(request.getFormValue()))
          .with("value", request.getFormValue());
    }
    boolean recoded = request.getForm() == ScanForm.SCAN_VALUES;
    return new CheckedPull(table, recoded ? codec : table.codec(), new long[0]);
  }

  private static Refusal shards(ShardRows rows, int before, int left) {
    return new Refusal(
            Reason.REQUEST_INVALID,
            "shards of a request rise and have keys: shard=%d after %d count=%d allowed=1..%d"
                .formatted(rows.getShard(), before, Integer.toUnsignedLong(rows.getCount()), left))
        .with("value", rows.getShard());
  }

  private static Refusal limit(long keys, long rowBytes) {
    long most = Math.min(WireLimits.MESSAGE_ROWS, WireLimits.PULL_ROWS_BYTES / rowBytes);
    return Refusal.limit(
        "pull-rows", keys, most, "rows of a response: value=%d limit=%d; send several requests");
  }

  /** Whether keys rise and lie on the shard they were sent to. */
  private static void checkKeys(
      String name, RowShards places, int shard, long[] keys, int from, int to) {
    RowPushValidator.checkKeys(name, keys, from, to);
    for (int i = from; i < to; i++) {
      int own = places.shard(keys[i]);
      if (own != shard) {
        throw new Refusal(
                Reason.KEYS_INVALID,
                "key %d of %s lies on shard %d: value=%d".formatted(keys[i], name, own, shard))
            .with("parameter", name)
            .with("value", shard)
            .with("expected", own);
      }
    }
  }

  @Override
  public PushHeader envelope(PushRowsHeader header) {
    PushHeader.Builder envelope = PushHeader.newBuilder();
    if (header.hasRoom()) {
      envelope.setRoom(header.getRoom());
    }
    if (header.hasFactors()) {
      envelope.setFactors(header.getFactors());
    }
    return envelope
        .setWithoutPayload(header.getWithoutPayload())
        .setSession(header.getSession())
        .setSeq(header.getSeq())
        .setAckedBelow(header.getAckedBelow())
        .setModelId(header.getModelId())
        .setCatalogIndex(header.getCatalogIndex())
        .setLoading(header.getLoading())
        .setShard(header.getShard())
        .setOperationValue(header.getOperationValue())
        .setExpectTerm(header.getExpectTerm())
        .setStep(header.getStep())
        .setOpenStep(header.getOpenStep())
        .setSkip(header.getSkip())
        .setAttempt(header.getAttempt())
        .setReplacesAttempts(header.getReplacesAttempts())
        .setOverflown(header.getOverflown())
        .setPosition(header.getPosition())
        .setRank(header.getRank())
        .setPart(header.getPart())
        .setParts(header.getParts())
        .build();
  }

  @Override
  public ClientPush check(PushHeader push, Frame<PushRowsHeader> frame) {
    PushRowsHeader header = frame.header();
    CachedModel cached = model(push);
    long payloadBytes = frame.payloadBytes();
    checkPush(cached, push, header.getKeysCount(), payloadBytes, WireLimits.PUSH_BYTES);
    ParameterRecord table = cached.record(header.getTableId());
    String name = cached.name(header.getTableId());
    RowPushValidator.checkTable(name, table);
    if (push.getOperationValue() != io.tensorhold.proto.v1.Operation.EVICT_VALUE) {
      requireSpace(push);
    }
    long[] keys = new long[header.getKeysCount()];
    for (int i = 0; i < keys.length; i++) {
      keys[i] = header.getKeys(i);
    }
    Operation operation = operation(push.getOperationValue());
    Codec codec = codec("rows of " + name, header.getCodecValue());
    // Of a BSP step, the mean is logged instead.
    boolean averaged =
        push.getStep() != 0 && cached.model().getSpec().getConsistency() == Consistency.BSP;
    RefCountedMemory memory =
        RefCountedMemory.allocate(
            averaged ? 0 : EntryFormat.rowHeadroom(keys.length), payloadBytes);
    RowPush command =
        new RowPush(
            List.of(tag(push)), operation, table.id(), codec, keys, memory.content(), memory);
    try {
      ScaleFactors factors = BlockChecks.stepFactors(cached, push);
      boolean described = push.getWithoutPayload() && payloadBytes == 0 && header.hasCrc32C();
      RowPushValidator.check(
          name, table, command, described ? keys.length * command.valueBytes(table) : payloadBytes);
      long touched = (long) keys.length * table.rowBytes();
      if (touched > Limits.TOUCHED_BYTES) {
        throw limit("bytes of the rows that a push touches", touched, Limits.TOUCHED_BYTES);
      }
      RowShards places = cached.rowShards(table.id(), server.node().shardCount());
      checkKeys(name, places, push.getShard(), keys, 0, keys.length);
      if (!described) {
        frame.read(command.values());
        checkValues(cached, name, header, command);
      }
      long decoded = 4L * keys.length * table.settings().dim();
      ModelHyper hyper = hyper(cached, operation, header.getHyperList());
      RowPush changed =
          operation == Operation.GRADIENT
              ? command.with(cached.hyper(table.id(), hyper, push.getStep()))
              : command;
      ClientPush.Step step =
          push.getStep() == 0
              ? null
              : step(
                  push,
                  RowSteps.pieces(cached, places, header),
                  withPlace(crc(header, changed), header),
                  crc(header, changed),
                  factors,
                  hyper);
      clip(cached, name, table, changed, factors);
      return new ClientPush(
          cached,
          push.getShard(),
          changed,
          Set.of(table),
          step,
          push.getExpectTerm(),
          decoded,
          new CompletableFuture<>());
    } catch (RuntimeException e) {
      command.release();
      throw e;
    }
  }

  private void requireSpace(PushHeader push) {
    try {
      server.storedRows().require(push.getModelId());
    } catch (Refusal full) {
      if (!server.repeated(push)) {
        throw full;
      }
    }
  }

  /**
   * Clips the gradient of a worker that waits for no others by the factor that it brings.
   *
   * @throws Refusal OPTIMIZER_INVALID if it brings none
   */
  private static void clip(
      CachedModel cached,
      String name,
      ParameterRecord table,
      RowPush push,
      @Nullable ScaleFactors factors) {
    ModelSpec spec = cached.model().getSpec();
    if (push.operation() != Push.Operation.GRADIENT
        || !cached.needs().scale()
        || spec.getConsistency() == Consistency.BSP) {
      return;
    }
    if (factors == null || push.codec() != Codec.F32) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "gradients of rows of %s are clipped by the norm of the whole gradient, clip_norm=%s: send them as f32 with the factors of their step; codec value=%s factors value=%s"
                  .formatted(
                      name, spec.getOptimizer().getClipNorm(), push.codec().label(), factors))
          .with("parameter", name);
    }
    int elements = push.keys().length * table.settings().dim();
    if (elements > 0 && factors.gradientScale() != 1) {
      table.rule().clip(Kernels.best(), push.values(), 0, elements);
      Kernels.best().scale(push.values(), 0, factors.gradientScale(), elements);
    }
  }

  /** Messages without rows differ only in the rows that they are about. */
  private static Crc32c withPlace(Crc32c crc, PushRowsHeader header) {
    if (header.getKeysCount() == 0 && header.hasPieces()) {
      var pieces = header.getPieces();
      long[] place = {header.getTableId(), pieces.getFirst(), pieces.getCount(), pieces.getOf()};
      crc.update(MemorySegment.ofArray(place));
    }
    return crc;
  }

  private static Crc32c crc(PushRowsHeader header, RowPush push) {
    Crc32c crc = new Crc32c();
    crc.update(MemorySegment.ofArray(push.keys()));
    int ofValues = header.hasCrc32C() ? header.getCrc32C() : Crc32c.of(push.values());
    crc.update(MemorySegment.ofArray(new int[] {ofValues}));
    return crc;
  }

  private static void checkValues(
      CachedModel cached, String name, PushRowsHeader header, RowPush command) {
    MemorySegment values = command.values();
    if (header.hasCrc32C()) {
      int crc = Crc32c.of(values);
      if (crc != header.getCrc32C()) {
        throw new Refusal(
                Reason.CHECKSUM,
                "rows of %s arrived damaged: CRC-32C sent=%08x computed=%08x"
                    .formatted(name, header.getCrc32C(), crc))
            .with("parameter", name);
      }
    }
    if (cached.model().getSpec().getAllowNonfinite()
        || command.operation() == Push.Operation.EVICT
        || command.operation() == Push.Operation.RESTORE) { // a stored row may have overflowed
      return;
    }
    ParameterRecord table = cached.record(header.getTableId());
    int dim = table.settings().dim();
    Codec codec = command.codec();
    int rows = command.keys().length;
    long rowBytes = codec.bytes(DType.F32, dim);
    int bad = -1;
    if (codec.group() == 1) {
      bad = codec.firstNonFinite(Kernels.best(), values, 0, rows * dim);
    } else {
      for (int row = 0; row < rows && bad < 0; row++) {
        int at = codec.firstNonFinite(Kernels.best(), values, row * rowBytes, dim);
        bad = at < 0 ? -1 : row * dim + at;
      }
    }
    if (bad >= 0) {
      throw new Refusal(
              Reason.NONFINITE,
              "value %d of the row of key %d of %s is NaN or infinite; a model created with"
                      .formatted(bad % dim, command.keys()[bad / dim], name)
                  + " allow_nonfinite takes it")
          .with("parameter", name)
          .with("key", command.keys()[bad / dim])
          .with("element", bad % dim);
    }
  }
}
