package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import java.io.Closeable;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * Keeps a copy at the version that a name stands for: the one that its tag points to, or the latest
 * of the model that has the name, which can be another one from some time on.
 */
final class Following implements Closeable {
  /** Opens the copy of a model. */
  interface Opening {
    /**
     * The files as they are.
     *
     * @param present version that they have; null: that is not known
     * @param replaced whether they are those of another model, which had the name before
     */
    FollowingCopy open(
        ModelAt named, ModelVersions versions, @Nullable Version present, boolean replaced)
        throws IOException;
  }

  private final TensorholdClient client;
  private final Opening opening;
  private final @Nullable String command;
  private ModelAt named;
  private ModelVersions versions;
  private FollowingCopy copy;

  /** The model that the copy is open for; null: it was closed, and another couldn't be opened. */
  private @Nullable ModelHandle opened;

  /** The version that the copy was brought to last, or that it begins after. */
  private @Nullable Version last;

  /** Name of the version that the copy has, as commands are told. */
  private @Nullable String has;

  private final TransientFailures failures = new TransientFailures();

  /**
   * Opens the copy.
   *
   * @param command run in a shell after each update until it succeeds; null: none
   */
  Following(
      TensorholdClient client,
      ModelAt named,
      @Nullable Version after,
      @Nullable String command,
      Opening opening)
      throws IOException {
    this.client = client;
    this.named = named;
    this.command = command;
    this.opening = opening;
    this.versions = client.versions(named.model());
    this.copy = opening.open(named, versions, after, false);
    this.opened = named.model();
    Version present = copy.present();
    this.last = present == null ? after : present;
    this.has = copy.untold();
  }

  /** The version that a name stands for now; null if there is none yet. */
  static @Nullable Version present(ModelVersions versions, @Nullable String tag) {
    if (tag != null) {
      return versions.tags().get(tag);
    }
    List<Version> known =
        versions.list().stream().filter(one -> !BackupVersion.is(one.getName())).toList();
    return known.isEmpty() ? null : known.getLast();
  }

  /**
   * Follows some versions, and ends when the command has succeeded for the last of them. It fails
   * before that if whoever read their names has left.
   */
  void follow(int count, Consumer<Version> seen) throws IOException, InterruptedException {
    boolean told = has == null || run(has);
    for (int i = 0; i < count || !told; ) {
      Version updated = null;
      try {
        updated = update();
        failures.passed();
      } catch (TensorholdException e) {
        boolean unnamed = e.is(Reason.MODEL_UNKNOWN);
        if (!unnamed && !TransientFailures.mayPass(e)) {
          throw e;
        }
        failures.await(
            unnamed
                ? "%s was deleted or renamed; waiting for a version of a model that takes its name"
                    .formatted(named.model().name())
                : Main.text(e) + "; trying again");
      } catch (IOException e) {
        if (has == null && !copy.mayPass(e)) { // a disk that has worked gets space again
          throw e;
        }
        failures.await(Main.text(e) + "; trying again");
      }
      told &= updated == null;
      if (!told && has != null && copy.whole()) { // also while no server answers
        told = run(has);
      }
      if (updated != null && i++ < count) {
        seen.accept(updated);
      }
      if (told && i < count && Terminal.readerHasLeft()) {
        throw new CliFailure(
            "standard output was closed, so %s is no longer kept up to date"
                .formatted(copy.path()));
      }
    }
  }

  /**
   * Brings the copy to the next version as soon as there is one. Returns null after some seconds
   * without: servers do not end a wait for versions when another model takes the name.
   */
  private @Nullable Version update() throws IOException {
    Version next = null;
    if (replaced() || !copy.whole()) { // the version that it was fetching may be gone
      next = present(versions, named.version());
    }
    if (next == null) {
      List<Version> sealed = next(versions, named.version(), last);
      next = sealed.isEmpty() ? null : sealed.getLast();
      if (next != null && replaced()) { // its model was set aside meanwhile
        next = present(versions, named.version());
      }
    }
    if (next != null) {
      if (next.getModelId() != named.model().id()) { // an upload
        named = new ModelAt(versions.model(next), named.version());
        versions = client.versions(named.model());
      }
      open();
      copy.update(next);
      last = next;
      has = next.getName();
    }
    return next;
  }

  /** The versions after one, or the one that the tag was moved to; none after some seconds. */
  static List<Version> next(ModelVersions versions, @Nullable String tag, @Nullable Version last) {
    if (tag == null) {
      return versions.await(last, Duration.ZERO);
    }
    Version moved = versions.awaitTag(tag, last, Duration.ZERO);
    return moved == null ? List.of() : List.of(moved);
  }

  /**
   * Goes on with the model that has taken the name, such as a fork to go back with the training,
   * and returns whether there is one. It need not have a version: the former model may still be
   * trained, and its versions are no longer those of the name.
   *
   * @throws TensorholdException MODEL_UNKNOWN while no model has the name
   */
  private boolean replaced() {
    String name = named.model().name();
    if (hasItsName(client, named.model())) {
      return false;
    }
    ModelHandle model = client.model(name);
    ModelVersions others = client.versions(model);
    Version next = present(others, named.version());
    if (next != null && next.equals(last)) { // the name is that of another edition
      return false;
    }
    if (next == null && firstEdition(model) != firstEdition(named.model())) {
      String awaited = named.version() == null ? "version" : "tag " + named.version();
      Output.error("%s is another model now, which has no %s yet".formatted(name, awaited));
    }
    named = new ModelAt(model, named.version());
    versions = others;
    last = null;
    return true;
  }

  /** Whether a model's name still stands for it, and for this edition. */
  static boolean hasItsName(TensorholdClient client, ModelHandle model) {
    return client.list(model.name(), false).stream()
        .anyMatch(one -> one.getName().equals(model.name()) && one.getId() == model.id());
  }

  /** What all uploads to a model have in common. */
  static long firstEdition(ModelHandle model) {
    long first = model.model().getFirstEdition();
    return first == 0 ? model.id() : first;
  }

  /** Opens the copy for the model that is followed now, unless it is open for that one. */
  private void open() throws IOException {
    if (opened != named.model()) {
      opened = null;
      copy.close();
      copy = opening.open(named, versions, null, true);
      opened = named.model();
    }
  }

  /** Runs the command, if there is one; returns whether it has succeeded. */
  private boolean run(String version) throws IOException, InterruptedException {
    if (command == null) {
      return true;
    }
    // What it prints is not mixed with the names of versions.
    ProcessBuilder shell = new ProcessBuilder("sh", "-c", "exec >&2\n" + command).inheritIO();
    // The launcher names its own jars there.
    shell.environment().remove("CLASSPATH", System.getProperty("java.class.path"));
    Optional.ofNullable(System.getProperty("tensorhold.callers.classpath"))
        .ifPresent(own -> shell.environment().put("CLASSPATH", own));
    shell.environment().put("TENSORHOLD_VERSION", version);
    shell.environment().put("TENSORHOLD_OUT", copy.path().toString());
    shell.environment().putAll(copy.environment());
    int status = shell.start().waitFor();
    if (status != 0) {
      System.err.printf(
          "tensorhold: the command ended with status %d; it is run again soon%n", status);
    }
    return status == 0;
  }

  @Override
  public void close() throws IOException {
    copy.close();
  }
}
