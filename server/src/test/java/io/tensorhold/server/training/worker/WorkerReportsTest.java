package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.WorkerReport;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class WorkerReportsTest {
  @ParameterizedTest
  @CsvSource({"1,384", "48,32", "2000,1"})
  void reportsOfAllWorkersFitOneAnswerAndEndWithTheLatest(int workers, int leastKept) {
    WorkerReport.Builder report = WorkerReport.newBuilder();
    IntStream.range(0, 16).forEach(i -> report.putValues("train/grad_norm_layer_" + i, i));
    List<WorkerReport> steps =
        IntStream.rangeClosed(1, 384).mapToObj(step -> report.setStep(step).build()).toList();
    WorkerReports reports = new WorkerReports();
    for (int session = 0; session < workers; session++) {
      reports.add(session, steps);
    }

    long bytes = 0;
    for (int session = 0; session < workers; session++) {
      List<WorkerReport> kept = reports.of(session);
      assertThat(kept).hasSizeGreaterThanOrEqualTo(leastKept).endsWith(steps.getLast());
      bytes += kept.stream().mapToLong(WorkerReport::getSerializedSize).sum();
    }
    assertThat(bytes).isLessThan(4 << 20);
  }
}
