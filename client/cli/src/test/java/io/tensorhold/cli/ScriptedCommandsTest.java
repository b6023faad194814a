package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.wire.BearerToken;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Commands that run unattended, on names that others have chosen. */
@ExtendWith(SharedServer.class)
class ScriptedCommandsTest {
  private final TensorholdClient client = SharedServer.client();
  private final String server = "--servers=" + SharedServer.address();
  @TempDir private Path folder;

  private void create(String name) {
    client.create(ModelSpec.newBuilder().setName(name).build());
  }

  @Test
  void nameOfAModelIsNotReplacedByTheWordsOfAFile() throws IOException {
    String name = "@" + Files.writeString(folder.resolve("keep"), "prod");
    create("prod");
    for (String before : List.of("--", "--json")) {
      create(name);
      assertThat(RanCommand.of("rm", server, before, name).status()).isZero();
      assertThat(client.list("", false))
          .extracting(ListModelsResponse.Entry::getName)
          .contains("prod")
          .doesNotContain(name);
    }
  }

  @Test
  void optionsAndWholeCommandsAreReadFromFiles() throws IOException {
    create("listed");
    Path options = Files.writeString(folder.resolve("options"), "# ours\n" + server);
    Path command = Files.writeString(folder.resolve("command"), "ls " + server);
    assertThat(RanCommand.of("ls", "@" + options).out()).contains("listed");
    assertThat(RanCommand.of("@" + command).out()).contains("listed");
  }

  @Test
  void fileOfOptionsCountsBesideNames() throws IOException {
    create("kept");
    create("@kept");
    Path options = Files.writeString(folder.resolve("options"), "\"--dry-run\"");
    assertThat(RanCommand.of("rm", server, "kept", "@" + options, "--", "@kept").status()).isZero();
    assertThat(client.list("kept", false)).hasSize(1);
  }

  @Test
  void backupThatNeverEndedWellIsOldInItsMetric() throws IOException {
    Path file = folder.resolve("backup.prom");
    String[] backUp = {"checkpoint", "m", folder + "/archive", server, "--metrics-file=" + file};
    assertThat(RanCommand.of(backUp).status()).isOne();
    assertThat(file).content().endsWith("} 0\n");

    create("m");
    assertThat(RanCommand.of(backUp).status()).isZero();
    String written = Files.readString(file);
    assertThat(written).containsPattern("} \\d{10}\n");

    client.delete("m", true, true);
    assertThat(RanCommand.of(backUp).status()).isOne();
    assertThat(file).hasContent(written);
  }

  @Test
  void metricIsForAnotherUserToRead() throws IOException {
    Path file = folder.resolve("read.prom");
    Files.createFile( // left by a run that was killed, under umask 077
        folder.resolve("read.prom.new"),
        PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rw-------")));
    var _ = RanCommand.of("checkpoint", "none", folder + "/a", server, "--metrics-file=" + file);
    assertThat(Files.getPosixFilePermissions(file)).contains(PosixFilePermission.OTHERS_READ);
  }

  @Test
  void metricOfARefusedAddressHasNoSecret() throws IOException {
    Path file = folder.resolve("refused.prom");
    String archive = "s3://KEY:SE/CRET@bucket/x?token=SECRET";
    assertThat(RanCommand.of("checkpoint", "m", archive, server, "--metrics-file=" + file).status())
        .isNotZero();
    assertThat(file)
        .content()
        .endsWith("{archive=\"s3://bucket/x\",file=\"%s\"} 0\n".formatted(file.getFileName()));
  }

  @Test
  void aTokenInPlaceOfANameOrAFileIsNeitherSentNorPrinted() {
    String token = BearerToken.random();
    for (String command :
        new String[] {
          "revoke T",
          "grant T operate",
          "withdraw T operate",
          "limit T --models=1",
          "token create T"
        }) {
      String line = "access " + command.replace("T", token) + " " + server;
      assertThat(RanCommand.of(line.split(" ", -1)).err())
          .contains("is a token")
          .doesNotContain(token);
    }
    assertThat(RanCommand.of("ls", "--token-file=" + token, server).err())
        .contains("is a token")
        .doesNotContain(token);
    assertThatThrownBy(() -> BearerToken.of(Map.of("TENSORHOLD_TOKEN_FILE", token)))
        .hasMessageContaining("is a token")
        .hasMessageNotContaining(token)
        .hasNoCause();
  }
}
