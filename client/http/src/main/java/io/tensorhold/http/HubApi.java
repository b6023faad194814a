package io.tensorhold.http;

import io.netty.channel.ChannelFuture;
import io.netty.handler.codec.http.HttpHeaderNames;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.http.Snapshot.LocalBytes;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.server.app.HttpListener;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * What the Hugging Face Hub answers to those who read models, in the same forms: a model is a
 * repository, a version a revision.
 */
final class HubApi {
  /** Until a download asks the cluster again, which checks the rights of its caller. */
  private static final long ALLOWED_NANOS = 1_000_000_000;

  /** Files that the answer for a missing one names. */
  private static final int NAMED_FILES = 20;

  private final HttpLimits limits;
  private final Revisions revisions;
  private final HubListings listings;
  private final DownloadBuffers memory;
  private final HttpListener.Blocks blocks;
  private final HashChecks checks;

  /**
   * Answers from a cluster.
   *
   * @param blocks of this server, which are sent from where they lie
   */
  HubApi(Revisions revisions, FileHashes hashes, HttpListener.Blocks blocks, HttpLimits limits) {
    this.revisions = revisions;
    this.listings = new HubListings(revisions, hashes);
    this.checks = hashes.checks;
    this.blocks = blocks;
    this.limits = limits;
    this.memory = new DownloadBuffers(limits);
  }

  /** Answers a request if it is one of the Hub's. */
  boolean handle(TensorholdClient client, Exchange exchange) throws IOException {
    List<String> path = exchange.path();
    int resolve = path.indexOf("resolve");
    if (path.size() >= 2 && path.getFirst().equals("api") && path.get(1).equals("models")) {
      if (onlyReads(exchange)) {
        listings.answer(client, exchange, path.subList(2, path.size()));
      }
    } else if (exchange.rawPath().equals("/api/whoami-v2")) {
      Answers.json(exchange, caller(client));
    } else if (resolve > 0 && path.size() > resolve + 2) {
      if (onlyReads(exchange)) {
        ModelHandle model = revisions.model(client, String.join("/", path.subList(0, resolve)));
        String file = String.join("/", path.subList(resolve + 2, path.size()));
        file(client, exchange, model, path.get(resolve + 1), file);
      }
    } else if (exchange.rawPath().matches("/api/(datasets|spaces)/.+")) {
      throw new TensorholdException("MODEL_UNKNOWN", "this server has no datasets or spaces");
    } else {
      return false;
    }
    return true;
  }

  /** Refuses a request that asks for a change, which 200 would seem to confirm. */
  private static boolean onlyReads(Exchange exchange) throws IOException {
    if (exchange.is(HttpMethod.GET)
        || exchange.is(HttpMethod.HEAD)
        || (exchange.is(HttpMethod.POST) && exchange.path().contains("paths-info"))) {
      return true;
    }
    exchange.set(HttpHeaderNames.ALLOW, "GET, HEAD");
    Answers.refuse(
        exchange,
        HttpResponseStatus.METHOD_NOT_ALLOWED,
        "REQUEST_INVALID",
        "the method: value=%s allowed=GET, HEAD; files are changed by commits"
            .formatted(exchange.method()));
    return false;
  }

  private static Map<String, Object> caller(TensorholdClient client) {
    String name = Repositories.owner(client);
    if (name.isEmpty()) {
      throw new TensorholdException("UNAUTHENTICATED", "this cluster does not know the token");
    }
    Map<String, String> token = Map.of("displayName", name, "role", "fineGrained");
    return Map.of(
        "type",
        "user",
        "name",
        name,
        "fullname",
        name,
        "orgs",
        List.of(),
        "auth",
        Map.of("type", "access_token", "accessToken", token));
  }

  private void file(
      TensorholdClient client, Exchange exchange, ModelHandle model, String revision, String path)
      throws IOException {
    Revision found = revisions.find(client, model, revision, exchange.arrived());
    exchange.set("X-Repo-Commit", found.commit());
    ModelFile file = found.snapshot().files().get(path);
    if (file == null) {
      Answers.refuse(
          exchange,
          HttpResponseStatus.NOT_FOUND,
          "EntryNotFound",
          "model \"%s\" has no file %s; it has %s"
              .formatted(model.name(), path, someOf(found.snapshot().files().keySet())));
      return;
    }
    if (!revision.equals(found.commit())) {
      // What follows is then of one state, however long it takes.
      String[] parts = exchange.rawPath().replaceFirst("^/", "").split("/", -1);
      parts[exchange.path().indexOf("resolve") + 1] = found.commit();
      String pinned = exchange.prefixed("/" + String.join("/", parts));
      // What begins with two slashes would be another host.
      exchange.set(HttpHeaderNames.LOCATION, pinned.replaceFirst("^//", "/%2F"));
      exchange.send(HttpResponseStatus.TEMPORARY_REDIRECT, "text/plain", new byte[0]);
      return;
    }
    String etag = '"' + found.etag(file) + '"';
    exchange.set(HttpHeaderNames.ETAG, etag);
    exchange.set(HttpHeaderNames.ACCEPT_RANGES, "bytes");
    if (isListed(etag, exchange.header(HttpHeaderNames.IF_NONE_MATCH))) {
      exchange.set(HttpHeaderNames.CONTENT_LENGTH, file.bytes()); // caches may store it
      exchange.begin(HttpResponseStatus.NOT_MODIFIED);
      exchange.end(0);
      return;
    }
    String same = exchange.header(HttpHeaderNames.IF_RANGE);
    Range asked =
        same == null || same.equals(etag)
            ? Range.of(exchange.header(HttpHeaderNames.RANGE), file.bytes())
            : null;
    if (asked != null && asked.empty()) {
      exchange.set(HttpHeaderNames.CONTENT_RANGE, "bytes */" + file.bytes());
      exchange.send(HttpResponseStatus.REQUESTED_RANGE_NOT_SATISFIABLE, "text/plain", new byte[0]);
      return;
    }
    Range sent = asked == null ? new Range(0, file.bytes()) : asked;
    HashChecks.Check check = checks.begin(found, file, sent);
    if (asked != null) {
      exchange.set(
          HttpHeaderNames.CONTENT_RANGE,
          "bytes %s-%s/%s".formatted(sent.begin(), sent.end() - 1, file.bytes()));
    }
    exchange.set(HttpHeaderNames.CONTENT_TYPE, type(path));
    exchange.set(HttpHeaderNames.CONTENT_LENGTH, sent.end() - sent.begin());
    HttpResponseStatus status =
        asked == null ? HttpResponseStatus.OK : HttpResponseStatus.PARTIAL_CONTENT;
    try {
      send(client, exchange, status, found, file, sent, check);
    } catch (TensorholdException e) {
      if (e.reason().equals("VERSION_UNKNOWN")) {
        revisions.changed(found.snapshot().model()); // `model` need not stay on the heap
      }
      throw e;
    }
  }

