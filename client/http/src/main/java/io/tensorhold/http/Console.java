package io.tensorhold.http;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.JsonSerializable;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.jsontype.TypeSerializer;
import com.google.protobuf.MessageOrBuilder;
import com.google.protobuf.util.JsonFormat;
import io.netty.handler.codec.http.HttpHeaderNames;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.TrainingView;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.WhoAmIResponse;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.catalog.Principal;
import java.io.IOException;
import java.io.InputStream;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;

/** Pages for a browser, and the figures that they show, in JSON with the protocol's names. */
final class Console {
  /** Files of the pages, by path, with their types. */
  private static final Map<String, String> FILES =
      Map.of(
          "console.html", "text/html; charset=utf-8",
          "console.css", "text/css; charset=utf-8",
          "console.js", "text/javascript; charset=utf-8",
          "models.js", "text/javascript; charset=utf-8",
          "parts.js", "text/javascript; charset=utf-8",
          "training.js", "text/javascript; charset=utf-8",
          "charts.js", "text/javascript; charset=utf-8");

  /** Nothing is loaded from elsewhere, and no other site shows the console inside its own. */
  private static final String POLICY =
      "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:;"
          + " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

  private static final JsonFormat.Printer PRINTER =
      JsonFormat.printer()
          .alwaysPrintFieldsWithNoPresence()
          .preservingProtoFieldNames()
          .omittingInsignificantWhitespace();

  /** For so long, a model is taken to have the same name. */
  private static final long NAME_NANOS = 10_000_000_000L;

  private record Name(String text, long nanos) {}

  /** Models that have had workers: listing all models for each look would cost too much. */
  private final Map<Long, Name> names = new ConcurrentHashMap<>();

  /**
   * A scan keeps its turn to its end, also without a client: an address has two, the rest don't
   * wait.
   */
  private final Shares scans = new Shares(4);

  private final ModelHandleCache handles;
  private final ConsoleModels models;

  Console(ModelHandleCache handles, Revisions revisions) {
    this.handles = handles;
    this.models = new ConsoleModels(handles, revisions);
  }

  /** Answers with one of the pages' files, which say nothing of the cluster. */
  boolean file(Exchange exchange) throws IOException {
    String name =
        exchange.path().getFirst().isEmpty() ? "console.html" : exchange.path().getFirst();
    if (exchange.path().size() > 1 || !FILES.containsKey(name)) {
      return false;
    }
    file(exchange, name);
    return true;
  }

  /** Answers a request for figures, or for a change. */
  boolean handle(TensorholdClient client, Exchange exchange) throws IOException {
    List<String> path = exchange.path();
    return path.size() == 2
        && path.getFirst().equals("console")
        && answer(client, exchange, path.get(1));
  }

  private static void file(Exchange exchange, String name) throws IOException {
    exchange.set("Content-Security-Policy", POLICY);
    exchange.set("Referrer-Policy", "no-referrer");
    exchange.set(HttpHeaderNames.CACHE_CONTROL, "no-cache");
    try (InputStream content = Objects.requireNonNull(Console.class.getResourceAsStream(name))) {
      exchange.send(
          HttpResponseStatus.OK, Objects.requireNonNull(FILES.get(name)), content.readAllBytes());
    }
  }

  private boolean answer(TensorholdClient client, Exchange exchange, String what)
      throws IOException {
    switch (what) {
      case "cluster" -> Answers.json(exchange, cluster(client));
      case "models" -> Answers.json(exchange, ConsoleModels.page(client, exchange));
      case "model" -> Answers.json(exchange, models.model(client, exchange));
      case "training" -> Answers.json(exchange, training(client));
      case "tensor" -> Answers.json(exchange, models.tensor(client, exchange));
      case "table" -> Answers.json(exchange, table(client, exchange));
      case "sharing" -> Answers.json(exchange, models.sharing(client, exchange));
      case "do" -> manage(client, exchange);
      default -> {
        return false;
      }
    }
    return true;
  }

