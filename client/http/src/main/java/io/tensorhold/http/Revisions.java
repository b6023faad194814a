package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import io.tensorhold.wire.VisibleText;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.ref.WeakReference;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.function.Function;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * The states of models as revisions of repositories. {@code main} is the present state, unless a
 * version is tagged so; a version has its name, and its tags. Each has 40 digits besides that stand
 * for nothing else, as a commit has: those of a version follow from its number and its sealing,
 * those of the present state from the fingerprints of its files.
 *
 * <p>Thread-safe. A call to the cluster may wait for its caller's rate, so none is made under a
 * lock that other callers need.
 */
final class Revisions {
  /** The name of the present state, or a tag. */
  static final String MAIN = "main";

  /** A root, a drive or a parent folder, on Linux or Windows. */
  private static final Pattern OUTSIDE =
      Pattern.compile("^[/\\\\]|^\\p{Alpha}:|(?<![^/\\\\])\\.\\.? *(?![^/\\\\])");

  private static final int KEPT = 64;
  private static final int PIECE_BYTES = 2 << 20;

  /**
   * A revision that a request named.
   *
   * @param commit its 40 digits
   * @param reader reads it with the rights of the request
   * @param version null: the present state
   */
  record Revision(String commit, Snapshot snapshot, Reader reader, @Nullable Version version) {
    long unixMillis() {
      return version == null ? System.currentTimeMillis() : version.getSealedUnixMs();
    }

    /** The hashes that were stored with a file; none unless this is the upload that had it. */
    UploadedFile hashes(ModelFile file) {
      UploadedFile listed = snapshot.uploaded(file.name());
      // A large file is sent before its check ends, so it must not pass for a small one.
      boolean oversized = file.bytes() > FileHashes.GIT_BYTES && listed.getSha256().isEmpty();
      return version == null || !version.hasCommit() || oversized
          ? UploadedFile.getDefaultInstance()
          : listed.toBuilder().clearHead().clearTensors().build();
    }

    /** The hash that a file was uploaded with, or else one of its {@link BlockStamps}. */
    String etag(ModelFile file) {
      String oid = FileHashes.oid(hashes(file));
      return oid.isEmpty() ? snapshot.etag(reader, file) : oid;
    }

    /** A file that is known to have a SHA-256, that of a path if it has; null if there is none. */
    @Nullable ModelFile withSha256(ByteString sha256, String path) {
      return version == null || !version.hasCommit() ? null : snapshot.uploadedWith(sha256, path);
    }

    /** Reads a whole file. */
    void writeTo(ModelFile file, OutputStream out) throws IOException {
      ByteBuffer piece = ByteBuffer.allocate((int) Math.min(PIECE_BYTES, file.bytes()));
      for (long at = 0; at < file.bytes(); at += piece.limit()) {
        snapshot.read(reader, file, at, piece.clear().limit(file.piece(at, piece.capacity())));
        out.write(piece.array(), 0, piece.limit());
      }
    }
  }

  /** States that were asked for lately, by model and version; 0 is the present one. */
  private final Map<List<Long>, State> states =
      new LinkedHashMap<>(16, 0.75f, true) {
        private static final long serialVersionUID = 1;

        @Override
        protected boolean removeEldestEntry(Map.Entry<List<Long>, State> eldest) {
          return size() > KEPT;
        }
      };

  /** Large snapshots are made one at a time: lookups and commits have separate budgets. */
  private final Object decoding = new Object();

  private final Recent recent = new Recent();
  private final ModelHandleCache handles;
  private final HeldDescriptions held;
  private @Nullable String cluster;

  /** A cached snapshot; guarded by itself. */
  private static final class State {
    /** Requests of one client measure the present state in turn, and so share the results. */
    private final Map<TensorholdClient, Object> turns = new WeakHashMap<>();

    /** Weak: those of models with many tensors don't all fit into the heap. */
    private WeakReference<@Nullable Snapshot> snapshot = new WeakReference<>(null);