  /** Whether {@code If-None-Match} has a quoted ETag: alone or in a list, weak or not. */
  static boolean isListed(String etag, @Nullable String header) {
    return header != null && (header.equals("*") || header.contains(etag));
  }

  private static String someOf(Set<String> files) {
    int more = files.size() - NAMED_FILES;
    return files.stream().limit(NAMED_FILES).toList() + (more > 0 ? " and " + more + " more" : "");
  }

  private static String type(String path) {
    return path.endsWith(".json") ? "application/json" : "application/octet-stream";
  }

  /** Sends one piece while the next is read. */
  private void send(
      TensorholdClient client,
      Exchange exchange,
      HttpResponseStatus status,
      Revision found,
      ModelFile file,
      Range range,
      HashChecks.@Nullable Check check)
      throws IOException {
    if (exchange.is(HttpMethod.HEAD) || range.empty()) {
      exchange.begin(status);
      exchange.end(0);
      return;
    }
    Identity caller = client.access().whoAmI().getIdentity();
    Object holder = List.of(exchange.client(), caller.getName()); // a proxy has many identities
    boolean paced = isPaced(caller);
    long asked = System.nanoTime();
    exchange.rest();
    try (var _ = hold(holder, found.snapshot());
        DownloadBuffers.Sending pieces = memory.begin(holder)) {
      long end;
      for (long at = range.begin(); at < range.end(); at = end) {
        DownloadBuffers.Piece piece = pieces.next();
        end = at + Math.min(file.piece(at, piece.capacity()), range.end() - at);
        if (check != null && check.comesFirst() && end - at < file.bytes()) {
          checkWhole(exchange, found, file, check, piece);
          check = null;
        }
        boolean allowed = !paced && System.nanoTime() - asked < ALLOWED_NANOS;
        LocalBytes localBytes = allowed ? found.snapshot().localBytes(blocks, file, at, end) : null;
        ChannelFuture sent;
        if (localBytes != null && piece.isLarge() && check == null) {
          begin(exchange, status);
          sent = exchange.piece(localBytes.bytes().toArray(ByteBuffer[]::new));
          var _ = sent.addListener(done -> localBytes.frame().close());
        } else {
          ByteBuffer read = piece.memory((int) (end - at));
          if (localBytes != null) {
            localBytes.copyTo(read);
          } else {
            try (var _ = exchange.reading()) {
              found.snapshot().read(found.reader(), file, at, read);
            }
            if (!allowed && !paced) {
              paced = isPaced(client.access().whoAmI().getIdentity());
            }
            asked = allowed ? asked : System.nanoTime();
          }
          read.flip();
          if (check != null) {
            check.accept(read);
          }
          begin(exchange, status);
          sent = exchange.piece(read);
        }
        piece.sending(sent, end - at);
      }
      exchange.end(0);
    }
  }

  private static void checkWhole(
      Exchange exchange,
      Revision found,
      ModelFile file,
      HashChecks.Check check,
      DownloadBuffers.Piece piece)
      throws IOException {
    for (long at = 0; at < file.bytes(); ) {
      ByteBuffer read = piece.memory(file.piece(at, piece.capacity()));
      try (var _ = exchange.reading()) {
        found.snapshot().read(found.reader(), file, at, read);
      }
      check.accept(read.flip());
      at += read.limit();
    }
  }

  /** Only blocks that are pulled count against a rate, not those that are sent where they lie. */
  private static boolean isPaced(Identity caller) {
    return caller.getLimits().getBytesPerSecond() > 0;
  }

  private Exchange.Taken hold(Object holder, Snapshot snapshot) {
    Exchange.Taken held = limits.descriptions.hold(holder, snapshot);
    if (held == null) {
      throw HeldDescriptions.busy();
    }
    return held;
  }

  private static void begin(Exchange exchange, HttpResponseStatus status) {
    if (!exchange.answered()) {
      exchange.begin(status);
    }
  }
}
