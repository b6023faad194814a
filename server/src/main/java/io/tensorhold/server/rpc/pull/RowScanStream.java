package io.tensorhold.server.rpc.pull;

import static java.util.concurrent.CompletableFuture.runAsync;
import static java.util.concurrent.CompletableFuture.supplyAsync;

import io.grpc.stub.StreamObserver;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.RowSummary;
import io.tensorhold.proto.v1.ScanForm;
import io.tensorhold.proto.v1.ScanRowsHeader;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
import io.tensorhold.server.rpc.call.ResponseStream;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.check.RowChecks;
import io.tensorhold.server.rpc.check.RowChecks.CheckedPull;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.row.RowHistograms;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.concurrent.Executor;

/**
 * The response to a scan of a table's rows on one shard, as fast as the client reads it. One that
 * has to give up its {@link ScanSlots slot} starts again behind the last key that was sent.
 */
public final class RowScanStream {
  /**
   * Time after which a message is sent with the rows that it has, even none. A scan may skip rows
   * for minutes, while its client has a deadline for each message, or has gone.
   */
  static final long MESSAGE_NANOS = 250_000_000;

  private final ScanRowsRequest request;
  private final ShardLog log;
  private final ParameterRecord table;
  private final Codec codec;
  private final int rowBytes;
  private final TrafficCounters traffic;
  private final Executor platformThreads;
  private final ScanSlots slots;
  private final Object client = Call.current().connection();
  private final ResponseStream<ScanRowsHeader> out;
  private long from;
  private boolean finished;
  private long version = -1;

  RowScanStream(
      ServiceContext server,
      ScanRowsRequest request,
      CheckedPull checked,
      ScanSlots slots,
      StreamObserver<Frame<ScanRowsHeader>> out) {
    this.request = request;
    this.log = server.node().shard(request.getShard());
    this.table = checked.table();
    this.codec = checked.codec();
    this.rowBytes =
        switch (request.getForm()) {
          case SCAN_VALUES -> Math.toIntExact(codec.bytes(DType.F32, table.settings().dim()));
          case SCAN_WHOLE -> table.restoredRowBytes();
          default -> 0;
        };
    this.traffic = server.traffic();
    this.platformThreads = server.executor();
    this.slots = slots;
    this.out = new ResponseStream<>(out, server.responses(), server.errors());
    this.finished = request.hasAfter() && request.getAfter() == Long.MAX_VALUE;
    this.from = request.hasAfter() ? request.getAfter() + 1 : Long.MIN_VALUE;
  }

  /** Answers a request. */
  public static void begin(
      ServiceContext server,
      RowChecks checks,
      ScanRowsRequest request,
      ScanSlots slots,
      StreamObserver<Frame<ScanRowsHeader>> out) {
    try {
      new RowScanStream(server, request, checks.check(request), slots, out).start();
    } catch (RuntimeException e) {
      out.onError(server.errors().exception(e));
    }
  }

  void start() {
    out.start(this::sendAll);
  }

  private void sendAll() {
    out.await(log.fence());
    long term = log.leadership().requireLeads().term();
    ShardState replica = log.state();
    replica.dropOverlay(term);
    while (!finished) {
      out.await(this::hasSpace);
      try (ScanSlots.Turn turn = slots.request(client, out::wake)) {
        out.await(turn::hasSlot);
        sendInTurn(turn, replica, term);
      }
    }
  }

  /** Sends messages until the last one, or until other scans need the slot. */
  private void sendInTurn(ScanSlots.Turn turn, ShardState replica, long term) {
    requireUnchanged(replica, term);
    try (RowScan rows = supplyAsync(() -> open(replica), platformThreads).join();
        RowHistograms sums = new RowHistograms(table, Kernels.best())) {
      version = version < 0 ? rows.version() : version; // later changes may be missing before
      do {
        requireUnchanged(replica, term);
        runAsync(() -> send(next(rows, sums)), platformThreads).join();
        out.await(() -> finished || slots.contended() || hasSpace());
      } while (!finished && !(turn.isOver() && rows.isAmortized()) && hasSpace());
    }
  }

