package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.SharedBytes;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.ElementSummary;
import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.ListModelsResponse.Entry;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.Version;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
import java.util.stream.Stream;

/** What the console shows of models. */
final class ConsoleModels {
  /** Models that a page lists at most. */
  private static final int PAGE = 100;

  /** Tensors, versions and forks that a page lists at most. */
  private static final int LISTED = 500;

  /** Blocks that are read at most for the figures of a tensor, evenly spread. */
  private static final int READ_BLOCKS = 64;

  private final ModelHandleCache handles;
  private final Revisions revisions;

  ConsoleModels(ModelHandleCache handles, Revisions revisions) {
    this.handles = handles;
    this.revisions = revisions;
  }

  /** A model in the list, and how many others it descends from. */
  private record Row(Entry model, int depth) {}

  /** A page of all models, forks below what they came from, or of those that a search finds. */
  static Map<String, Object> page(TensorholdClient client, Exchange exchange) {
    List<Entry> all = client.list("", false);
    Map<Long, Entry> byId = all.stream().collect(Collectors.toMap(Entry::getId, e -> e));
    String search = exchange.value("search").toLowerCase(Locale.ROOT);
    List<Row> found =
        search.isEmpty()
            ? tree(all, byId)
            : all.stream()
                .filter(model -> model.getName().toLowerCase(Locale.ROOT).contains(search))
                .map(model -> new Row(model, 0))
                .toList();
    int from = Math.clamp(exchange.number("from"), 0, found.size());
    List<Map<String, Object>> rows = new ArrayList<>();
    for (Row row : found.subList(from, Math.min(found.size(), from + PAGE))) {
      Entry model = row.model;
      Entry base = byId.get(model.getBase().getModelId());
      Map<String, Object> one = new LinkedHashMap<>();
      one.put("id", String.valueOf(model.getId()));
      one.put("name", model.getName());
      one.put("elements", model.getElements());
      one.put("parameters", model.getParameters());
      one.put("bytes", model.getBytes());
      one.put("depth", row.depth);
      one.put("base", base == null ? "" : base.getName());
      rows.add(one);
    }
    return Map.of(
        "models", rows, "from", from, "page", PAGE, "found", found.size(), "all", all.size());
  }

  private static List<Row> tree(List<Entry> all, Map<Long, Entry> byId) {
    Map<Long, List<Entry>> forks =
        all.stream()
            .collect(
                Collectors.groupingBy(
                    model -> {
                      long base = model.getBase().getModelId();
                      return byId.containsKey(base) ? base : 0L;
                    }));
    List<Row> rows = new ArrayList<>();
    Deque<Row> next = new ArrayDeque<>();
    forks.getOrDefault(0L, List.of()).forEach(model -> next.add(new Row(model, 0)));
    while (!next.isEmpty()) {
      Row row = next.pop();
      rows.add(row);
      forks
          .getOrDefault(row.model.getId(), List.of())
          .reversed()
          .forEach(fork -> next.push(new Row(fork, row.depth + 1)));
    }
    return rows;
  }

  Map<String, Object> model(TensorholdClient client, Exchange exchange) {
    ModelHandle model = handles.model(client, exchange.value("model"));
    Model summary = ModelHandleCache.summary(client, model);
    String filter = exchange.value("filter");
    List<Map<String, Object>> parameters =
        Stream.concat(model.parameters().stream(), model.attachments().values().stream())
            .filter(parameter -> parameter.name().contains(filter))
            .limit(LISTED)
            .map(
                parameter ->
                    described(parameter, model.attachments().containsKey(parameter.name())))
            .toList();
    List<Version> versions = client.versions(model).list();
    Map<String, Object> answer = new LinkedHashMap<>();
    answer.put("id", String.valueOf(model.id()));
    answer.put("about", Console.raw(summary.getSpec()));
    answer.put("parameters", parameters);
    answer.put("parameter_count", model.model().getSpec().getParametersCount());
    answer.put(
        "versions",
        versions.subList(Math.max(0, versions.size() - LISTED), versions.size()).stream()
            .map(version -> Console.raw(version.toBuilder().clearCommit().build())) // not shown
            .toList());
    answer.put("version_count", versions.size());
    answer.put("manages", Console.caller(client).may(Permission.MANAGE, model.name()));
    if (!exchange.asks("alone")) {
      addFamily(client, versions, summary.getBase(), answer);
    }
    return answer;
  }

