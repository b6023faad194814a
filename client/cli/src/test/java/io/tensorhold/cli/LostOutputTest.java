package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.lang.ProcessBuilder.Redirect;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;

/** Commands whose standard output can't be written. */
@Timeout(120)
@EnabledOnOs(OS.LINUX)
class LostOutputTest {
  private static Process version(Redirect output) throws Exception {
    return new ProcessBuilder(
            Path.of(System.getProperty("java.home"), "bin", "java").toString(),
            "-XX:TieredStopAtLevel=1",
            "-cp",
            System.getProperty("java.class.path"),
            Main.class.getName(),
            "--version")
        .redirectOutput(output)
        .start();
  }

  private static String errors(Process process) throws Exception {
    return new String(process.getErrorStream().readAllBytes(), StandardCharsets.UTF_8);
  }

  @Test
  void fullDiskFailsTheCommand() throws Exception {
    Process command = version(Redirect.to(new File("/dev/full")));
    assertThat(errors(command)).contains("the output is incomplete");
    assertThat(command.waitFor()).isEqualTo(1);
  }

  /** As {@code head} does. */
  @Test
  void readerMayLeaveEarly() throws Exception {
    Process command = version(Redirect.PIPE);
    command.getInputStream().close();
    assertThat(errors(command)).doesNotContain("tensorhold:");
    assertThat(command.waitFor()).isZero();
  }
}
