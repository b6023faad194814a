package io.tensorhold.http;

import io.netty.handler.codec.http.HttpResponseStatus;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import java.io.IOException;
import java.time.Instant;
import java.time.format.DateTimeFormatter;
import java.time.format.DateTimeFormatterBuilder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.NavigableSet;
import java.util.SortedSet;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.stream.Stream;

/** What the Hub says under {@code /api/models}: repositories, their files and their revisions. */
final class HubListings {
  static final List<String> KINDS =
      List.of("revision", "tree", "refs", "commits", "paths-info", "auth-check");
  private static final int PAGE = 1000;

  /** Of the messages on a page of commits; sixteen of the longest. */
  private static final int PAGE_CHARS = 256 << 10;

  private static final String CURSOR = "cursor";
  private static final DateTimeFormatter DATE =
      new DateTimeFormatterBuilder().appendInstant(3).toFormatter(Locale.ROOT);

  private final Revisions revisions;
  private final FileHashes hashes;

  HubListings(Revisions revisions, FileHashes hashes) {
    this.revisions = revisions;
    this.hashes = hashes;
  }

  /** Answers for the rest of a path. */
  void answer(TensorholdClient client, Exchange exchange, List<String> rest) throws IOException {
    if (rest.isEmpty()) {
      Answers.json(exchange, models(client, exchange));
      return;
    }
    // In team/revision, the word lacks the revision that would follow it: it is a name.
    int kind = rest.size() == 2 && rest.getLast().equals("revision") ? 2 : 1;
    while (kind < rest.size() && !KINDS.contains(rest.get(kind))) {
      kind++;
    }
    ModelHandle model = revisions.model(client, String.join("/", rest.subList(0, kind)));
    String revision = kind + 1 < rest.size() ? rest.get(kind + 1) : Revisions.MAIN;
    switch (kind < rest.size() ? rest.get(kind) : "revision") {
      case "revision" ->
          Answers.json(
              exchange,
              info(exchange, model, revisions.find(client, model, revision, exchange.arrived())));
      case "refs" -> Answers.json(exchange, references(client, model));
      case "commits" -> Answers.json(exchange, commits(client, exchange, model, revision));
      case "auth-check" -> {
        if (revision.equals("write") && !Repositories.isWritable(client, model.name())) {
          throw new TensorholdException(
              "PERMISSION_DENIED",
              "uploads to \"%s\" take a grant to manage it".formatted(model.name()));
        }
        Answers.json(exchange, Map.of());
      }
      case "paths-info" -> {
        Revision found = revisions.find(client, model, revision, exchange.arrived());
        NavigableSet<String> files = names(found);
        SortedSet<String> asked = new TreeSet<>(exchange.values("paths"));
        asked.removeIf(path -> !files.contains(path) && inside(files, path).isEmpty());
        Answers.json(exchange, entries(exchange, found, asked));
      }
      default -> {
        String folder =
            String.join("/", rest.subList(Math.min(kind + 2, rest.size()), rest.size()));
        tree(
            exchange,
            revisions.find(client, model, revision, exchange.arrived()),
            folder.replaceFirst("/\\z", ""));
      }
    }
  }

  /** The first page of a list, with a link to the next if there are more. */
  private static <T> List<T> page(Exchange exchange, Stream<T> rest, Function<T, String> cursor) {
    return page(exchange, rest, cursor, PAGE);
  }

  private static <T> List<T> page(
      Exchange exchange, Stream<T> rest, Function<T, String> cursor, int most) {
    int asked = exchange.number("limit");
    int size = asked == 0 ? most : Math.min(asked, most);
    List<T> page = rest.limit(size + 1L).toList();
    if (page.size() <= size) {
      return page;
    }
    String next = exchange.urlWith(CURSOR, cursor.apply(page.get(size - 1)));
    exchange.set("Link", "<%s>; rel=\"next\"".formatted(next));
    return page.subList(0, size);
  }

