package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.FileUtil;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** What deploy/bin/run.sh starts the JVM with. */
@Tag("long")
class LauncherTest {
  @TempDir private Path folder;

  @ParameterizedTest
  @CsvSource({
    "LANG,C,C.UTF-8",
    "LC_ALL,POSIX,C.UTF-8",
    "LANG,C.UTF-8,''",
    "LANG,xx_XX.UTF-8,C.UTF-8"
  })
  void filesWithAnyNameAreFoundWithoutALocale(String variable, String value, String expected)
      throws Exception {
    Path java = folder.resolve("java");
    Files.writeString(java, "#!/bin/sh\necho \"[$LC_ALL]\"\n");
    Files.setPosixFilePermissions(java, PosixFilePermissions.fromString("rwx------"));
    ProcessBuilder launcher =
        new ProcessBuilder(
            "bash", "-c", ". ../../deploy/bin/run.sh; tensorhold_run \"$0\" ls", folder.toString());
    Map<String, String> environment = launcher.environment();
    environment.keySet().removeIf(name -> name.startsWith("LC_") || name.equals("LANG"));
    environment.put(variable, value);
    environment.put("JAVA", java.toString());
    assertThat(output(launcher)).isEqualTo("[" + expected + "]");
  }

  @Test
  void heapThatTheJvmWouldRefuseIsExplainedOrAllowedFor() throws Exception {
    String stat = " JAVA=echo tensorhold_run \"$0\" stat) || echo failed";
    assertThat(run("(TENSORHOLD_HEAP=1GB" + stat, folder)).contains("value=1GB", "failed");
    assertThat(run("(TENSORHOLD_HEAP=1G" + stat, folder)).contains("-Xmx1G");
    assertThat(run("(TENSORHOLD_JVM=-Xmx128m" + stat, folder))
        .contains("-Xmx128m")
        .doesNotContain("-Xms");
  }

  /** The JVM would run the classes that the jars had when the archive was made. */
  @Test
  void archiveOfClassesIsUsedWithItsOwnJarsAlone() throws Exception {
    Path lib = Files.createDirectory(folder.resolve("lib"));
    Path jar = Files.writeString(lib.resolve("a.jar"), "old");
    Files.setLastModifiedTime(jar, FileTime.from(Instant.now().minusSeconds(60)));
    Path archive = Files.writeString(folder.resolve("lib-server.aot"), "");
    Files.writeString(folder.resolve("lib.sizes"), run("tensorhold_sizes \"$0\"", lib));
    String asked = "tensorhold_archive \"$0\" server";
    assertThat(run(asked, lib)).isEqualTo("-XX:AOTCache=" + archive);

    FileTime before = Files.getLastModifiedTime(jar);
    Files.writeString(jar, "new");
    assertThat(run(asked, lib)).as("a newer jar").isEmpty();
    Files.writeString(jar, "older, and longer");
    Files.setLastModifiedTime(jar, before);
    assertThat(run(asked, lib)).as("another jar of the same time").isEmpty();
  }

  /** Maven would write to the same files twice at once. */
  @Test
  void oneOfTwoProcessesBuilds() throws Exception {
    assumeTrue(new ProcessBuilder("sh", "-c", "command -v flock").start().waitFor() == 0);
    Files.createFile(folder.resolve("pom.xml"));
    String modules =
        "proto numerics server examples bench client/formats client/java client/parquet client/s3"
            + " client/http client/cli";
    for (String module : modules.split(" ", -1)) {
      Files.createDirectories(folder.resolve(module).resolve("src/main/java"));
      Files.createFile(folder.resolve(module).resolve("pom.xml"));
    }
    Path build = folder.resolve("build");
    Files.writeString(
        build,
        """
        #!/bin/sh
        cd "$(dirname "$0")" && echo built >> log
        until [ -e go ]; do sleep 0.01; done
        mkdir -p client/cli/target/lib && touch client/cli/target/lib/.built
        """);
    Files.setPosixFilePermissions(build, PosixFilePermissions.fromString("rwx------"));
    ProcessBuilder command =
        new ProcessBuilder(
                "bash", "-c", ". ../../deploy/bin/built.sh; tensorhold_built \"$0\"", "" + folder)
            .redirectErrorStream(true);
    Process first = command.start();
    Replicas.until("the first to build", () -> Files.exists(folder.resolve("log")));
    Process second = command.start();
    try (var said = second.inputReader()) {
      assertThat(said.readLine()).contains("waiting for another process that builds");
      Files.createFile(folder.resolve("go"));
      assertThat(said.readLine()).isNull();
    }
    assertThat(first.waitFor() + second.waitFor()).isZero();
    assertThat(Files.readAllLines(folder.resolve("log"))).hasSize(1);
  }

