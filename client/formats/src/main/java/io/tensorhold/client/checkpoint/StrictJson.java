package io.tensorhold.client.checkpoint;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.core.StreamReadFeature;
import com.fasterxml.jackson.core.util.JsonParserDelegate;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.CodingErrorAction;
import java.nio.charset.StandardCharsets;
import org.jspecify.annotations.Nullable;

/**
 * JSON from a stranger, token by token: valid UTF-8, no key twice in an object, little nesting, and
 * nothing after the one top-level object.
 */
final class StrictJson {
  /** The deepest legal nesting is header, tensor, shape; one more lets unknown keys be skipped. */
  private static final int MAX_DEPTH = 8;

  private static final int MAX_NAME_CHARS = 50_000;
  private static final int MAX_STRING_CHARS = 32 << 20;

  /** A string is held three times while it is read. */
  private static final int STRING_CHARS =
      (int) Math.min(MAX_STRING_CHARS, Runtime.getRuntime().maxMemory() / 12);

  /** What finding a key twice takes beside the key. */
  private static final int KEY_BYTES = 48;

  /** A tensor has its name and three keys more; finding a key twice costs memory for each. */
  private static final int MAX_KEYS =
      4 * SafetensorsHeader.MAX_TENSORS + 2 * SafetensorsHeader.MAX_METADATA;

  private static final JsonFactory FACTORY =
      JsonFactory.builder()
          // Names are chosen by the file: a shared symbol table would keep them, and their
          // collisions.
          .disable(JsonFactory.Feature.CANONICALIZE_FIELD_NAMES)
          .disable(JsonFactory.Feature.INTERN_FIELD_NAMES)
          .enable(StreamReadFeature.STRICT_DUPLICATE_DETECTION)
          .disable(StreamReadFeature.INCLUDE_SOURCE_IN_LOCATION)
          .streamReadConstraints(
              StreamReadConstraints.builder()
                  .maxNestingDepth(MAX_DEPTH)
                  .maxNameLength(MAX_NAME_CHARS)
                  .maxStringLength(STRING_CHARS)
                  .build())
          .build();

  private StrictJson() {}

  /** What reads the members of the top-level object; it is called with the parser at each value. */
  interface Members {
    void member(String name, JsonParser value) throws IOException;
  }

  /**
   * Reads one object from a range of a file.
   *
   * @param what names it in errors ("header")
   * @param heap is charged for keys, as long as their object is being read
   */
  static void readObject(
      OpenFile file, long start, long length, String what, HeapBudget heap, Members members)
      throws IOException {
    var decoder =
        StandardCharsets.UTF_8
            .newDecoder()
            .onMalformedInput(CodingErrorAction.REPORT)
            .onUnmappableCharacter(CodingErrorAction.REPORT);
    try (var reader = new InputStreamReader(file.stream(start, length), decoder);
        JsonParser json = new Counted(FACTORY.createParser(reader), file, what, heap)) {
      if (json.nextToken() != JsonToken.START_OBJECT) {
        throw CheckpointException.damaged(file.path(), what + " is not a JSON object");
      }
      while (json.nextToken() == JsonToken.FIELD_NAME) {
        String name = json.currentName();
        json.nextToken();
        members.member(name, json);
      }
      if (json.nextToken() != null) {
        throw CheckpointException.damaged(file.path(), what + " has text after its JSON object");
      }
    } catch (JsonProcessingException e) {
      long at = e.getLocation() == null ? 0 : e.getLocation().getCharOffset();
      String why = CheckpointException.quote(String.valueOf(e.getOriginalMessage()));
      throw CheckpointException.damaged(
          file.path(), what + " is not valid JSON at character " + at + ": " + why, e);
    } catch (CharacterCodingException e) {
      throw CheckpointException.damaged(file.path(), what + " is not valid UTF-8", e);
    }
  }

  /** A parser that refuses to read more keys than a checkpoint can have, skipped ones included. */
  private static final class Counted extends JsonParserDelegate {
    private final OpenFile file;
    private final String what;
    private final HeapBudget heap;

    /** Taken for the keys of the objects that are open, the outermost first. */
    private final long[] taken = new long[MAX_DEPTH + 1];

    private int depth;
    private int keys;

    Counted(JsonParser json, OpenFile file, String what, HeapBudget heap) {
      super(json);
      this.file = file;
      this.what = what;
      this.heap = heap;
    }

    @Override
    public @Nullable JsonToken nextToken() throws IOException {
      JsonToken token = super.nextToken();
      if (token == JsonToken.FIELD_NAME && ++keys > MAX_KEYS) {
        throw CheckpointException.damaged(
            file.path(), what + " has more than " + MAX_KEYS + " keys");
      }
      switch (token) {
        case FIELD_NAME -> {
          long bytes = KEY_BYTES + HeapBudget.text(currentName());
          taken[depth] += bytes;
          heap.take(bytes);
        }
        case START_OBJECT -> depth++;
        case END_OBJECT -> {
          heap.give(taken[depth]);
          taken[depth--] = 0;
        }
        case null, default -> {}
      }
      return token;
    }

    @Override
    public JsonParser skipChildren() throws IOException {
      int depth = currentToken().isStructStart() ? 1 : 0;
      while (depth > 0) {
        JsonToken token = nextToken();
        if (token == null) {
          return this;
        }
        depth += token.isStructStart() ? 1 : token.isStructEnd() ? -1 : 0;
      }
      return this;
    }
  }

  /** Whether a text can be written as UTF-8: JSON's escapes can spell halves of characters. */
  static boolean isWellFormed(String text) {
    return StandardCharsets.UTF_8.newEncoder().canEncode(text);
  }
}