  private static Map<String, Object> described(Parameter parameter, boolean file) {
    Map<String, Object> one = new LinkedHashMap<>();
    one.put("name", parameter.name());
    one.put("dtype", parameter.dtype().name());
    one.put("dims", parameter.shape().dims());
    one.put("codec", parameter.codec().label());
    one.put("bytes", parameter.bytes());
    one.put("table", parameter.isTable());
    one.put("file", file);
    return one;
  }

  /** Adds what the model was forked from, and its own forks. */
  private void addFamily(
      TensorholdClient client, List<Version> versions, Base base, Map<String, Object> answer) {
    // Not by the model's id, which changes with each commit.
    Set<Long> own = versions.stream().map(Version::getId).collect(Collectors.toSet());
    List<Map<String, String>> forks = new ArrayList<>();
    for (Entry other : client.list("", false)) {
      if (other.getId() == base.getModelId()) {
        String version =
            client.versions(handles.model(client, other.getName())).list().stream()
                .filter(one -> one.getId() == base.getVersion())
                .map(Version::getName)
                .collect(Collectors.joining());
        answer.put("base", Map.of("name", other.getName(), "version", version));
      }
      if (own.contains(other.getBase().getVersion()) && forks.size() < LISTED) {
        String version = String.valueOf(other.getBase().getVersion());
        forks.add(Map.of("name", other.getName(), "version", version));
      }
    }
    answer.put("forks", forks);
  }

  /** Bytes that each model alone refers to, or, of one model, each of its versions. */
  Map<String, Object> sharing(TensorholdClient client, Exchange exchange) {
    String name = exchange.value("model");
    ModelHandle model = name.isEmpty() ? null : handles.model(client, name);
    List<Version> versions = model == null ? List.of() : client.versions(model).list();
    SharedBytes shared = client.sharedBytes();
    Map<String, Long> alone = new TreeMap<>();
    if (model == null) {
      shared.models().forEach((id, bytes) -> alone.put(String.valueOf(id), bytes));
    } else {
      Map<Long, Long> perEdition =
          versions.stream()
              .collect(Collectors.groupingBy(Version::getModelId, Collectors.counting()));
      shared
          .states()
          .forEach(
              (state, bytes) -> {
                long sealed = state.version() == 0 ? 0 : perEdition.getOrDefault(state.model(), 0L);
                if (state.model() == model.id() || sealed > 1) {
                  alone.put(String.valueOf(state.version()), bytes.unique());
                } else if (sealed == 1) { // a former edition goes with its last version
                  long edition = shared.models().getOrDefault(state.model(), 0L);
                  alone.put(String.valueOf(state.version()), Math.min(edition, bytes.bytes()));
                }
              });
    }
    return Map.of("alone", alone, "stored", shared.stored(), "unreached", shared.unreached());
  }

  Map<String, Object> tensor(TensorholdClient client, Exchange exchange) {
    ModelHandle model = handles.model(client, exchange.value("model"));
    Parameter tensor = model.parameter(exchange.value("tensor"));
    if (tensor.dtype() != DType.F32
        && tensor.dtype() != DType.F16
        && tensor.dtype() != DType.BF16) {
      throw new TensorholdException(
          "CODEC_INVALID",
          "%s is of %s, which is stored but not computed with"
              .formatted(tensor.name(), tensor.dtype()));
    }
    String version = exchange.value("version");
    if (version.isEmpty()) {
      return summary(client.reader(Duration.ZERO), tensor.tensor());
    }
    ModelVersions versions = client.versions(model);
    Version sealed = versions.get(version); // once: a tag may be moved
    if (sealed.getModelId() == model.id()) {
      return summary(versions.reader(sealed.getName()), tensor.tensor());
    }
    Revision earlier = revisions.of(client, model, sealed); // shares that edition's description
    return summary(earlier.reader(), earlier.snapshot().model().parameter(tensor.name()).tensor());
  }

  private static Map<String, Object> summary(Reader reader, Parameter tensor) {
    long blocks = tensor.blocks();
    long read = Math.min(blocks, READ_BLOCKS);
    List<BlockRange> ranges =
        LongStream.range(0, read)
            .mapToObj(i -> TensorholdClient.range(tensor, (int) (i * blocks / read), 1))
            .toList();
    ElementSummary summary = new ElementSummary();
    reader.pullBlocks(tensor.model(), ranges, Codec.F32, (header, values) -> summary.add(values));
    return summary.document(tensor.elements());
  }
}