  @ParameterizedTest
  @CsvSource({"\\xe8,no text in UTF-8", "\\xef\\xbf\\xbd,Usage"})
  void argumentThatHasLostLettersIsRefused(String bytes, String expected) throws Exception {
    String script = "\"$0\" %s rm $'%s' --help || true".formatted(Main.class.getName(), bytes);
    String java = ProcessHandle.current().info().command().orElseThrow();
    ProcessBuilder command = new ProcessBuilder("bash", "-c", script, java);
    command.environment().put("CLASSPATH", System.getProperty("java.class.path"));
    command.environment().put("LC_ALL", "C.UTF-8");
    assertThat(output(command)).contains(expected);
  }

  @Test
  void helpNeedsNoBuild() throws Exception {
    String help =
        run(
            "cd ../.. && tar -c tensorhold deploy/bin | tar -xC \"$0\" && \"$0/tensorhold\" --help",
            folder);
    assertThat(help)
        .as("after a build: ./tensorhold --help >deploy/bin/help.txt")
        .isEqualTo(RanCommand.of("--help").out().strip());
  }

  /** A JVM ignores an archive that does not fit, and says nothing. */
  @ParameterizedTest
  @CsvSource({"server,--help", "commands,--version"})
  void archivesOfTheBuildFitTheFlagsOfTheLauncher(String archive, String flag) throws Exception {
    Path lib = Path.of("target/lib").toAbsolutePath();
    assumeTrue(Files.exists(lib.resolve(".built")), "./build has not run");
    String loaded =
        run(
            ". ../../deploy/bin/jdk.sh; TENSORHOLD_JVM=-Xlog:class+load tensorhold_run \"$0\" %s %s"
                .formatted(archive.equals("server") ? archive : "", flag),
            lib);
    assertThat(loaded.lines().filter(line -> line.contains(Main.class.getName() + " source")))
        .singleElement()
        .asString()
        .endsWith("shared objects file");
  }

  /** Says how it computes. */
  static final class Computing {
    public static void main(String[] args) {
      System.out.println(Kernels.best().name());
    }
  }

  /** The JVM warns of the incubating Vector API if a process asks for it at its start. */
  @Test
  void computesWithVectorsWithoutAWarning() throws Exception {
    Process process = launched("", Computing.class).start();
    List<String> said = process.inputReader().readAllLines();
    assertThat(process.waitFor()).isZero();
    assertThat(said.getLast()).startsWith("simd-");
    assertThat(said).noneMatch(line -> line.contains("WARN"));
  }

  /** Holds more than the heap has. */
  static final class Hoarder {
    public static void main(String[] args) {
      List<long[]> all = new ArrayList<>();
      while (all.size() < 1 << 20) {
        all.add(new long[1 << 20]);
      }
    }
  }