  private JsonSerializable table(TensorholdClient client, Exchange exchange) {
    ModelHandle model = handles.model(client, exchange.value("model"));
    if (!scans.take(exchange.client(), 1)) {
      throw new TensorholdException(
          "UNAVAILABLE", "other tables are being scanned: try again later");
    }
    try {
      return raw(client.scan(model.table(exchange.value("table"))).summary());
    } finally {
      scans.free(exchange.client(), 1);
    }
  }

  /** A message as JSON. It is printed while the answer is written, and not kept. */
  static JsonSerializable raw(MessageOrBuilder message) {
    return new JsonSerializable.Base() {
      @Override
      public void serialize(JsonGenerator json, SerializerProvider unused) throws IOException {
        json.writeRawValue(PRINTER.print(message));
      }

      @Override
      public void serializeWithType(
          JsonGenerator json, SerializerProvider provider, TypeSerializer unused)
          throws IOException {
        serialize(json, provider);
      }
    };
  }

  private static Map<String, Object> cluster(TensorholdClient client) {
    Map<String, Object> servers = new LinkedHashMap<>();
    client.status(false).forEach((id, status) -> servers.put(id, raw(status)));
    return Map.of(
        "map", raw(client.map()),
        "servers", servers,
        "unix_ms", System.currentTimeMillis(),
        "operates", caller(client).operates());
  }

  /** The caller as the cluster knows it; one that may do everything without access control. */
  static Principal caller(TensorholdClient client) {
    WhoAmIResponse who = client.access().whoAmI();
    Identity known = who.getIdentity();
    return who.getEnforced()
        ? new Principal(known.getName(), known.getGrantsList())
        : Principal.unlimited(known.getName());
  }

  private Map<String, Object> training(TensorholdClient client) {
    TrainingView view = client.training(null);
    Collection<ServerStatus> servers = client.status(false).values();
    return Map.of(
        "sessions", view.sessions().stream().map(Console::raw).toList(),
        "shards", view.shards().stream().map(Console::raw).toList(),
        "models", names(client, view),
        "pushed_bytes", servers.stream().mapToLong(ServerStatus::getPushedBytes).sum(),
        "decoded_bytes", servers.stream().mapToLong(ServerStatus::getPushedDecodedBytes).sum(),
        "unix_ms", System.currentTimeMillis());
  }

  /** Names of the models that have workers, by id. */
  private Map<String, String> names(TensorholdClient client, TrainingView view) {
    Set<Long> trained =
        view.sessions().stream().map(WorkerSession::getModelId).collect(Collectors.toSet());
    long now = System.nanoTime();
    if (trained.stream()
        .map(names::get)
        .anyMatch(one -> one == null || now - one.nanos > NAME_NANOS)) {
      client.list("", false).stream()
          .filter(model -> trained.contains(model.getId()))
          .forEach(model -> names.put(model.getId(), new Name(model.getName(), now)));
    }
    Map<String, String> found = new TreeMap<>();
    names.forEach((id, name) -> found.put(String.valueOf(id), name.text));
    found.keySet().retainAll(trained.stream().map(String::valueOf).toList());
    return found;
  }

  /** Changes something. A page of another site can't ask for it: it may not set the header. */
  private void manage(TensorholdClient client, Exchange exchange) throws IOException {
    if (!exchange.is(HttpMethod.POST) || exchange.header("X-Tensorhold-Console") == null) {
      Answers.refuse(
          exchange,
          HttpResponseStatus.FORBIDDEN,
          "REQUEST_INVALID",
          "changes are made by the console's own pages");
      return;
    }
    String model = exchange.value("model");
    switch (exchange.value("action")) {
      case "seal" -> client.versions(handles.model(client, model)).seal(exchange.value("version"));
      case "delete-version" ->
          client.versions(handles.model(client, model)).delete(exchange.value("version"));
      case "delete" -> client.delete(model, false);
      case "drain" -> client.drainServer(exchange.value("server"), false);
      case "stay" -> client.drainServer(exchange.value("server"), true);
      default ->
          throw new TensorholdException(
              "REQUEST_INVALID", "action: value=\"%s\"".formatted(exchange.value("action")));
    }
    Answers.json(exchange, Map.of());
  }
}