    private String commit = "";

    /** When the measuring of {@link #commit} began. */
    private long lookedAt;

    synchronized Object turn(TensorholdClient client) {
      return turns.computeIfAbsent(client, _ -> new Object());
    }

    synchronized @Nullable Snapshot snapshot() {
      return snapshot.get();
    }
  }

  Revisions(ModelHandleCache handles, HeldDescriptions held) {
    this.held = held;
    this.handles = handles;
  }

  /** The model of a repository. */
  ModelHandle model(TensorholdClient client, String id) {
    String plain = Repositories.name(id);
    if (!plain.equals(id) && !Console.caller(client).may(Permission.READ, id)) {
      return handles.model(client, plain); // a grant for bert is none for _/bert
    }
    if (plain.equals(id) || !exists(client, id)) {
      return handles.model(client, plain);
    }
    if (Console.caller(client).may(Permission.READ, plain) && exists(client, plain)) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "%s can mean the models \"%s\" and \"%s\": rename one with tensorhold mv"
              .formatted(id, id, plain));
    }
    return handles.model(client, id);
  }

  private boolean exists(TensorholdClient client, String name) {
    try {
      var _ = handles.model(client, name);
      return true;
    } catch (TensorholdException e) {
      if (e.is(Reason.MODEL_UNKNOWN)) {
        return false;
      }
      throw e;
    }
  }

  /** Versions of a model by their 40 digits, oldest first. */
  Map<String, Version> versions(TensorholdClient client, ModelHandle model) {
    Map<String, Version> byCommit = new LinkedHashMap<>();
    for (Version version : client.versions(model).list()) {
      byCommit.put(commit(client, version), version);
    }
    return byCommit;
  }

  /**
   * The 40 digits of a version. Clients cache files under them for ever, and a cluster that is
   * restored from copies of its data directories gives out the same numbers again.
   */
  String commit(TensorholdClient client, Version version) {
    return numbers(client, version).add(version.getSealedUnixMs()).add(version.getNonce()).hex(40);
  }

  /** The 40 digits that earlier releases gave a version; programs have pinned them. */
  String formerCommit(TensorholdClient client, Version version) {
    return numbers(client, version).hex(40);
  }

  private Hash numbers(TensorholdClient client, Version version) {
    return new Hash().add(cluster(client)).add(version.getModelId()).add(version.getId());
  }

  /** A version of a model. */
  Revision of(TensorholdClient client, ModelHandle model, Version version) {
    State state = state(version.getModelId(), version.getId());
    Snapshot known = state.snapshot();
    if (known != null && known.model().id() != model.id()) {
      Lookup.count(known.model());
    }
    ModelHandle edition = known == null ? client.versions(model).model(version) : known.model();
    Reader reader = reader(client.versions(edition), version);
    if (known == null) {
      requireSpace(edition);
      known = sealed(state, edition, version, Snapshot.ggufEntries(edition, reader));
    }
    synchronized (state) {
      recent.keep(state.snapshot, known.heapBytes());
    }
    return new Revision(commit(client, version), known, reader, version);
  }

  /**
   * Before a snapshot is made: that, and the server's own copy of the model, could end the heap.
   */
  private void requireSpace(ModelHandle model) {
    if (!held.admits(model.id(), Snapshot.tensorBytes(model.model().getSpec()))) {
      throw HeldDescriptions.busy();
    }
  }

  /** Readers are opened by name, which another version may have taken since this one was listed. */
  private static Reader reader(ModelVersions versions, Version version) {
    Reader reader = versions.reader(version.getName());
    if (versions.get(version.getName()).getId() != version.getId()) {
      throw new TensorholdException(
          "VERSION_UNKNOWN",
          "version \"%s\" was deleted meanwhile, and another has its name: ask again"
              .formatted(version.getName()));
    }
    return reader;
  }

  /** What main is, without the 40 digits of a present state, which take a look at all blocks. */
  Revision main(TensorholdClient client, ModelHandle model) {
    Version tagged = tagged(client, model, MAIN);
    return tagged == null ? present(client, model) : of(client, model, tagged);
  }

  /**
   * What a tag points to. Without its tag, main is the present state, but never a half-loaded one.
   */
  private static @Nullable Version tagged(TensorholdClient client, ModelHandle model, String tag) {
    Map<String, Version> tags = client.versions(model).tags();
    return tags.getOrDefault(tag, tag.equals(MAIN) ? tags.get(LoadTags.UNFINISHED) : null);
  }

  /** The present state of a model, without those digits. */
  Revision present(TensorholdClient client, ModelHandle model) {
    Reader reader = client.reader(Duration.ZERO);
    return new Revision("", unsealed(model, reader), reader, null);
  }

  private Snapshot unsealed(ModelHandle model, Reader reader) {
    requireSpace(model);
    ByteBuffer entries = Snapshot.ggufEntries(model, reader);
    if (!ModelHandleCache.isLarge(model)) {
      return new Snapshot(model, 0, entries);
    }
    synchronized (decoding) {
      return new Snapshot(model, 0, entries);
    }
  }

  /**
   * A revision of a model.
   *
   * @param name {@link #MAIN}, a version's name, or 40 digits; also as git has them, behind {@code
   *     refs/}, or the first 7 digits or more of a version
   * @throws TensorholdException VERSION_UNKNOWN if there is none
   */
  Revision find(TensorholdClient client, ModelHandle model, String name) {
    return find(client, model, name, System.nanoTime());
  }

  /**
   * The same for a request that arrived earlier, by {@link System#nanoTime}: a present state has
   * all pushes that were acknowledged by then.
   */
  Revision find(TensorholdClient client, ModelHandle model, String name, long arrived) {
    requireSafe(name);
    return find(client, model, name, false, arrived);
  }

  /**
   * The Hub's clients write a file {@code refs/NAME} of any revision that they are answered for.
   */
  static boolean isSafe(String name) {
    return !OUTSIDE.matcher(name).find()
        && !name.startsWith(MAIN + "/")
        && !name.endsWith("/")
        && !name.contains("//");
  }

  static void requireSafe(String name) {
    if (!isSafe(name)) {
      throw new TensorholdException(
          "NAME_INVALID",
          "clients would take the revision %s for a path outside their cache, or for another revision's: use another name, or the 40 digits of its commit"
              .formatted(VisibleText.quote(name)));
    }
  }

  /** With {@code tag}, the name stood behind {@code refs/tags/}. */
  private Revision find(
      TensorholdClient client, ModelHandle model, String name, boolean tag, long arrived) {
    if (!model.tables().isEmpty()) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "model \"%s\" has tables, whose rows no file of a repository has: see tensorhold export-table"
              .formatted(model.name()));
    }
    if (name.equals("refs/heads/" + MAIN)) { // no tag can stand in for the branch
      return find(client, model, MAIN, arrived);
    }
    if (!tag && name.matches("(?=.*[A-F])\\p{XDigit}{40}")) {
      return find(client, model, name.toLowerCase(Locale.ROOT), arrived);
    }
    Map<String, Version> all = versions(client, model);
    List.copyOf(all.values()).forEach(one -> all.put(formerCommit(client, one), one));
    Version named = all.get(name); // no name or tag can stand in for the digits of another
    if (named != null) {
      Revision pinned = of(client, model, named);
      return new Revision(name, pinned.snapshot(), pinned.reader(), named);
    }
    boolean digits = name.matches("[0-9a-f]{40}"); // nor for those of one that was deleted
    named = digits && !tag ? null : tagged(client, model, name);
    if (named == null && !name.equals(MAIN) && (tag || !digits)) {
      named =
          all.values().stream().filter(one -> one.getName().equals(name)).findAny().orElse(null);
    }
    if (named == null && name.matches("[0-9a-f]{7,39}")) {
      List<String> longer = all.keySet().stream().filter(one -> one.startsWith(name)).toList();
      named = longer.size() == 1 ? all.get(longer.getFirst()) : null;
    }
    if (named != null) {
      return of(client, model, named);
    }
    if (name.matches("refs/tags/(?!refs/).+")) {
      return find(client, model, name.split("/", 3)[2], true, arrived);
    }
    if (name.equals(MAIN) || digits) {
      Revision present = measured(client, model, name, arrived);
      if (name.equals(MAIN) || name.equals(present.commit())) {
        return present;
      }
      Snapshot now = present.snapshot(); // programs have pinned the digits of earlier releases
      if (name.equals(digits(client, now, file -> now.formerFingerprint(present.reader(), file)))) {
        return new Revision(name, now, present.reader(), null);
      }
    }
    throw new TensorholdException(
        "VERSION_UNKNOWN",
        "model \"%s\" has no version \"%s\"; if that was its present state, it has changed since: seal a version, and ask for that"
            .formatted(model.name(), name));
  }

  /** Forgets the present state of a model, since it turned out to be another. */
  void changed(ModelHandle model) {
    synchronized (states) {
      states.remove(List.of(model.id(), 0L));
    }
  }

  private Snapshot sealed(State state, ModelHandle edition, Version version, ByteBuffer entries) {
    synchronized (state) {
      Snapshot known = state.snapshot.get();
      if (known == null) {
        synchronized (version.hasCommit() || ModelHandleCache.isLarge(edition) ? decoding : state) {
          known = new Snapshot(edition, version.getId(), entries);
        }
        state.snapshot = new WeakReference<>(known);
      }
      return known;
    }
  }

  /** The present state with its digits: the cached one if it is named, or new enough. */
  private Revision measured(TensorholdClient client, ModelHandle model, String name, long arrived) {
    State present = state(model.id(), 0);
    Reader reader = client.reader(Duration.ZERO);
    Revision known = cached(present, reader, name, arrived);
    if (known != null) {
      return known;
    }
    synchronized (present.turn(client)) {
      known = cached(present, reader, name, arrived);
      return known != null ? known : look(client, model, reader, present);
    }
  }

  private @Nullable Revision cached(State present, Reader reader, String name, long arrived) {
    synchronized (present) {
      Snapshot known = present.snapshot.get();
      if (known == null || (present.lookedAt - arrived < 0 && !name.equals(present.commit))) {
        return null;
      }
      recent.keep(present.snapshot, known.heapBytes());
      return new Revision(present.commit, known, reader, null);
    }
  }

  private Revision look(TensorholdClient client, ModelHandle model, Reader reader, State present) {
    long began = System.nanoTime();
    Snapshot now = unsealed(model, reader);
    String commit = digits(client, now, file -> now.fingerprint(reader, file));
    synchronized (present) {
      Snapshot known = present.snapshot.get();
      if (known == null || began - present.lookedAt > 0) {
        if (known == null || !commit.equals(present.commit)) { // else downloads go on sharing it
          known = now;
          present.snapshot = new WeakReference<>(now);
          present.commit = commit;
        }
        present.lookedAt = began;
      }
      recent.keep(present.snapshot, known.heapBytes());
      return new Revision(present.commit, known, reader, null);
    }
  }

  private String digits(
      TensorholdClient client, Snapshot present, Function<ModelFile, String> fingerprint) {
    Hash hash = new Hash().add(cluster(client)).add(present.model().id());
    present.files().forEach((path, file) -> hash.add(path).add(fingerprint.apply(file)));
    return hash.hex(40);
  }

  private State state(long model, long version) {
    synchronized (states) {
      return states.computeIfAbsent(List.of(model, version), _ -> new State());
    }
  }

  private synchronized String cluster(TensorholdClient client) {
    String known = cluster;
    if (known == null) {
      known = client.map().getClusterId();
      cluster = known;
    }
    return known;
  }
}
