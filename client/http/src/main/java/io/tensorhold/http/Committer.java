package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.io.IOException;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Makes commits: each is the next edition of a model, which is written while nobody sees it, and
 * published if main is still what it was built on. Otherwise it is built again. Thread-safe.
 */
final class Committer {
  private static final Logger log = LoggerFactory.getLogger(Committer.class);

  /** Base models of a card that are tried: a merge names many, and each is looked up whole. */
  private static final int BASES = 8;

  /** For commits of the same model through other servers. */
  private static final Duration PATIENCE = Duration.ofMinutes(10);

  private static final Duration PAUSE = Duration.ofMillis(500);

  private static final int BATCH_BYTES = 8 << 20;
  private static final int BATCHES = 3;

  private static final Pattern NUMBERED = Pattern.compile("commit-(\\d{1,18})");

  private final Revisions revisions;
  private final FileHashes fileHashes;
  private final Spool spool;

  /** Callers may share a client, and so a lease: the catalog does not keep them apart. */
  private final Set<String> committing = new HashSet<>();

  /** A commit has several descriptions of its model on the heap: large ones take turns. */
  private final Semaphore large = new Semaphore(1, true);

  Committer(Revisions revisions, FileHashes fileHashes, Spool spool) {
    this.revisions = revisions;
    this.fileHashes = fileHashes;
    this.spool = spool;
  }

