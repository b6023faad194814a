package io.tensorhold.server.rpc.pull;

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
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.FrameWindow;
import io.tensorhold.server.rpc.call.FrameWindow.Response;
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
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * The response to a scan of a table's rows on one shard, as fast as the client reads it. One
 * message is made at a time, when {@link FrameWindow} has space for it and {@link ScanScheduler}
 * lets the scan run. One that had to give way starts again behind the last key that was sent.
 */
public final class RowScanStream extends ScanScheduler.Scan {
  private final ScanRowsRequest request;
  private final ShardLog log;
  private final ParameterRecord table;
  private final Codec codec;
  private final int rowBytes;
  private final TrafficCounters traffic;
  private final ScanScheduler scheduler;
  private final FrameWindow<ScanRowsHeader> window;
  private long from;
  private long term;
  private long version = -1;
  private @Nullable ShardState replica;
  private @Nullable RowScan scan;
  private @Nullable RowHistograms sums;

  private RowScanStream(
      ServiceContext server,
      ScanRowsRequest request,
      CheckedPull checked,
      ScanScheduler scheduler,
      StreamObserver<Frame<ScanRowsHeader>> out) {
    super(Call.current().connection());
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
    this.scheduler = scheduler;
    this.window =
        new FrameWindow<>(
            out,
            server.responses(),
            server.errors(),
            () -> scheduler.go(this),
            () -> scheduler.cancel(this));
    this.from = request.hasAfter() ? request.getAfter() + 1 : Long.MIN_VALUE;
  }

  /** Answers a request. */
  public static void begin(
      ServiceContext server,
      RowChecks checks,
      ScanRowsRequest request,
      ScanScheduler scheduler,
      StreamObserver<Frame<ScanRowsHeader>> out) {
    try {
      RowScanStream stream =
          new RowScanStream(server, request, checks.check(request), scheduler, out);
      var _ =
          stream
              .log
              .fence()
              .whenCompleteAsync((led, failure) -> stream.begin(failure), server.executor());
    } catch (RuntimeException e) {
      out.onError(server.errors().exception(e));
    }
  }

  private void begin(@Nullable Throwable failure) {
    if (failure != null) {
      window.fail(failure);
      return;
    }
    try {
      Leadership leadership = log.leadership().requireLeads();
      ShardState state = log.state();
      state.dropOverlay(leadership.term());
      if (request.hasAfter() && request.getAfter() == Long.MAX_VALUE) {
        window.complete();
        return;
      }
      term = leadership.term();
      replica = state;
      scheduler.go(this);
    } catch (RuntimeException e) {
      window.fail(e);
    }
  }

  @Override
  ScanScheduler.Step step() {
    long bytes = (long) rows() * (rowBytes + Long.BYTES);
    if (!window.reserve(bytes)) {
      return window.ended() ? ScanScheduler.Step.OVER : ScanScheduler.Step.UNREAD;
    }
    Response<ScanRowsHeader> answer;
    try {
      answer = next();
    } catch (RuntimeException | Error e) {
      window.left(bytes);
      window.fail(e);
      return ScanScheduler.Step.OVER;
    }
    window.send(answer, bytes);
    if (answer.header().getLast() == Long.MAX_VALUE) {
      window.complete();
      return ScanScheduler.Step.OVER;
    }
    from = answer.header().getLast() + 1;
    return ScanScheduler.Step.SENT;
  }

  /** About as many as the next message has. */
  private int rows() {
    return Math.clamp(Limits.SCAN_BYTES / Math.max(1, rowBytes), 1, Limits.SCAN_ROWS);
  }

  private RowScan walk() {
    if (log.leadership().requireLeads().term() != term) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "shard %d has changed its leader during the scan: go on after the last key"
              .formatted(request.getShard()));
    }
    ShardState state = RequestedBlocks.unreplaced(Objects.requireNonNull(replica), log);
    RowScan walk = scan;
    if (walk == null) {
      walk = begin(state);
      scan = walk;
      sums = new RowHistograms(table, Kernels.best());
      version = version < 0 ? walk.version() : version; // later changes may be missing before
    }
    return walk;
  }

  private RowScan begin(ShardState state) {
    long ofVersion = request.getVersion();
    if (request.getSinceVersion() != 0) {
      long since = state.seal(table.id(), request.getSinceVersion()).index();
      return state.rows().changes(table, ofVersion, from, since);
    }
    return request.hasSince()
        ? state.rows().changes(table, ofVersion, from, request.getSince())
        : state.rows().scan(table, ofVersion, from);
  }

  private Response<ScanRowsHeader> next() {
    RowScan rows = walk();
    RowHistograms summary = Objects.requireNonNull(sums);
    int most = rows();
    MemorySegment values = OffHeap.allocate((long) (most + rows.most()) * rowBytes);
    ScanRowsHeader.Builder header =
        ScanRowsHeader.newBuilder()
            .setCodecValue(codec.id())
            .setRowBytes(rowBytes)
            .setVersion(version);
    long taken = 0;
    int count = 1;
    summary.clear();
    try {
      for (int met = 0; met < most && count > 0; met += count) {
        count = rows.next();
        for (int i = 0; i < count; i++) {
          if (rows.evicted(i)) {
            header.addEvicted(rows.key(i));
          } else {
            write(rows, i, header, values, taken * rowBytes, summary);
            taken++;
          }
        }
        header.setLast(count > 0 ? rows.key(count - 1) : Long.MAX_VALUE);
      }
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

  @Override
  void park() {
    if (scan != null) {
      scan.close();
      scan = null;
    }
    if (sums != null) {
      sums.close();
      sums = null;
    }
  }
}
