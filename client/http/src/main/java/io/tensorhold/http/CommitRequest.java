package io.tensorhold.http;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.server.base.Limits;
import io.tensorhold.wire.VisibleText;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The body of a commit: a JSON object on each line, {@code {"key": KIND, "value": {…}}}. Files that
 * it has in base64 go to the spool while it is read, and stay there until this is closed.
 */
final class CommitRequest implements AutoCloseable {
  private static final int MAX_CHANGES = 10_000;

  private static final int MAX_SIZE_DIGITS = 18;
  private static final int MAX_PATH_BYTES = Limits.NAME_BYTES;

  private static final Set<String> FIELDS =
      Set.of("summary", "description", "parentCommit", "path", "encoding", "oid", "size");

  /** A parser keeps a name of up to 100 KB for each level. */
  private static final int MAX_DEPTH = 32;

  static final JsonFactory JSON =
      JsonFactory.builder()
          // A table of symbols would keep all names that callers choose, also beyond their request.
          .disable(JsonFactory.Feature.CANONICALIZE_FIELD_NAMES)
          .streamReadConstraints(
              StreamReadConstraints.builder()
                  .maxStringLength(1 << 16)
                  .maxNestingDepth(MAX_DEPTH)
                  .build())
          .build();

  /** A line of the request. */
  sealed interface Change {
    String path();
  }

  /** A file that is in the spool. */
  record Sent(String path, Spool.File file) implements Change {}

  /**
   * A file that the repository has already, under any name.
   *
   * @param size as the request has it; 0 if it has none, as for a copy
   */
  record Known(String path, ByteString sha256, long size) implements Change {
    boolean mayHave(long bytes) {
      return size == 0 || size == bytes;
    }
  }

  /** The deletion of a file, or of all in a folder. */
  record Deleted(String path, boolean folder) implements Change {}

  private BooleanSupplier awaited = () -> true;
  private final Spool spool;
  private final String repository;
  private final List<Change> changes = new ArrayList<>();
  private final List<Spool.File> files = new ArrayList<>();
  private Commit commit = Commit.getDefaultInstance();
  private String parent = "";

  CommitRequest(Spool spool, String repository) {
    this.spool = spool;
    this.repository = repository;
  }

  List<Change> changes() {
    return changes;
  }

  Commit commit() {
    return commit;
  }

  /** The commit that main has to be so far; empty: any. */
  String parent() {
    return parent;
  }

  /** Reads the whole body. */
  void read(InputStream body) throws IOException {
    try (JsonParser json = JSON.createParser(body)) {
      while (json.nextToken() != null) {
        line(json);
      }
    } catch (IllegalArgumentException base64) {
      throw invalid("a file's content is not base64: " + base64.getMessage());
    }
    if (commit.getTitle().isEmpty()) {
      throw invalid("it has no line \"header\" with a summary");
    }
    int chars = commit.getTitle().length() + commit.getDescription().length();
    if (chars > Limits.COMMIT_CHARS) { // as the seal would, but before anything is written
      throw new TensorholdException(
          "LIMIT",
          "characters of a commit's title and description: value=%d limit=%d"
              .formatted(chars, Limits.COMMIT_CHARS));
    }
  }

  private void requireBelowLimit() {
    if (changes.size() >= MAX_CHANGES || files.size() >= MAX_CHANGES) {
      throw invalid("changes: limit=%d; make several commits".formatted(MAX_CHANGES));
    }
  }

