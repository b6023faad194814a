package io.tensorhold.http;

import com.fasterxml.jackson.core.JacksonException;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.protobuf.ByteString;
import io.netty.handler.codec.http.HttpHeaderNames;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import io.tensorhold.wire.VisibleText;
import io.tensorhold.wire.channel.RelayedClient;
import java.io.CharConversionException;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * What the Hugging Face Hub answers to those who write models. A client asks how to send each file,
 * sends the large ones by the links of git-lfs's batch API, and then the commit with the small
 * ones.
 */
final class HubUploads {
  /** A token of one byte can take 50 of the heap. These are enough for 8,000 files. */
  private static final StreamReadConstraints OF_TREES =
      CommitRequest.JSON.streamReadConstraints().rebuild().maxTokenCount(1 << 16).build();

  static final ObjectMapper JSON =
      new ObjectMapper(CommitRequest.JSON.rebuild().streamReadConstraints(OF_TREES).build())
          .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS);
  private static final List<String> BATCH = List.of("info", "lfs", "objects", "batch");
  private static final List<String> KINDS = List.of("preupload", "commit", "tag", "branch");
  private static final String LINKS = "uploads";

  /** What to say to calls below {@code /api/models/OWNER/NAME} that this server lacks. */
  private static final Map<String, String> LACKING =
      Map.of(
          "duplicate", "repositories are not duplicated here: use tensorhold fork",
          "discussions", "repositories have no discussions or pull requests here: commit to main",
          "lfs-files", "large files belong to their commits here: see tensorhold versions");

  /** Of a list of files: clients name 256 at a time, each with its first 512 bytes. */
  private static final int LIST_BYTES = 384 << 10;

  /** Of a request that names a repository. */
  private static final int NAMED_BYTES = 8 << 10;

  /** A link keeps its caller's token. Those of a cluster are far shorter; others count as none. */
  private static final int TOKEN_CHARS = 256;

  private final Callers callers;
  private final Revisions revisions;
  private final Spool spool;
  private final Committer committer;
  private final HashChecks checks;
  private final HttpLimits limits;

  /** Tags that are being created, each with the name of its model. */
  private final Set<List<String>> tagging = ConcurrentHashMap.newKeySet();

  /** Answers a request of a caller who has shown a token, if that is needed. */
  interface Change {
    void answer(TensorholdClient client) throws IOException;
  }

  HubUploads(
      Callers callers, Revisions revisions, FileHashes hashes, Spool spool, HttpLimits limits) {
    this.callers = callers;
    this.revisions = revisions;
    this.spool = spool;
    this.committer = new Committer(revisions, hashes, spool);
    this.checks = hashes.checks;
    this.limits = limits;
  }

  /** Takes a large file, if the request has one. Clients show its link, and no token. */
  boolean receive(Exchange exchange) throws IOException {
    List<String> path = exchange.path();
    if (!exchange.is(HttpMethod.PUT) || path.size() != 2 || !path.getFirst().equals(LINKS)) {
      return false;
    }
    try (var _ = exchange.take(limits.uploads, "files are being received")) {
      spool.receive(path.get(1), exchange::body);
    }
    Answers.json(exchange, Map.of());
    return true;
  }

  /** What answers a request; null if it is not for this. */
  @Nullable Change route(Exchange exchange) {
    Change change = find(exchange);
    return change == null
        ? null
        : client -> {
          try {
            change.answer(client);
          } catch (JacksonException e) {
            throw new TensorholdException("REQUEST_INVALID", "the body: " + e.getOriginalMessage());
          } catch (CharConversionException e) {
            throw new TensorholdException("REQUEST_INVALID", "the body: " + e.getMessage());
          }
        };
  }

  private @Nullable Change find(Exchange exchange) {
    List<String> path = exchange.path();
    int n = path.size();
    boolean ofModel = n >= 5 && path.subList(0, 2).equals(List.of("api", "models"));
    if (ofModel
        && n <= 6
        && !HubListings.KINDS.contains(path.get(3))
        && path.get(n - 2).equals("xet-write-token")) {
      return _ -> refuseXet(exchange);
    }
    if (ofModel
        && n == 5
        && !HubListings.KINDS.contains(path.get(3))
        && LACKING.containsKey(path.getLast())) {
      return lacking(LACKING.get(path.getLast()));
    }
    boolean post = exchange.is(HttpMethod.POST);
    if (post && ofModel && path.get(n - 2).equals("super-squash")) {
      return lacking("commits are not squashed here: delete old ones with tensorhold rm");
    }
    if (exchange.is(HttpMethod.PUT) && exchange.rawPath().matches("/api/models/.+/settings")) {
      return lacking("repositories have no settings here: see tensorhold access for who may read");
    }
    if (!post && !exchange.is(HttpMethod.DELETE)) {
      return null;
    }
    if (ofModel && KINDS.contains(path.get(n - 2))) {
      String id = String.join("/", path.subList(2, n - 2));
      String kind = path.get(n - 2);
      return kind.equals("commit")
          ? client -> commit(client, exchange, committable(client, exchange, id))
          : writing(exchange, id, (client, model) -> change(client, exchange, model, kind));
    }
    if (post && n > 4 && path.subList(n - 4, n).equals(BATCH) && path.get(n - 5).endsWith(".git")) {
      String id = String.join("/", path.subList(0, n - 4)).replaceFirst("\\.git$", "");
      return writing(exchange, id, (client, model) -> links(client, exchange, model));
    }
    return switch ((post ? "POST " : "DELETE ") + exchange.rawPath()) {
      case "POST /api/repos/create" -> client -> create(client, exchange);
      case "DELETE /api/repos/delete" -> client -> delete(client, exchange);
      case "POST /api/validate-yaml" -> _ -> acceptCard(exchange);
      case "POST /api/repos/move" -> lacking("repositories are not moved here: use tensorhold mv");
      default -> null;
    };
  }

  /**
   * Refuses a call of the Hub that this server lacks. Clients take 404 for a missing repository.
   */
  private static Change lacking(String message) {
    return _ -> {
      throw new TensorholdException("REQUEST_INVALID", message);
    };
  }

  private interface OfModel {
    void answer(TensorholdClient client, ModelHandle model) throws IOException;
  }

  /**
   * Answers a request with a short body. It holds no description while it waits for its turn or the
   * body, and is then a {@link Lookup} of its own.
   */
  private Change writing(Exchange exchange, String id, OfModel change) {
    return client -> {
      String name = writable(client, id).name();
      try (var _ = turn(client, exchange)) {
        var _ = exchange.wholeBody(LIST_BYTES);
        exchange.lookUp(() -> change.answer(client, revisions.model(client, name)));
      }
    };
  }

  /** Only who may upload gets one of the few turns that uploads have. */
  private ModelHandle writable(TensorholdClient client, String id) {
    ModelHandle model = revisions.model(client, id);
    if (!Repositories.isWritable(client, model.name())) {
      // What a commit begins with: the cluster refuses it, and its audit log says so.
      var _ = client.create(ModelSpec.newBuilder().setName(model.name()).build());
    }
    if (!id.contains("/")) {
      requireNoNamesake(client, id);
    }
    return model;
  }

  /** Repositories are created and deleted with the caller as their owner, if none is named. */
  private void requireNoNamesake(TensorholdClient client, String id) {
    String own = Repositories.owner(client) + "/" + id;
    try {
      if (revisions.model(client, own).name().equals(id)) {
        return;
      }
    } catch (TensorholdException e) {
      if (e.is(Reason.MODEL_UNKNOWN) || e.is(Reason.PERMISSION_DENIED)) {
        return;
      }
      throw e;
    }
    throw new TensorholdException(
        "NAME_INVALID",
        "%s can mean two repositories: name %s or %s".formatted(id, own, Repositories.id(id)));
  }

  private Exchange.Taken turn(TensorholdClient client, Exchange exchange) {
    String what = "uploads are being prepared or committed";
    var who = client.access().whoAmI();
    return who.getEnforced()
        ? exchange.take(limits.changes, who.getIdentity().getName(), what)
        : exchange.take(limits.changes, what);
  }

  /** A check that the token of a request still allows uploads; it may outlive the request. */
  private Runnable stillWritable(Exchange exchange, String model) {
    String token = exchange.token().length() > TOKEN_CHARS ? "" : exchange.token();
    return () -> {
      Callers.Caller caller = callers.begin(token);
      try {
        if (!Repositories.isWritable(caller.client, model)) {
          throw new TensorholdException(
              "PERMISSION_DENIED",
              ("the token that began this upload may no longer manage \"%s\": begin again with one"
                      + " that may")
                  .formatted(model));
        }
      } finally {
        callers.end(caller);
      }
    };
  }

  /** A page of another site can send forms and text without asking, but no JSON. */
  private static void requireJson(Exchange exchange) {
    String type = String.valueOf(exchange.header(HttpHeaderNames.CONTENT_TYPE));
    if (!type.matches("application/[\\w.+-]*json *(;.*)?")) {
      throw new TensorholdException(
          "REQUEST_INVALID", "Content-Type: value=%s allowed=one of JSON".formatted(type));
    }
  }

  private static JsonNode json(Exchange exchange) throws IOException {
    requireJson(exchange);
    return JSON.readTree(exchange.wholeBody(LIST_BYTES));
  }

  /** Clients that have hf_xet installed take no other way for large files, whatever they hear. */
  private static void refuseXet(Exchange exchange) throws IOException {
    Answers.refuse(
        exchange,
        HttpResponseStatus.BAD_REQUEST,
        "REQUEST_INVALID",
        "this server takes large files by git-lfs, not by Xet: set HF_HUB_DISABLE_XET=1");
  }

  /** Any card is stored as it is, so this one is not read. */
  private static void acceptCard(Exchange exchange) throws IOException {
    Answers.json(exchange, Map.of("errors", List.of(), "warnings", List.of()));
  }

  /** The repository that a body names. */
  private static String named(TensorholdClient client, Exchange exchange) throws IOException {
    requireJson(exchange);
    JsonNode body = JSON.readTree(exchange.wholeBody(NAMED_BYTES));
    String type = body.path("type").asText("model");
    if (!type.equals("model") || body.path("name").asText("").isEmpty()) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "a repository needs a name; type: value=%s allowed=model".formatted(type));
    }
    if (!body.path("files").isEmpty()) {
      throw new TensorholdException(
          "REQUEST_INVALID", "files: allowed=none; create the repository, then commit them");
    }
    String owner = body.path("organization").asText("");
    return (owner.isEmpty() ? Repositories.owner(client) : owner)
        + "/"
        + body.path("name").asText();
  }

  private static void create(TensorholdClient client, Exchange exchange) throws IOException {
    String id = named(client, exchange);
    requireAddressable(id);
    if (id.startsWith("resolve/")
        || id.startsWith("commit/")
        || id.equals("api/models")
        || id.endsWith("/resolve")
        || id.endsWith("/commit")
        || id.endsWith("/xet-write-token")
        || HubListings.KINDS.stream().anyMatch(k -> id.endsWith("/" + k))) {
      throw new TensorholdException(
          "NAME_INVALID", "%s has a word of the Hub's URLs: choose another name".formatted(id));
    }
    Map<String, String> answer = new HashMap<>(Map.of("name", id, "url", exchange.url("/" + id)));
    try {
      var _ = client.create(ModelSpec.newBuilder().setName(Repositories.name(id)).build());
      Answers.json(exchange, answer);
    } catch (TensorholdException e) {
      if (!e.is(Reason.MODEL_EXISTS)) {
        throw e;
      }
      answer.put("error", String.valueOf(e.getMessage())); // exist_ok=True goes on with the URL
      Answers.json(exchange, HttpResponseStatus.CONFLICT, answer);
    }
  }

  /** Clients and proxies resolve dots in a path, and would ask for something else. */
  private static void requireAddressable(String name) {
    if (Stream.of(name.split("/", -1)).anyMatch(part -> part.equals(".") || part.equals(".."))
        || !StandardCharsets.UTF_8.newEncoder().canEncode(name)) {
      throw new TensorholdException(
          "NAME_INVALID",
          "%s can't be a part of a URL: choose a name of whole characters, without the parts . and .."
              .formatted(VisibleText.quote(name)));
    }
  }

  private void delete(TensorholdClient client, Exchange exchange) throws IOException {
    String name = revisions.model(client, named(client, exchange)).name();
    client.delete(name, false);
    spool.forget(name);
    Answers.json(exchange, Map.of());
  }

  private void change(TensorholdClient client, Exchange exchange, ModelHandle model, String kind)
      throws IOException {
    if (kind.equals("tag")) {
      tag(client, exchange, model, exchange.path().getLast());
      return;
    }
    requireMain(exchange, model);
    if (kind.equals("preupload")) {
      modes(client, exchange, model);
    } else {
      conflict(exchange, "the branch main exists");
    }
  }

  /** The name of a model, if the request may commit to it. */
  private String committable(TensorholdClient client, Exchange exchange, String id) {
    ModelHandle model = writable(client, id);
    requireMain(exchange, model);
    return model.name();
  }

  private static void requireMain(Exchange exchange, ModelHandle model) {
    if (!Set.of(Revisions.MAIN, "refs/heads/" + Revisions.MAIN).contains(exchange.path().getLast())
        || exchange.asks("create_pr")
        || !exchange.is(HttpMethod.POST)) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "models have one branch, main, and no pull requests: commit there and tag the commit,"
              + " or upload under another name");
    }
    Committer.requireFiles(model);
  }

  private static void conflict(Exchange exchange, String message) throws IOException {
    Answers.refuse(exchange, HttpResponseStatus.CONFLICT, "VERSION_EXISTS", message);
  }

  private void tag(TensorholdClient client, Exchange exchange, ModelHandle model, String revision)
      throws IOException {
    ModelVersions versions = client.versions(model);
    boolean deletes = exchange.is(HttpMethod.DELETE);
    String tag = deletes ? revision : json(exchange).path("tag").asText("");
    if (tag.equals(Revisions.MAIN)
        || (!deletes && tag.matches("\\p{XDigit}{40}|refs/heads/main|refs/tags/.*"))) {
      throw new TensorholdException(
          "NAME_INVALID",
          "%s is a branch, a reference or a commit, and no name of a tag".formatted(tag));
    }
    if (deletes) {
      versions.deleteTag(tag);
    } else {
      requireAddressable(tag);
      Revisions.requireSafe(tag);
      if (tag.equals(LoadTags.UNFINISHED)) {
        throw new TensorholdException(
            "NAME_INVALID",
            "loads keep the tag %s for themselves: take another name".formatted(tag));
      }
      Version version = revisions.find(client, model, revision).version();
      if (version == null) {
        throw new TensorholdException(
            "REQUEST_INVALID",
            "%s of \"%s\" is no version yet: seal one".formatted(revision, model.name()));
      }
      if (!createTag(model, versions, version, tag)) {
        conflict(
            exchange, "a tag or version %s exists: delete it, or take another name".formatted(tag));
        return;
      }
    }
    Answers.json(exchange, Map.of());
  }

  /** False if the name is taken. The catalog would move a tag that two requests create at once. */
  private boolean createTag(
      ModelHandle model, ModelVersions versions, Version version, String tag) {
    List<String> key = List.of(model.name(), tag);
    if (!tagging.add(key)) {
      return false;
    }
    try {
      if (versions.tags().containsKey(tag)
          || versions.list().stream().anyMatch(one -> one.getName().equals(tag))) {
        return false;
      }
      versions.tag(version.getName(), tag);
      return true;
    } finally {
      tagging.remove(key);
    }
  }

  /** The commit that main is; null if it is none, or one of a model that was loaded. */
  private @Nullable Revision uploaded(TensorholdClient client, ModelHandle model) {
    Version main = client.versions(model).tags().get(Revisions.MAIN);
    return main == null || !main.hasCommit() ? null : revisions.of(client, model, main);
  }

  /**
   * Whether and how each file is to be sent. Clients are not told the hash of what is there: they
   * would leave an unchanged file out of their commit, though that or an earlier one may delete or
   * replace it. Large files that are there get no link.
   */
  private void modes(TensorholdClient client, Exchange exchange, ModelHandle model)
      throws IOException {
    List<Map<String, Object>> files = new ArrayList<>();
    JsonNode body = json(exchange);
    GitIgnore ignore =
        body.hasNonNull("gitIgnore")
            ? new GitIgnore(body.get("gitIgnore").asText())
            : GitIgnore.of(revisions.main(client, model));
    List<String> paths = new ArrayList<>();
    for (JsonNode asked : body.path("files")) {
      paths.add(CommitRequest.checked(asked.path("path").asText("")));
    }
    Set<String> ignored = ignore.ignored(paths);
    for (JsonNode asked : body.path("files")) {
      String path = asked.path("path").asText();
      String mode = asked.path("size").asLong() > FileHashes.GIT_BYTES ? "lfs" : "regular";
      files.add(Map.of("path", path, "uploadMode", mode, "shouldIgnore", ignored.contains(path)));
    }
    Answers.json(exchange, Map.of("files", files));
  }

  /** A link for each large file that is neither in the spool nor in the repository. */
  private void links(TensorholdClient client, Exchange exchange, ModelHandle model)
      throws IOException {
    JsonNode body = json(exchange);
    if (!body.path("operation").asText("").equals("upload")) {
      throw new TensorholdException("REQUEST_INVALID", "operation: allowed=upload");
    }
    Revision main = uploaded(client, model);
    List<Map<String, Object>> objects = new ArrayList<>();
    var who = client.access().whoAmI();
    Object identity = who.getEnforced() ? who.getIdentity().getName() : exchange.client();
    List<Runnable> linking = new ArrayList<>();
    Runnable check = stillWritable(exchange, model.name());
    long all = 0;
    for (JsonNode asked : body.path("objects")) {
      ByteString sha256 = Hash.sha256(asked.path("oid").asText(""));
      long bytes = asked.path("size").asLong();
      Map<String, Object> object = new HashMap<>(Map.of("oid", Hash.hex(sha256), "size", bytes));
      Spool.Key key = new Spool.Key(model.name(), sha256);
      if (!spool.has(key) && (main == null || !has(main, sha256))) {
        all += Math.clamp(bytes, 0, Long.MAX_VALUE / 2);
        spool.requireSpace(all);
        linking.add(
            () -> {
              String link = "/" + LINKS + "/" + spool.link(key, bytes, identity, check);
              object.put("actions", Map.of("upload", Map.of("href", exchange.url(link))));
            });
      }
      objects.add(object);
    }
    linking.forEach(Runnable::run); // once all have space: a link keeps earlier files here
    Answers.json(exchange, Map.of("transfer", "basic", "objects", objects));
  }

  /** Whether a large file need not be sent: no hash of a revision counts if one is false. */
  private boolean has(Revision revision, ByteString sha256) {
    return revision.withSha256(sha256, "") != null
        && revision.snapshot().files().values().stream()
            .noneMatch(file -> checks.isKnownFalse(revision, file));
  }

  private void commit(TensorholdClient client, Exchange exchange, String name) throws IOException {
    requireJson(exchange);
    try (var _ = turn(client, exchange);
        CommitRequest request = new CommitRequest(spool, name)) {
      Runnable check = stillWritable(exchange, name);
      request.read(new PermittedBody(exchange.body(Long.MAX_VALUE), check, System::nanoTime));
      request.awaitedWhile(exchange.watchConnection());
      String from = exchange.from();
      Version version =
          PlatformThreads.call(
              "http-commit",
              () -> RelayedClient.calling(from, () -> committed(client, name, request)));
      String commit = revisions.commit(client, version);
      request.committed();
      String url = exchange.url("/" + Repositories.id(name) + "/commit/" + commit);
      Answers.json(exchange, Map.of("success", true, "commitOid", commit, "commitUrl", url));
    } catch (UncheckedIOException e) {
      throw e.getCause();
    }
  }

  private Version committed(TensorholdClient client, String name, CommitRequest request) {
    try {
      return committer.commit(client, name, request);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new UncheckedIOException(new InterruptedIOException("the server stops"));
    }
  }
}