  /** Refuses models that have more than files: a commit would lose that. */
  static void requireFiles(ModelHandle model) {
    ModelSpec spec = model.model().getSpec();
    String more = "";
    if (!model.tables().isEmpty()) {
      more = "has tables";
    } else if (!spec.getOptimizer().getKind().isEmpty()
        || spec.getParametersList().stream().anyMatch(p -> !p.getOptimizer().getKind().isEmpty())) {
      more = "has an optimizer";
    } else if (model.attachments().containsKey(ModelFile.GGUF_ENTRIES)) {
      more = "was loaded from GGUF";
    }
    if (!more.isEmpty()) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "model \"%s\" %s, which a commit would not keep: upload under another name"
              .formatted(model.name(), more));
    }
  }

  /** Makes a commit; returns its version, or that of main if it changes no file. */
  Version commit(TensorholdClient client, String name, CommitRequest request)
      throws IOException, InterruptedException {
    synchronized (committing) {
      while (!committing.add(name)) {
        request.requireAwaited();
        committing.wait(PAUSE.toMillis());
      }
    }
    CommitHashes hashes = new CommitHashes(fileHashes, spool, request);
    try {
      long end = System.nanoTime() + PATIENCE.toNanos();
      while (true) {
        try {
          return CommitGate.run(
              large,
              request::requireAwaited,
              () -> attempt(client, model(client, name), request, hashes));
        } catch (CommitHashes.Missing missing) {
          long began = System.nanoTime();
          if (hashes.wasOvertaken() && began - end > 0) {
            throw new TensorholdException(
                "VERSION_EXISTS", "other commits were made meanwhile: commit again");
          }
          if (hashes.compute(missing, client)) {
            end += hashes.wasOvertaken() ? 0 : System.nanoTime() - began;
            continue;
          }
        } catch (TensorholdException e) {
          boolean overtaken = e.is(Reason.MODEL_EXISTS) || e.is(Reason.VERSION_EXISTS);
          if (!overtaken || System.nanoTime() - end > 0) {
            throw e;
          }
        }
        Thread.sleep(PAUSE);
      }
    } finally {
      synchronized (committing) {
        committing.remove(name);
        committing.notifyAll();
      }
      hashes.dropCopies();
    }
  }

  /** The model; a shared description may be out of date as to whether it takes pushes. */
  private ModelHandle model(TensorholdClient client, String name) {
    ModelHandle model = revisions.model(client, name);
    return ModelHandleCache.isLarge(model) && takesPushes(model) ? client.model(name) : model;
  }

  private Version attempt(
      TensorholdClient client, ModelHandle model, CommitRequest request, CommitHashes hashes)
      throws IOException {
    requireFiles(model);
    ModelVersions versions = client.versions(model);
    Version main = versions.tags().get(Revisions.MAIN);
    request.requireAwaited(); // only now: a commit that is made later overtakes this attempt
    if (main != null && main.getModelId() != model.id()) {
      throw new TensorholdException("VERSION_EXISTS", "another commit was made meanwhile");
    }
    if (!request.parent().isEmpty()) {
      requireParent(client, model, main, request.parent());
    }
    if (!takesPushes(model)) {
      return publish(
          client,
          model,
          main == null ? latest(versions, model) : main,
          main,
          request,
          hashes,
          null);
    }
    if (model.model().getReadOnly()) {
      throw new TensorholdException("VERSION_EXISTS", "another commit is being made");
    }
    // Only versions lead to it from now on. Which states are released is for its owner to say, so
    // it is sealed here only if it never was, and not for a commit that can't be made.
    Version present = latest(versions, model);
    if (present == null) {
      Revision unsealed = revisions.present(client, model);
      var _ = plan(client, model, unsealed, request, hashes);
      if (!client.training(model).sessions().isEmpty()) {
        throw new TensorholdException(
            "RANK_TAKEN", "\"%s\" has workers: wait until they have left".formatted(model.name()));
      }
      var _ = versions.seal(unusedName(versions, "before-commit-1"));
      // After a change the gate admits any answer, so the rest is another attempt.
      throw hashes.missing(unsealed, List.of(), Set.of());
    }
    return publish(client, model, main == null ? present : main, main, request, hashes, present);
  }

  private CommitPlan plan(
      TensorholdClient client,
      ModelHandle model,
      Revision before,
      CommitRequest request,
      CommitHashes hashes)
      throws IOException {
    Lookup.countHeap(before.snapshot().heapBytes()); // it may have come from the cache
    CommitHistory history =
        new CommitHistory(
            request,
            before,
            () -> client.versions(model).list(),
            version -> revisions.of(client, model, version));
    return new CommitPlan(before, history, request, hashes, model.name());
  }

  /** Whether a model was loaded or created, and so may differ from its versions. */
  private static boolean takesPushes(ModelHandle model) {
    return model.model().getFirstEdition() == 0 && model.model().getSpec().getParametersCount() > 0;
  }

  /** Once the next edition has stopped all pushes, refuses a model that had any since a version. */
  private static void requireUnchanged(ModelVersions versions, ModelHandle model, Version sealed) {
    if (versions.tags().containsKey(LoadTags.UNFINISHED)) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "\"%s\" has a part of a load that has not finished: wait for it, or load again"
              .formatted(model.name()));
    }
    String now = versions.seal(BackupVersion.name()).getName(); // which nobody follows
    try {
      if (versions.firstChange(sealed.getName(), now).isPresent()) {
        throw new TensorholdException(
            "REQUEST_INVALID",
            "\"%s\" was pushed to since its version %s, and a commit would lose that: seal it first"
                .formatted(model.name(), sealed.getName()));
      }
    } finally {
      try {
        versions.delete(now);
      } catch (TensorholdException e) { // a reader may have forked it
        log.warn("the version {} of {} is left over: {}", now, model.name(), e.getMessage());
      }
    }
  }

  private void requireParent(
      TensorholdClient client, ModelHandle model, @Nullable Version main, String parent) {
    revisions.changed(model);
    String commit =
        main == null
            ? revisions.find(client, model, Revisions.MAIN).commit()
            : revisions.commit(client, main);
    String former = main == null ? commit : revisions.formerCommit(client, main);
    String given = parent.toLowerCase(Locale.ROOT);
    if (!commit.startsWith(given) && !former.startsWith(given)) {
      throw new TensorholdException(
          "PARENT_COMMIT",
          "main of \"%s\" is the commit %s by now, and not %s"
              .formatted(model.name(), commit, parent));
    }
  }

  /**
   * Writes and publishes the edition.
   *
   * @param former the version that it builds on; null: the model is empty
   * @param main the version with that tag; null: none has it
   * @param present the latest version of a model that takes pushes; else null
   */
  private Version publish(
      TensorholdClient client,
      ModelHandle model,
      @Nullable Version former,
      @Nullable Version main,
      CommitRequest request,
      CommitHashes hashes,
      @Nullable Version present)
      throws IOException {
    if (former == null && model.model().getSpec().getParametersCount() > 0) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "model \"%s\" has no version to build on: seal one, and tag it main"
              .formatted(model.name()));
    }
    Revision before =
        former == null ? revisions.present(client, model) : revisions.of(client, model, former);
    CommitPlan plan = plan(client, model, before, request, hashes);
    if (main != null && main.hasCommit() && plan.repeatsRevision()) {
      return main;
    }
    ModelSpec spec = plan.spec();
    Version tuned = model.tensors().isEmpty() ? baseModel(client, plan.card(), spec) : null;
    ModelVersions versions = client.versions(model);
    while (true) {
      NextEdition next = versions.nextHashedEdition(spec, tuned == null ? former : tuned);
      try {
        if (present != null) {
          requireUnchanged(versions, model, present);
        }
        fill(client, next, plan, before.reader(), tuned == null);
        String name = unusedName(versions, "commit-" + number(versions.list(), next.model()));
        if (client.list(model.name(), false).stream()
            .noneMatch(one -> one.getId() == model.id() && one.getName().equals(model.name()))) {
          throw new TensorholdException(
              "VERSION_EXISTS", "the model was renamed or rolled back meanwhile");
        }
        return next.publish(name, request.commit(), main);
      } catch (TensorholdException e) {
        if (!e.is(Reason.NONFINITE) || spec.getAllowNonfinite()) {
          throw e;
        }
        // The Hub takes any numbers. Forks inherit the setting, so it is not the default.
        spec = spec.toBuilder().setAllowNonfinite(true).build();
      } finally {
        try {
          next.close();
        } catch (TensorholdException e) { // the next commit replaces it
          log.info("a commit of {} is not cleaned up: {}", model.name(), e.getMessage());
        }
      }
    }
  }

  /**
   * Copies the parameters of an edition from the spool and the former revision.
   *
   * @param onFormer whether the edition is based on that revision, and so may inherit parameters
   */
  private static void fill(
      TensorholdClient client, NextEdition next, CommitPlan plan, Reader former, boolean onFormer)
      throws IOException {
    try (Session session = client.openSession("upload");
        ModelWriter writer =
            new ModelWriter(session, next.model(), 1, BATCHES, BATCH_BYTES, _ -> {})) {
      for (Parameter parameter : Snapshot.tensorsAndAttachments(next.model())) {
        switch (plan.source(parameter)) {
          case CommitPlan.Spooled spooled ->
              writer.copy(parameter, spooled.file(), spooled.begin());
          case CommitPlan.Stored(Parameter from) -> {
            if (!onFormer || !next.inherits(parameter)) {
              writer.copy(parameter, former.source(from.model()), from);
            }
          }
        }
      }
      writer.finish();
    }
  }

  /** The model that a card calls its base, if it is here and has tensors of the same names. */
  private @Nullable Version baseModel(TensorholdClient client, ModelCard card, ModelSpec spec) {
    Set<String> names =
        spec.getParametersList().stream().map(one -> one.getName()).collect(Collectors.toSet());
    for (String name : card.values("base_model").stream().distinct().limit(BASES).toList()) {
      try {
        ModelHandle base = revisions.model(client, name);
        if (base.tables().isEmpty()
            && base.tensors().stream().anyMatch(tensor -> names.contains(tensor.name()))) {
          ModelVersions versions = client.versions(base);
          return versions.tags().getOrDefault(Revisions.MAIN, latest(versions, base));
        }
      } catch (TensorholdException e) {
        log.debug("the base {} of {} can't be used", name, spec.getName(), e);
      }
    }
    return null;
  }

  /** The latest version that has the parameters of a model, but for those of backups. */
  private static @Nullable Version latest(ModelVersions versions, ModelHandle model) {
    return versions.list().reversed().stream()
        .filter(version -> version.getModelId() == model.id())
        .filter(version -> !BackupVersion.is(version.getName()))
        .findFirst()
        .orElse(null);
  }

  /**
   * The number of the commit that an edition is. A rollback or restore makes a model that counts
   * its editions anew, and has a version under the name of a former commit: numbers go on after
   * that, since readers may still ask for the earlier ones.
   */
  private static long number(List<Version> versions, ModelHandle edition) {
    long editions = edition.model().getEditions();
    long number = editions;
    for (Version version : versions) {
      Matcher name = NUMBERED.matcher(version.getName());
      if (name.matches()) {
        long since = version.hasCommit() ? 1 : editions;
        number = Math.max(number, Long.parseLong(name.group(1)) + since);
      }
    }
    return number;
  }

  /** A name, with a number behind it if a version or tag has it. */
  private static String unusedName(ModelVersions versions, String wanted) {
    Set<String> taken = new HashSet<>(versions.tags().keySet());
    versions.list().forEach(version -> taken.add(version.getName()));
    String name = wanted;
    for (int again = 2; taken.contains(name); again++) {
      name = wanted + "." + again;
    }
    return name;
  }
}
