package io.tensorhold.cli;

import io.tensorhold.client.EngineFolder;
import io.tensorhold.client.EngineFolder.Engine;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Comparator;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Option;

/** A folder by which an inference engine takes changes alone. */
final class FollowingEngine implements FollowingCopy {
  /** The options of {@link WatchCommand} for it. */
  static final class Options {
    @Option(
        names = "--deltas",
        paramLabel = "FOLDER",
        description =
            "Write what has changed in each version to this folder, as files that an inference"
                + " engine reads.")
    private @Nullable Path folder;

    @Option(
        names = "--for",
        paramLabel = "ENGINE",
        description = "The engine that reads --deltas: vllm or sglang.")
    private @Nullable String engine;

    @Option(
        names = "--checkpoint",
        paramLabel = "FOLDER",
        description =
            "The checkpoint that the engine starts with, such as the one that the model was loaded"
                + " from. Default: checkpoint in the folder of --deltas, which is exported if it is"
                + " not there.")
    private @Nullable Path checkpoint;

    /** Whether the folder was opened before, for a former model of the name or a former upload. */
    private boolean begun;

    private Engine engine() {
      try {
        return Engine.valueOf(String.valueOf(engine).toUpperCase(Locale.ROOT));
      } catch (IllegalArgumentException e) {
        throw new CliFailure(
            "--deltas needs the engine that reads it: --for vllm or --for sglang"
                + (engine == null ? "" : "; value=" + engine));
      }
    }

    boolean used() {
      return folder != null;
    }

    /**
     * Refuses options that don't go together, before anything is written.
     *
     * @param out whether there is --out
     */
    void check(boolean out) {
      if (folder == null && (engine != null || checkpoint != null)) {
        throw new CliFailure("--for and --checkpoint need --deltas FOLDER");
      }
      if (folder != null) {
        var _ = engine();
        if (folder.toString().isEmpty()
            || (checkpoint != null && checkpoint.toString().isEmpty())) {
          throw new CliFailure(
              "--deltas or --checkpoint is empty: name a folder, such as . for this one");
        }
        FollowingFile.requireNoFile("--deltas", folder);
        if (out) {
          throw new CliFailure("--out and --deltas can't be used together: run watch twice");
        }
      }
    }

    /**
     * What the options ask for.
     *
     * @param first version that the checkpoint is exported of; null: the one that is followed now
     */
    FollowingCopy open(ModelAt named, ModelVersions versions, @Nullable Version first)
        throws IOException {
      Path updates = Objects.requireNonNull(folder);
      if (begun && !Files.exists(updates.resolve("versions.json"))) {
        throw new IOException(
            "%s was deleted, and engines would take new updates for old ones: start this program and the engine again"
                .formatted(updates));
      }
      FollowingCopy opened = open(updates, named, versions, first);
      begun = true;
      return opened;
    }

    private FollowingCopy open(
        Path updates, ModelAt named, ModelVersions versions, @Nullable Version first)
        throws IOException {
      Path own = checkpoint == null ? updates.resolve("checkpoint") : checkpoint;
      if (checkpoint != null || Files.exists(own)) {
        return new FollowingEngine(updates, versions.engineFolder(updates, own, engine()), null);
      }
      Version start = first == null ? present(named, versions) : first;
      // In a folder that was in use, engines may run with an earlier checkpoint.
      Version exported = Files.exists(updates.resolve("versions.json")) ? null : start;
      export(versions.model(start), versions, start, own);
      EngineFolder opened;
      try {
        opened = versions.engineFolder(updates, own, engine());
      } catch (CheckpointException refused) { // such as the folder of another model
        delete(own);
        throw refused;
      }
      System.err.printf(
          "tensorhold: %s has version %s: start the engine with it%n", own, start.getName());
      return new FollowingEngine(updates, opened, exported);
    }

    private static Version present(ModelAt named, ModelVersions versions) {
      Version present = Following.present(versions, named.version());
      if (present != null) {
        return present;
      }
      String model = named.model().name();
      String tag = named.version();
      throw new CliFailure(
          tag == null
              ? "%s has no version yet that the engine could start with: tensorhold seal %s NAME"
                  .formatted(model, Output.shellWord(model))
              : "%s has no tag %s yet, with whose version the engine could start: tensorhold tag %s@VERSION %s"
                  .formatted(model, tag, Output.shellWord(model), Output.shellWord(tag)));
    }

    private static void export(
        ModelHandle model, ModelVersions versions, Version version, Path target)
        throws IOException {
      if (model.tensors().isEmpty()) {
        throw new CliFailure(
            "%s@%s has no tensors that the engine could start with: upload the weights first"
                .formatted(model.name(), version.getName()));
      }
      Path written = target.resolveSibling(".checkpoint");
      Files.createDirectories(written);
      try (FileChannel lock =
          FileChannel.open(
              target.resolveSibling(".checkpoint.lock"),
              StandardOpenOption.CREATE,
              StandardOpenOption.WRITE)) {
        if (lock.tryLock() == null || Files.exists(target)) {
          throw new IOException(
              "another process writes to %s: end it, or name another folder"
                  .formatted(target.getParent()));
        }
        delete(written); // what a process has left that was killed
        Files.createDirectory(written);
        new ModelExporter(versions.reader(version.getName()).source(model), bytes -> {})
            .write(written, 0);
        Files.move(written, target);
      }
    }

    private static void delete(Path folder) throws IOException {
      try (Stream<Path> files = Files.walk(folder)) {
        for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
          Files.delete(file);
        }
      }
    }
  }

  private final Path path;
  private final EngineFolder folder;
  private final @Nullable Version exported;

  private FollowingEngine(Path path, EngineFolder folder, @Nullable Version exported) {
    this.path = path;
    this.folder = folder;
    this.exported = exported;
  }

  @Override
  public @Nullable Version present() {
    return folder.number() == 0 ? exported : folder.version();
  }

  /** An update that failed leaves those before it as they are; another checkpoint does not. */
  @Override
  public boolean whole() {
    return !folder.outdated();
  }

  /** A checkpoint is missing or cut short while another one takes its place. */
  @Override
  public boolean mayPass(IOException failure) {
    return failure instanceof CheckpointException && folder.outdated();
  }

  @Override
  public @Nullable String untold() {
    return folder.versionName();
  }

  @Override
  public void update(Version now) throws IOException {
    EngineFolder.Update update = folder.update(now);
    if (!update.whole().isEmpty()) {
      System.err.printf(
          "tensorhold: update %d has the whole model: %s%n", update.number(), update.whole());
    }
  }

  @Override
  public Path path() {
    return path;
  }

  @Override
  public Map<String, String> environment() {
    return Map.of("TENSORHOLD_NUMBER", String.valueOf(folder.number()));
  }

  @Override
  public void close() throws IOException {
    folder.close();
  }
}
