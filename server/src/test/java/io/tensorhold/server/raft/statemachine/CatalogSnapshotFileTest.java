package io.tensorhold.server.raft.statemachine;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.UnknownFieldSet;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class CatalogSnapshotFileTest {
  @TempDir private Path folder;

  @AutoClose
  private final SnapshotFetcher unused = new SnapshotFetcher(null, id -> id, Duration.ofMinutes(1));

  private static CatalogState stateAt(int index) {
    CatalogState state = new CatalogState();
    CatalogCommand open =
        CatalogCommand.newBuilder().setOpenSession(OpenSessionRequest.getDefaultInstance()).build();
    for (int i = 0; i <= index; i++) {
      var _ = state.apply(2, i, open);
    }
    return state;
  }

  private CatalogStateMachine machineAt(int index) {
    return new CatalogStateMachine(new DataFiles.Replica(folder), stateAt(index), unused, () -> {});
  }

  private CatalogSnapshotFile file() {
    return new CatalogSnapshotFile(new DataFiles.Replica(folder).snapshot());
  }

  @Test
  void noFlippedBitAndNoCutGivesAnotherCatalog() throws IOException {
    var _ = machineAt(9).save();
    byte[] whole = Files.readAllBytes(file().path());
    for (int at = 0; at < whole.length; at++) {
      Files.write(file().path(), Arrays.copyOf(whole, at));
      assertThatThrownBy(machineAt(-1)::inspect).hasMessageContaining("is damaged");
      byte[] flipped = whole.clone();
      flipped[at] ^= (byte) (1 << (at % 8));
      Files.write(file().path(), flipped);
      try {
        assertThat(known(file().read())).isEqualTo(stateAt(9).snapshot());
      } catch (IOException e) {
        assertThat(e).hasMessageContaining("is damaged");
      }
    }
  }

  @Test
  void filesAreSharedWithReleasesThatHaveNoChecksum() throws IOException {
    CatalogSnapshot snapshot = stateAt(9).snapshot();
    file().write(snapshot);
    assertThat(known(CatalogSnapshot.parseFrom(Files.readAllBytes(file().path()))))
        .isEqualTo(snapshot);
    Files.write(file().path(), snapshot.toByteArray());
    assertThat(file().read()).isEqualTo(snapshot);
  }

  private static CatalogSnapshot known(CatalogSnapshot read) {
    return read.toBuilder().setUnknownFields(UnknownFieldSet.getDefaultInstance()).build();
  }

  /** As when the group fails to start again after it has received a snapshot. */
  @Test
  void earlierStateDoesNotReplaceALaterSnapshot() throws IOException {
    var _ = machineAt(20).save();
    assertThat(machineAt(9).save().getIndex()).isEqualTo(20);
    assertThat(file().read().getIndex()).isEqualTo(20);

    byte[] whole = Files.readAllBytes(file().path());
    Files.write(file().path(), Arrays.copyOf(whole, whole.length - 1));
    assertThat(machineAt(9).save().getIndex()).as("but a damaged one").isEqualTo(9);
  }
}