  private List<Map<String, Object>> models(TensorholdClient client, Exchange exchange) {
    String part = String.join("", exchange.values("search")).toLowerCase(Locale.ROOT);
    String owner = String.join("", exchange.values("author"));
    String after = exchange.value(CURSOR);
    List<String> tags = new ArrayList<>(exchange.values("filter"));
    tags.addAll(exchange.values("pipeline_tag"));
    Stream<String> found =
        client.list(owner.isEmpty() ? "" : owner + "/", false).stream()
            .map(ListModelsResponse.Entry::getName)
            .filter(name -> name.compareTo(after) > 0)
            .filter(name -> name.toLowerCase(Locale.ROOT).contains(part))
            .filter(name -> tags.isEmpty() || tags(client, name).containsAll(tags));
    return page(exchange, found, name -> name).stream().map(name -> named(name, tags)).toList();
  }

  /** None for a model that is no repository, or no longer there. */
  private List<String> tags(TensorholdClient client, String name) {
    Lookup.requireWanted();
    try {
      Revision main = revisions.main(client, revisions.model(client, name));
      return ModelCard.of(main).tags(main.snapshot().files().keySet());
    } catch (TensorholdException e) {
      if (!e.is(Reason.MODEL_UNKNOWN) && !e.is(Reason.REQUEST_INVALID)) {
        throw e;
      }
      return List.of();
    }
  }

  private static Map<String, Object> named(String model, List<String> tags) {
    Map<String, Object> info = new LinkedHashMap<>();
    info.put("id", model);
    info.put("modelId", model);
    info.put("private", false);
    info.put("gated", false);
    info.put("disabled", false);
    info.put("tags", tags);
    return info;
  }

  private Map<String, Object> info(Exchange exchange, ModelHandle model, Revision found)
      throws IOException {
    ModelCard card = ModelCard.of(found);
    Map<String, Object> info = named(model.name(), card.tags(found.snapshot().files().keySet()));
    for (String field : List.of("pipeline_tag", "library_name")) {
      card.values(field).stream().findFirst().ifPresent(value -> info.put(field, value));
    }
    info.put("sha", found.commit());
    info.put("lastModified", date(found.unixMillis()));
    Collection<ModelFile> files = found.snapshot().files().values();
    Map<String, Map<String, Object>> fields =
        exchange.asks("blobs")
            ? hashes.fields(exchange.client(), found, files, "blobId", "sha256")
            : Map.of();
    List<Map<String, Object>> siblings = new ArrayList<>();
    for (ModelFile file : files) {
      Map<String, Object> sibling = new LinkedHashMap<>(Map.of("rfilename", file.name()));
      sibling.putAll(fields.getOrDefault(file.name(), Map.of()));
      siblings.add(sibling);
    }
    info.put("siblings", siblings);
    return info;
  }

  /** As the Hub writes it, always with milliseconds: its older clients read no other. */
  static String date(long unixMillis) {
    return DATE.format(Instant.ofEpochMilli(unixMillis));
  }

  private static NavigableSet<String> names(Revision found) {
    return new TreeSet<>(found.snapshot().files().keySet());
  }

  /** The files below a folder, at any depth. */
  private static SortedSet<String> inside(NavigableSet<String> files, String folder) {
    return files.subSet(folder + '/', folder + (char) ('/' + 1));
  }

  /**
   * The first paths after a cursor of files and their folders, one more than a page has. All of
   * them could take a hundred times the heap of the files' names.
   *
   * @param from length of the prefix that all files have: the folder that is listed, and a slash
   */
  static SortedSet<String> paths(
      SortedSet<String> files, int from, boolean recursive, String after) {
    TreeSet<String> paths = new TreeSet<>();
    String previous = "";
    for (String file : files.stream().filter(one -> one.compareTo(after) > 0).toList()) {
      // Folders that the previous file has too were looked at with it.
      int begin = recursive ? Math.max(from, commonLength(previous, file)) : from;
      previous = file;
      while (begin <= file.length()) {
        int slash = file.indexOf('/', begin);
        String path = slash < 0 ? file : file.substring(0, slash);
        if (path.compareTo(after) > 0) {
          paths.add(path);
        }
        boolean beyond = paths.size() > PAGE + 1 && paths.removeLast().equals(path);
        if (beyond || !recursive) {
          break;
        }
        begin = path.length() + 1;
      }
    }
    return paths;
  }

  private static int commonLength(String one, String other) {
    return Arrays.mismatch(one.toCharArray(), other.toCharArray());
  }

