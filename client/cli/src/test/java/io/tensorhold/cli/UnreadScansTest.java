package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.ClientCall;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.proto.v1.ScanRowsResponse;
import io.tensorhold.proto.v1.TableSpec;
import io.tensorhold.server.base.Limits;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A client that begins scans and reads none of them, as a script does that waits for something. */
@Tag("long")
class UnreadScansTest {
  private static final int DIM = 1024;
  private static final long[] KEYS = LongStream.range(0, 3000).toArray();

  @Test
  void scansThatNobodyReadsKeepNobodyFromScanningAndLoseNothing(@TempDir Path data)
      throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient client = server.connect();
        RawCalls idle = new RawCalls(server.address())) {
      Table table = table(client);
      byte[] request =
          ScanRowsRequest.newBuilder()
              .setModelId(table.model().id())
              .setTableId(table.id())
              .setCatalogIndex(table.model().model().getCatalogIndex())
              .build()
              .toByteArray();
      List<Unread> unread = new ArrayList<>();
      for (int i = 0; i < 2 * Limits.SCANS; i++) {
        unread.add(new Unread(idle, request));
      }
      unread.getFirst().readOne(); // it has begun

      ClientOptions hasty =
          new ClientOptions(List.of(server.address())).withDeadline(Duration.ofSeconds(30));
      try (TensorholdClient other = TensorholdClient.connect(hasty)) {
        List<Long> keys = new ArrayList<>();
        other
            .scan(other.model("m").table("t"))
            .values(
                (some, values) -> {
                  LongStream.of(some).forEach(keys::add);
                  return true;
                });
        assertThat(keys).hasSize(KEYS.length);
      }
      for (Unread scan : List.of(unread.getFirst(), unread.getLast())) {
        scan.call.request(Integer.MAX_VALUE);
        assertThat(scan.end.get(30, TimeUnit.SECONDS).reason()).isEmpty();
        assertThat(scan.keys).containsExactlyElementsOf(LongStream.of(KEYS).boxed().toList());
      }
    }
  }

  private static Table table(TensorholdClient client) {
    ModelSpec.Builder model = ModelSpec.newBuilder().setName("m");
    model.addParameters(
        ParameterSpec.newBuilder()
            .setName("t")
            .setDtype(DType.F32)
            .setTable(TableSpec.newBuilder().setDim(DIM)));
    Table table = client.create(model.build()).table("t");
    try (Session session = client.openSession("rows")) {
      session.pushRows(table, Operation.ASSIGN, KEYS, new float[KEYS.length * DIM]).join();
    }
    return table;
  }

  /** A scan that is read when the test says so. */
  private static final class Unread {
    private final List<Long> keys = new ArrayList<>();
    private final CompletableFuture<Void> first = new CompletableFuture<>();
    private final CompletableFuture<RawCalls.Ended> end = new CompletableFuture<>();
    private final ClientCall<byte[], byte[]> call;

    Unread(RawCalls client, byte[] request) {
      call = client.begin("Rows/ScanRows", end, this::take);
      call.sendMessage(request);
      call.halfClose();
    }

    private void take(byte[] answer) {
      try {
        keys.addAll(ScanRowsResponse.parseFrom(answer).getHeader().getKeysList());
      } catch (InvalidProtocolBufferException e) {
        throw new UncheckedIOException(e);
      }
      first.complete(null);
    }

    void readOne() throws Exception {
      call.request(1);
      first.get(30, TimeUnit.SECONDS);
    }
  }
}
