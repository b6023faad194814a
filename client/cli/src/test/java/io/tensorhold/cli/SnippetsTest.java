package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.snippets.Given;
import io.tensorhold.client.TensorholdClient;
import java.io.IOException;
import java.io.StringWriter;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.tools.JavaCompiler;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Every Java snippet of README and docs compiles and runs as it is printed. */
@ExtendWith(SharedServer.class)
class SnippetsTest {
  private static final Pattern FENCE = Pattern.compile("(?ms)^```java\n(.*?)^```$");

  /** What a snippet takes as given, by a part of its text. */
  private static final Map<String, Class<? extends Given>> GIVEN =
      Map.of(
          "client.joinModel(\"train\"", Given.ReadmeSteps.class,
          "client.joinModel(\"bert\"", Given.ManualSteps.class,
          "new NewModel(\"small\"", Given.Created.class,
          "new NewModel(\"hello\"", Given.Pushed.class,
          "new DiLoCo(", Given.OuterSteps.class,
          "session.pushRows(", Given.RowSteps.class,
          "client.changes(", Given.RowChanges.class,
          "versions.changes(", Given.SealedRows.class,
          "client.serve(", Given.Served.class,
          "versions.seal(", Given.Sealed.class);

  @TempDir private Path folder;

  @TestFactory
  Stream<DynamicTest> runsAsPrinted() throws IOException {
    Path root = Path.of("").toAbsolutePath().getParent().getParent();
    List<Path> pages = new ArrayList<>(List.of(root.resolve("README.md")));
    try (Stream<Path> docs = Files.list(root.resolve("docs"))) {
      docs.filter(page -> page.toString().endsWith(".md")).sorted().forEach(pages::add);
    }
    List<DynamicTest> tests = new ArrayList<>();
    for (Path page : pages) {
      String text = Files.readString(page);
      for (MatchResult snippet : FENCE.matcher(text).results().toList()) {
        long line = text.substring(0, snippet.start(1)).lines().count() + 1;
        String name = root.relativize(page) + ":" + line;
        tests.add(DynamicTest.dynamicTest(name, () -> run(name, snippet.group(1))));
      }
    }
    assertThat(tests).isNotEmpty();
    return tests.stream();
  }

  private void run(String name, String snippet) throws Exception {
    List<Class<? extends Given>> given =
        GIVEN.entrySet().stream()
            .filter(entry -> snippet.contains(entry.getKey()))
            .<Class<? extends Given>>map(Map.Entry::getValue)
            .toList();
    assertThat(given).as("what %s takes as given: add it to GIVEN", name).hasSize(1);
    Path classes = Files.createDirectory(folder.resolve(name.replaceAll("\\W", "-")));
    Path source = classes.resolve("Snippet.java");
    String code = snippet.replace("127.0.0.1:7070", SharedServer.address());
    Files.writeString(source, source(given.getFirst(), code));
    compile(source, classes);
    URL[] place = {classes.toUri().toURL()};
    try (URLClassLoader loader = new URLClassLoader(place, SnippetsTest.class.getClassLoader());
        Given made =
            (Given)
                loader
                    .loadClass("Snippet")
                    .getConstructor(TensorholdClient.class)
                    .newInstance(SharedServer.client())) {
      made.run();
      made.check();
    } finally {
      SharedServer.clear();
    }
  }

  private static String source(Class<?> given, String snippet) {
    Map<Boolean, String> imported =
        snippet
            .lines()
            .collect(
                Collectors.partitioningBy(
                    line -> line.startsWith("import "), Collectors.joining("\n")));
    return """
      import io.tensorhold.cli.snippets.Given;
      import io.tensorhold.client.*;
      import io.tensorhold.numerics.Codec;
      import io.tensorhold.proto.v1.Operation;
      import io.tensorhold.proto.v1.Version;
      import java.lang.foreign.MemorySegment;
      import java.time.Duration;
      import java.util.*;
      %s

      public class Snippet extends %s {
        public Snippet(TensorholdClient client) {
          super(client);
        }

        @Override
        public void run() throws Exception {
      %s
        }
      }
      """
        .formatted(imported.get(true), given.getCanonicalName(), imported.get(false));
  }

  private static void compile(Path source, Path classes) throws IOException {
    JavaCompiler compiler = ToolProvider.getSystemJavaCompiler();
    StringWriter messages = new StringWriter();
    String classPath =
        System.getProperty("surefire.test.class.path", System.getProperty("java.class.path"));
    try (var files = compiler.getStandardFileManager(null, null, null)) {
      List<String> options =
          List.of("-proc:none", "-d", classes.toString(), "-classpath", classPath);
      boolean compiled =
          compiler
              .getTask(messages, files, null, options, null, files.getJavaFileObjects(source))
              .call();
      assertThat(compiled).as(messages.toString()).isTrue();
    }
  }
}