  private void line(JsonParser json) throws IOException {
    requireBelowLimit();
    String kind = "";
    Map<String, String> value = new HashMap<>();
    Spool.File content = null;
    requireObject(json);
    while (json.nextToken() == JsonToken.FIELD_NAME) {
      String field = json.currentName();
      json.nextToken();
      if (field.equals("key")) {
        kind = json.getText();
      } else if (field.equals("value")) {
        content = value(json, value);
      }
      json.skipChildren();
    }
    switch (kind) {
      case "header" -> {
        commit =
            Commit.newBuilder()
                .setTitle(value.getOrDefault("summary", ""))
                .setDescription(value.getOrDefault("description", ""))
                .build();
        parent = value.getOrDefault("parentCommit", "");
      }
      case "file" -> {
        if (content == null || !"base64".equals(value.get("encoding"))) {
          throw invalid("%s needs its content, with the encoding base64".formatted(path(value)));
        }
        changes.add(new Sent(path(value), content));
      }
      case "lfsFile" -> changes.add(large(value));
      case "deletedFile", "deletedFolder" ->
          changes.add(new Deleted(path(value), kind.equals("deletedFolder")));
      default ->
          throw invalid(
              "a line's key: value=%s allowed=header, file, lfsFile, deletedFile, deletedFolder"
                  .formatted(VisibleText.quote(kind)));
    }
  }

  /** Reads the fields of a line; returns the content of a file if there is any. */
  private Spool.@Nullable File value(JsonParser json, Map<String, String> fields)
      throws IOException {
    requireObject(json);
    Spool.File content = null;
    while (json.nextToken() == JsonToken.FIELD_NAME) {
      String field = json.currentName();
      JsonToken token = json.nextToken();
      if (field.equals("content") && token == JsonToken.VALUE_STRING && content == null) {
        requireBelowLimit(); // a line can repeat its value
        content = keep(spool.write(json::readBinaryValue));
      } else if (FIELDS.contains(field) && token.isScalarValue() && token != JsonToken.VALUE_NULL) {
        fields.put(field, json.getText());
      }
      json.skipChildren();
    }
    return content;
  }

  private Change large(Map<String, String> value) {
    String path = path(value);
    ByteString sha256 = Hash.sha256(value.getOrDefault("oid", ""));
    Spool.File sent = spool.open(new Spool.Key(repository, sha256));
    return sent == null
        ? new Known(path, sha256, size(value.getOrDefault("size", "")))
        : new Sent(path, keep(sent));
  }

  private static long size(String text) {
    if (text.length() > MAX_SIZE_DIGITS) {
      throw invalid(
          "digits of a file's size: value=%d limit=%d".formatted(text.length(), MAX_SIZE_DIGITS));
    }
    return text.matches("\\d+") ? Long.parseLong(text) : 0;
  }

  /** Closes a file when this is closed. */
  private Spool.File keep(Spool.File file) {
    files.add(file);
    return file;
  }

  /** Has {@link #requireAwaited} ask whether the client is still there. */
  void awaitedWhile(BooleanSupplier connected) {
    awaited = connected;
  }

  /** Gives up a commit whose client has gone: it must not replace what was uploaded instead. */
  void requireAwaited() throws IOException {
    if (!awaited.getAsBoolean()) {
      throw new IOException("the client has gone");
    }
  }

  private static String path(Map<String, String> value) {
    return checked(value.getOrDefault("path", "").replaceFirst("/\\z", ""));
  }

  /** The path of a file, if a repository can have it. */
  static String checked(String path) {
    if (path.getBytes(StandardCharsets.UTF_8).length > MAX_PATH_BYTES
        || !StandardCharsets.UTF_8.newEncoder().canEncode(path)
        || !ModelFile.isSafePath(path)
        || path.equals(ModelFile.GGUF_ENTRIES)) {
      throw new TensorholdException(
          "NAME_INVALID",
          ("the path %s: allowed are up to %d bytes, without .., .git, .cache/huggingface, backslashes, control"
                  + " characters, and a / or a drive such as C: in front, and not %s")
              .formatted(VisibleText.quote(path), MAX_PATH_BYTES, ModelFile.GGUF_ENTRIES));
    }
    return path;
  }

  private static void requireObject(JsonParser json) {
    if (json.currentToken() != JsonToken.START_OBJECT) {
      throw invalid("each line, and its value, is a JSON object");
    }
  }

  private static TensorholdException invalid(String what) {
    return new TensorholdException("REQUEST_INVALID", "the commit: " + what);
  }

  /** The files are in the store now, and need not wait for another attempt. */
  void committed() {
    files.forEach(file -> spool.committed(repository, file));
  }

  @Override
  public void close() {
    files.forEach(Spool.File::close);
  }
}