  private boolean hasSpace() {
    return out.window().hasSpace((long) rows() * (rowBytes + Long.BYTES));
  }

  private void send(Response<ScanRowsHeader> message) {
    finished = message.header().getLast() == Long.MAX_VALUE;
    from = message.header().getLast() + 1;
    out.window().send(message, 0);
  }

  /** About as many as the next message has. */
  private int rows() {
    return Math.clamp(Limits.SCAN_BYTES / Math.max(1, rowBytes), 1, Limits.SCAN_ROWS);
  }

  private void requireUnchanged(ShardState replica, long term) {
    if (log.leadership().requireLeads().term() != term) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "shard %d has changed its leader during the scan: go on after the last key"
              .formatted(request.getShard()));
    }
    RequestedBlocks.unreplaced(replica, log);
  }

  private RowScan open(ShardState state) {
    long ofVersion = request.getVersion();
    if (request.getSinceVersion() != 0) {
      long since = state.seal(table.id(), request.getSinceVersion()).index();
      return state.rows().changes(table, ofVersion, from, since);
    }
    return request.hasSince()
        ? state.rows().changes(table, ofVersion, from, request.getSince())
        : state.rows().scan(table, ofVersion, from);
  }

  private Response<ScanRowsHeader> next(RowScan rows, RowHistograms summary) {
    long began = slots.now();
    int most = rows();
    MemorySegment values = OffHeap.allocate((long) (most + rows.most()) * rowBytes);
    ScanRowsHeader.Builder header =
        ScanRowsHeader.newBuilder()
            .setCodecValue(codec.id())
            .setRowBytes(rowBytes)
            .setVersion(version);
    long taken = 0;
    summary.clear();
    try {
      do {
        int count = rows.nextPage();
        for (int i = 0; i < count; i++) {
          if (rows.evicted(i)) {
            header.addEvicted(rows.key(i));
          } else {
            write(rows, i, header, values, taken * rowBytes, summary);
            taken++;
          }
        }
        header.setLast(rows.visited());
      } while (header.getLast() != Long.MAX_VALUE
          && taken + header.getEvictedCount() < most
          && slots.now() - began < MESSAGE_NANOS);
    } catch (RuntimeException | Error e) {
      OffHeap.free(values);
      throw e;
    }
    if (request.getForm() == ScanForm.SCAN_SUMMARY) {
      header.setSummary(summary(summary));
    }
    long bytes = taken * rowBytes;
    traffic.addPulled(bytes, false);
    List<MemorySegment> pieces = bytes == 0 ? List.of() : List.of(values.asSlice(0, bytes));
    return new Response<>(header.build(), pieces, () -> OffHeap.free(values));
  }

  /** Writes the i-th row of a scan to a message. */
  private void write(
      RowScan rows,
      int i,
      ScanRowsHeader.Builder header,
      MemorySegment values,
      long at,
      RowHistograms sums) {
    if (request.getForm() != ScanForm.SCAN_SUMMARY) {
      header.addKeys(rows.key(i));
    }
    switch (request.getForm()) {
      case SCAN_VALUES -> rows.weights(i, codec, values, at);
      case SCAN_KEYS -> header.addUpdated(rows.logIndex(i));
      case SCAN_WHOLE -> rows.whole(i, values, at);
      case SCAN_SUMMARY -> rows.sum(i, sums);
      default -> {}
    }
  }

  private static RowSummary summary(RowHistograms sums) {
    return RowSummary.newBuilder()
        .setRows(sums.rows())
        .putAllNorms(sums.norms())
        .setZero(sums.zero())
        .setNonfinite(sums.nonfinite())
        .putAllSteps(sums.steps())
        .setNoSteps(sums.noSteps())
        .build();
  }
}
