package io.tensorhold.http;

import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.Revisions.Revision;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * The rules of a .gitignore at the top of a repository. The Hub's clients leave it to the server to
 * apply them. Patterns are not translated to regular expressions, whose time would grow
 * exponentially with the number of stars.
 *
 * <p>It still grows with rules times paths, and callers choose both. So an instance has a budget of
 * steps. Not thread-safe.
 */
final class GitIgnore {
  private static final String FILE = ".gitignore";

  /** The rest of a stored file is not read. */
  private static final int MAX_BYTES = 64 << 10;

  /** Each takes some 350 bytes of the heap, however short it is. */
  private static final int MAX_RULES = 8192;

  /** Several times what 256 files, as clients name them at once, take with 300 rules. */
  private static final long MAX_STEPS = 100_000_000;

  /** An escaped character, a set in brackets, or a single character. */
  private static final Pattern TOKEN =
      Pattern.compile("\\\\.|\\[[!^]?+\\\\?+.(?:\\\\.|[^\\]]){0,256}+]|.", Pattern.DOTALL);

  /** A class such as {@code [:digit:]}, behind the bracket that opens its set. */
  private static final Pattern CLASS = Pattern.compile("\\[:(?<=\\[.{2,256})([a-z]+):]");

  private static final Map<String, String> RANGES =
      Map.ofEntries(
          Map.entry("alnum", "0-9A-Za-z"),
          Map.entry("alpha", "A-Za-z"),
          Map.entry("blank", " \t"),
          Map.entry("cntrl", "\0-\037\177"),
          Map.entry("digit", "0-9"),
          Map.entry("graph", "\\!-~"),
          Map.entry("lower", "a-z"),
          Map.entry("print", " -~"),
          Map.entry("punct", ":-@!-/[-`{-~"),
          Map.entry("space", " \t\n\r"),
          Map.entry("upper", "A-Z"),
          Map.entry("xdigit", "0-9A-Fa-f"));

  private static final List<String> ANY_FOLDERS = List.of("*", "*");

  /** A line, with the tokens of each part of its path. */
  private record Rule(List<List<String>> parts, boolean negated, boolean onlyFolders) {}

  private final List<Rule> rules;
  private long steps;

  GitIgnore(String text) {
    List<String> lines =
        Stream.of(text.replaceFirst("^\ufeff", "").split("\r?\n|\r\\z", -1))
            .map(line -> line.replaceFirst("(?<![\\\\ ]) ++\\z", ""))
            .filter(line -> !line.isBlank() && !line.startsWith("#"))
            .toList();
    if (lines.size() > MAX_RULES) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "rules of .gitignore: value=%d limit=%d; use fewer rules"
              .formatted(lines.size(), MAX_RULES));
    }
    rules = lines.stream().map(GitIgnore::rule).toList();
  }

  /** The rules that a revision has stored. */
  static GitIgnore of(Revision revision) {
    ModelFile file = revision.snapshot().files().get(FILE);
    if (file == null) {
      return new GitIgnore("");
    }
    byte[] head = revision.snapshot().head(revision.reader(), file, MAX_BYTES);
    String text = new String(head, StandardCharsets.UTF_8);
    // A line that is cut off would be another pattern.
    return new GitIgnore(
        file.bytes() > MAX_BYTES ? text.substring(0, text.lastIndexOf('\n') + 1) : text);
  }

  private static Rule rule(String line) {
    boolean negated = line.startsWith("!");
    String path = line.substring(negated ? 1 : 0).replaceFirst("/\\z", "");
    String anchored = path.contains("/") ? path.replaceFirst("^/", "") : "**/" + path;
    List<List<String>> parts = new ArrayList<>();
    String pattern =
        anchored.replaceAll("(?<![^/])\\*{3,}+(?![^/])", "**").replaceFirst("/\\*\\*$", "/*/**");
    List<String> part = new ArrayList<>();
    for (Matcher token = TOKEN.matcher(withRanges(pattern)); token.find(); ) {
      if (token.group().equals("/")) { // not one in a set
        parts.add(List.copyOf(part));
        part.clear();
      } else {
        part.add(token.group());
      }
    }
    parts.add(List.copyOf(part));
    return new Rule(parts, negated, line.endsWith("/"));
  }

  private static String withRanges(String part) {
    return CLASS
        .matcher(part)
        .replaceAll(
            found -> Matcher.quoteReplacement(RANGES.getOrDefault(found.group(1), found.group())));
  }

  /** Those of some files that are ignored. */
  Set<String> ignored(List<String> paths) {
    return PlatformThreads.call(
        "http-gitignore", () -> paths.stream().filter(this::ignores).collect(Collectors.toSet()));
  }

  /** Whether a file is ignored, itself or with one of its folders. */
  boolean ignores(String path) {
    List<List<Integer>> names =
        Stream.of(path.split("/", -1)).map(name -> name.codePoints().boxed().toList()).toList();
    for (int depth = 1; depth <= names.size(); depth++) {
      if (ignores(names.subList(0, depth), depth < names.size())) {
        return true;
      }
    }
    return false;
  }

  private boolean ignores(List<List<Integer>> names, boolean folder) {
    return rules.reversed().stream()
        .filter(rule -> folder || !rule.onlyFolders())
        .filter(rule -> matches(rule.parts(), ANY_FOLDERS, names, this::matchesName))
        .findFirst()
        .map(rule -> !rule.negated())
        .orElse(false);
  }

  private boolean matchesName(List<String> tokens, List<Integer> name) {
    return matches(tokens, "*", name, this::matchesCharacter);
  }

  private boolean matchesCharacter(String token, int character) {
    if (token.length() == 1) {
      boolean unclosed = token.equals("["); // with which a rule of git matches nothing
      return token.equals("?") || (!unclosed && token.charAt(0) == character);
    }
    spend(token.length());
    int[] set = token.codePoints().toArray();
    if (set.length < 3) {
      return set[set.length - 1] == character;
    }
    boolean negated = set[1] == '!' || set[1] == '^';
    boolean found = false;
    int at = negated ? 2 : 1;
    while (at < set.length - 1) {
      int first = unescaped(set, at);
      int last =
          set[first + 1] == '-' && first + 3 < set.length ? unescaped(set, first + 2) : first;
      found |= set[first] <= character && character <= set[last];
      at = last + 1;
    }
    return found != negated;
  }

  /** The position of a set's character that may be written with a backslash. */
  private static int unescaped(int[] set, int at) {
    return set[at] == '\\' && at + 2 < set.length ? at + 1 : at;
  }

  private void spend(int more) {
    steps += more;
    if (steps > MAX_STEPS) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          (".gitignore takes too long to apply: %d rules, steps: limit=%d; use fewer rules, or"
                  + " upload fewer files at once")
              .formatted(rules.size(), MAX_STEPS));
    }
  }

  /** Wildcard matching that backtracks to the latest star only; a star takes any run of items. */
  private <P, T> boolean matches(List<P> pattern, P star, List<T> items, BiPredicate<P, T> fits) {
    spend(pattern.size());
    int next = 0;
    int afterStar = -1;
    int taken = 0;
    int item = 0;
    while (item < items.size()) {
      spend(1);
      if (next < pattern.size() && pattern.get(next).equals(star)) {
        afterStar = ++next;
        taken = item;
      } else if (next < pattern.size() && fits.test(pattern.get(next), items.get(item))) {
        next++;
        item++;
      } else if (afterStar >= 0) {
        next = afterStar;
        item = ++taken;
      } else {
        return false;
      }
    }
    return pattern.subList(next, pattern.size()).stream().allMatch(star::equals);
  }
}
