package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.ref.WeakReference;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The states of models as revisions of repositories. {@code main} is the present state, unless a
 * version is tagged so; a version has its name, and its tags. Each has 40 digits besides that stand
 * for nothing else, as a commit has: those of a version follow from its number, those of the
 * present state from its content.
 */
final class Revisions {
  /** The name of the present state, or a tag. */
  static final String MAIN = "main";

  /** A present state that was looked at is taken to be the present one for so long. */
  private static final Duration FRESH = Duration.ofSeconds(1);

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
      return version == null || !version.hasCommit()
          ? UploadedFile.getDefaultInstance()
          : listed.toBuilder().clearHead().clearTensors().build();
    }

    /** The hash that a file was uploaded with, or else one of its blocks' checksums. */
    String etag(ModelFile file) {
      String oid = FileHashes.oid(hashes(file));
      return oid.isEmpty() ? snapshot.etag(reader, file) : oid;
    }

    /** A file that is known to have a SHA-256, that of a path if it has; null if there is none. */
    @Nullable ModelFile withSha256(ByteString sha256, String path) {
      return snapshot.files().values().stream()
          .filter(file -> hashes(file).getSha256().equals(sha256))
          .max(Comparator.comparing(file -> file.name().equals(path)))
          .orElse(null);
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
  private final Handles handles;
  private @Nullable String cluster;

  private static final class State {
    /** Weak: those of models with many tensors don't all fit into the heap. */
    private WeakReference<@Nullable Snapshot> snapshot = new WeakReference<>(null);

    private String commit = "";
    private long lookedAt;
  }

  Revisions(Handles handles) {
    this.handles = handles;
  }

  /** The model of a repository. */
  ModelHandle model(TensorholdClient client, String id) {
    String plain = Repositories.name(id);
    if (!plain.equals(id) && !Console.caller(client).may(Permission.READ, id)) {
      return handles.model(client, plain); // a grant for bert is none for _/bert
    }
    try {
      return handles.model(client, id);
    } catch (TensorholdException e) {
      if (e.is(Reason.MODEL_UNKNOWN) && !plain.equals(id)) {
        return handles.model(client, plain);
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

  /** The 40 digits of a version. */
  String commit(TensorholdClient client, Version version) {
    return new Hash().add(cluster(client)).add(version.getModelId()).add(version.getId()).hex(40);
  }

  /** A version of a model. */
  Revision of(TensorholdClient client, ModelHandle model, Version version) {
    Snapshot snapshot = sealed(client, model, version);
    if (snapshot.model().id() != model.id()) {
      Lookup.count(snapshot.model());
    }
    Reader reader = client.versions(snapshot.model()).reader(version.getName());
    return new Revision(commit(client, version), snapshot, reader, version);
  }

  /** What main is, without the 40 digits of a present state, which take a look at all blocks. */
  Revision main(TensorholdClient client, ModelHandle model) {
    Version tagged = client.versions(model).tags().get(MAIN);
    return tagged == null ? present(client, model) : of(client, model, tagged);
  }

  /** The present state of a model, without those digits. */
  Revision present(TensorholdClient client, ModelHandle model) {
    Reader reader = client.reader(Duration.ZERO);
    return new Revision("", unsealed(model, reader), reader, null);
  }

  private Snapshot unsealed(ModelHandle model, Reader reader) {
    if (!Handles.isLarge(model)) {
      return new Snapshot(model, 0, reader);
    }
    synchronized (decoding) {
      return new Snapshot(model, 0, reader);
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
    if (!model.tables().isEmpty()) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "model \"%s\" has tables, whose rows no file of a repository has: see tensorhold export-table"
              .formatted(model.name()));
    }
    Map<String, Version> all = versions(client, model);
    Version named = all.get(name); // no name or tag can stand in for the digits of another
    if (named == null) {
      named = client.versions(model).tags().get(name);
    }
    if (named == null && !name.equals(MAIN)) {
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
    if (name.equals("refs/heads/" + MAIN) || name.matches("refs/tags/(?!refs/).+")) {
      return find(client, model, name.split("/", 3)[2]);
    }
    State present = state(model.id(), 0);
    Reader reader = client.reader(Duration.ZERO);
    synchronized (present) {
      Snapshot known = present.snapshot.get();
      boolean fresh = System.nanoTime() - present.lookedAt < FRESH.toNanos();
      if (known == null || (!fresh && !name.equals(present.commit))) {
        known = look(client, model, reader, present);
      }
      recent.keep(present.snapshot, known.heapBytes());
      if (name.equals(MAIN) || name.equals(present.commit)) {
        return new Revision(present.commit, known, reader, null);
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

  private Snapshot sealed(TensorholdClient client, ModelHandle model, Version version) {
    State state = state(version.getModelId(), version.getId());
    synchronized (state) {
      Snapshot known = state.snapshot.get();
      if (known == null) {
        synchronized (version.hasCommit() || Handles.isLarge(model) ? decoding : state) {
          ModelHandle edition = client.versions(model).model(version);
          Reader reader = client.versions(edition).reader(version.getName());
          known = new Snapshot(edition, version.getId(), reader);
        }
        state.snapshot = new WeakReference<>(known);
      }
      recent.keep(state.snapshot, known.heapBytes());
      return known;
    }
  }

  private Snapshot look(TensorholdClient client, ModelHandle model, Reader reader, State present) {
    Snapshot now = unsealed(model, reader);
    Hash hash = new Hash().add(cluster(client)).add(model.id());
    now.files().forEach((path, file) -> hash.add(path).add(now.etag(reader, file)));
    present.snapshot = new WeakReference<>(now);
    present.commit = hash.hex(40);
    present.lookedAt = System.nanoTime();
    return now;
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