  private List<Map<String, Object>> entries(
      Exchange exchange, Revision found, Collection<String> paths) throws IOException {
    Map<String, ModelFile> files = found.snapshot().files();
    List<ModelFile> listed = paths.stream().filter(files::containsKey).map(files::get).toList();
    Map<String, Map<String, Object>> fields =
        hashes.fields(exchange.client(), found, listed, "oid", "oid");
    List<Map<String, Object>> entries = new ArrayList<>();
    for (String path : paths) {
      Map<String, Object> entry = new LinkedHashMap<>();
      entry.put("type", files.containsKey(path) ? "file" : "directory");
      entry.put("path", path);
      entry.put("oid", new Hash().add(found.commit()).add(path).hex(40));
      entry.put("size", 0);
      entry.putAll(fields.getOrDefault(path, Map.of()));
      entries.add(entry);
    }
    return entries;
  }

  private void tree(Exchange exchange, Revision found, String folder) throws IOException {
    SortedSet<String> inside = folder.isEmpty() ? names(found) : inside(names(found), folder);
    if (inside.isEmpty() && !folder.isEmpty()) {
      exchange.set("X-Repo-Commit", found.commit());
      Answers.refuse(
          exchange, HttpResponseStatus.NOT_FOUND, "EntryNotFound", "there is no folder " + folder);
      return;
    }
    int from = folder.isEmpty() ? 0 : folder.length() + 1;
    Stream<String> rest =
        paths(inside, from, exchange.asks("recursive"), exchange.value(CURSOR)).stream();
    Answers.json(exchange, entries(exchange, found, page(exchange, rest, path -> path)));
  }

  private Map<String, Object> references(TensorholdClient client, ModelHandle model) {
    List<Map<String, String>> tags = new ArrayList<>();
    Map<String, Version> versions = revisions.versions(client, model);
    versions.values().removeIf(version -> BackupVersion.is(version.getName()));
    versions.forEach((commit, version) -> tags.add(reference("tags", version.getName(), commit)));
    client
        .versions(model)
        .tags()
        .forEach(
            (tag, version) -> {
              if (!tag.equals(Revisions.MAIN)) {
                tags.add(reference("tags", tag, revisions.commit(client, version)));
              }
            });
    tags.removeIf(tag -> !Revisions.isSafe(tag.get("name")));
    String present = revisions.find(client, model, Revisions.MAIN).commit();
    return Map.of(
        "branches", List.of(reference("heads", Revisions.MAIN, present)),
        "converts", List.of(),
        "pullRequests", List.of(),
        "tags", tags);
  }

  private static Map<String, String> reference(String kind, String name, String commit) {
    return Map.of("name", name, "ref", "refs/" + kind + "/" + name, "targetCommit", commit);
  }

  /** The versions up to a revision, latest first. */
  private List<Map<String, Object>> commits(
      TensorholdClient client, Exchange exchange, ModelHandle model, String revision) {
    Version last =
        revision.equals(Revisions.MAIN)
            ? client.versions(model).tags().get(revision)
            : revisions.find(client, model, revision, exchange.arrived()).version();
    String cursor = exchange.value(CURSOR);
    long end = last == null ? Long.MAX_VALUE : last.getId() + 1;
    long before = cursor.matches("\\d{1,18}") ? Long.parseLong(cursor) : end;
    List<Version> rest =
        client.versions(model).list().reversed().stream()
            .filter(one -> one.getId() < before && !BackupVersion.is(one.getName()))
            .toList();
    List<Map<String, Object>> commits = new ArrayList<>();
    for (Version version :
        page(exchange, rest.stream(), one -> Long.toString(one.getId()), fitting(rest))) {
      Commit said = version.getCommit();
      commits.add(
          Map.of(
              "id", revisions.commit(client, version),
              "title", version.hasCommit() ? said.getTitle() : version.getName(),
              "message", said.getDescription(),
              "authors",
                  said.getAuthor().isEmpty()
                      ? List.of()
                      : List.of(Map.of("user", said.getAuthor())),
              "date", date(version.getSealedUnixMs())));
    }
    return commits;
  }

  /** How many of the first versions a page has room for; at least one. */
  private static int fitting(List<Version> versions) {
    int chars = 0;
    for (int i = 0; i < Math.min(versions.size(), PAGE); i++) {
      Commit said = versions.get(i).getCommit();
      chars += said.getTitle().length() + said.getDescription().length();
      if (chars > PAGE_CHARS) {
        return Math.max(1, i);
      }
    }
    return PAGE;
  }
}