  /** Status 3 is that of a removed server, which service managers do not start again. */
  @Test
  void aServerWithoutMemoryEndsAsIfItWasKilled() throws Exception {
    Process ended = launched("-Xmx16m", Hoarder.class).start();
    String said = new String(ended.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(ended.waitFor()).as(said).isEqualTo(137);
    assertThat(said).contains("OutOfMemoryError");
  }

  @Test
  void aStartThatIsRefusedLeavesNoFolderAndNamesAllPorts() throws Exception {
    Path data = folder.resolve("data");
    try (ServerSocket taken = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
        ServerSocket takenToo = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      String address = "127.0.0.1:" + taken.getLocalPort();
      String raft = "127.0.0.1:" + takenToo.getLocalPort();
      ProcessBuilder server = launched("", Main.class);
      server.command().add("server");
      server.command().add("--data-dir=" + data);
      server.command().add("--listen=" + address);
      server.command().add("--raft.listen=" + raft);
      Process refused = server.start();
      String said = new String(refused.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
      assertThat(refused.waitFor()).as(said).isOne();
      assertThat(said).contains("server: listen: " + address, "; raft.listen: " + raft);
    }
    assertThat(data).doesNotExist();
  }

  @ParameterizedTest
  @CsvSource({"new/data", "new/../old"})
  void aStartThatIsRefusedDeletesWhatItHasCreatedAndNothingElse(String data) throws Exception {
    Path kept = Files.createFile(Files.createDirectory(folder.resolve("old")).resolve("kept"));
    ProcessBuilder server = launched("", Main.class);
    server.command().addAll(List.of("server", "--data-dir=" + folder.resolve(data), "--listen=1"));
    Process refused = server.start();
    String said = new String(refused.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(refused.waitFor()).as(said).isOne();
    assertThat(said).contains("listen: value=\"1\"").doesNotContain("WARN");
    assertThat(kept).exists();
    if (!data.contains("..")) {
      assertThat(folder.resolve("new")).doesNotExist();
    }
  }

  @Test
  void aStartThatIsRefusedLeavesAFolderOfTheUserAsItWas() throws Exception {
    Path kept = Files.createFile(folder.resolve("kept"));
    Path shards = Files.createDirectory(folder.resolve("shards"));
    Files.setPosixFilePermissions(folder, PosixFilePermissions.fromString("rwxr-xr-x"));
    try (ServerSocket taken = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      ProcessBuilder server = launched("", Main.class);
      String listen = "--listen=127.0.0.1:" + taken.getLocalPort();
      server.command().addAll(List.of("server", "--data-dir=" + folder, listen));
      Process refused = server.start();
      String said = new String(refused.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
      assertThat(refused.waitFor()).as(said).isOne();
      assertThat(said).contains("can't be listened on");
    }
    assertThat(FileUtil.list(folder)).containsExactly(kept, shards);
    assertThat(PosixFilePermissions.toString(Files.getPosixFilePermissions(folder)))
        .isEqualTo("rwxr-xr-x");
  }

  /** A class in a JVM with the flags of the launcher and one more; its arguments can be added. */
  private static ProcessBuilder launched(String flag, Class<?> main) {
    String flags = ". ../../deploy/bin/run.sh; exec \"$JAVA\" \"${tensorhold_flags[@]}\" ";
    ProcessBuilder launcher =
        new ProcessBuilder(
            "bash", "-c", flags + flag + " '" + main.getName() + "' \"$@\"", "launcher");
    launcher.environment().put("CLASSPATH", System.getProperty("java.class.path"));
    Path java = Path.of(System.getProperty("java.home"), "bin", "java");
    launcher.environment().put("JAVA", java.toString());
    return launcher.redirectErrorStream(true);
  }

  private static String run(String function, Path argument) throws Exception {
    return output(
        new ProcessBuilder(
            "bash", "-c", ". ../../deploy/bin/run.sh; " + function, argument.toString()));
  }

  private static String output(ProcessBuilder command) throws Exception {
    Process started = command.redirectErrorStream(true).start();
    String said = new String(started.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(started.waitFor()).isZero();
    return said.strip();
  }

  @Test
  void noFileOfTheWorkingDirectoryBecomesAFlag() throws Exception {
    Files.createFile(
        folder.resolve("-XX:CompileCommand=dontinline,io.tensorhold.numerics.VectorKernels::x"));
    String again =
        "s=$PWD/../../deploy/bin/run.sh; cd \"$0\"; . \"$s\"; echo \"${tensorhold_flags[@]}\"";
    assertThat(run(again, folder)).contains("VectorKernels::*");
  }
}
