package io.tensorhold.wire;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.Base64;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * What a client shows to a cluster with access control: a token, or a file with one, which is read
 * again when it has changed. Never part of a message or log. Thread-safe.
 */
public final class BearerToken {
  /** No token. */
  public static final BearerToken NONE = new BearerToken("", null);

  /** Makes tokens easy to find where they do not belong. */
  private static final String PREFIX = "tensorhold_";

  private static final int RANDOM_BYTES = 32;
  private static final Pattern TOKEN = Pattern.compile("[!-~]{1,4096}");

  /** What {@link #random} makes. */
  private static final Pattern MADE = Pattern.compile(PREFIX + "[\\w-]{43}");

  private record Read(String text, @Nullable FileTime changed) {}

  private final @Nullable Path file;
  private volatile Read read;

  private BearerToken(String text, @Nullable Path file) {
    this.file = file;
    this.read = new Read(text, null);
  }

  /** A token that a command has printed. */
  public static BearerToken of(String text) {
    return new BearerToken(checked(text, "the token"), null);
  }

  /** The token in a file. */
  public static BearerToken in(Path file) {
    if (MADE.matcher(file.toString().strip()).matches() && !Files.exists(file)) {
      throw new IllegalArgumentException(
          "the name of the token's file is a token: put it in a file, or in TENSORHOLD_TOKEN");
    }
    BearerToken token = new BearerToken("", file);
    var _ = token.text();
    return token;
  }

  /**
   * The token in {@code TENSORHOLD_TOKEN}, or in the file that {@code TENSORHOLD_TOKEN_FILE} names;
   * {@link #NONE} without either.
   */
  public static BearerToken of(Map<String, String> environment) {
    String text = environment.getOrDefault("TENSORHOLD_TOKEN", "");
    String file = environment.getOrDefault("TENSORHOLD_TOKEN_FILE", "");
    if (!text.isBlank()) {
      return of(text);
    }
    return file.isBlank() ? NONE : in(Path.of(file));
  }

  /** A new token. Nobody can guess it. */
  public static String random() {
    byte[] bytes = new byte[RANDOM_BYTES];
    new SecureRandom().nextBytes(bytes);
    return PREFIX + Base64.getUrlEncoder().withoutPadding().encodeToString(bytes);
  }

  /** The hash by which clusters know a token. */
  public static byte[] sha256(String token) {
    try {
      return MessageDigest.getInstance("SHA-256").digest(token.getBytes(StandardCharsets.UTF_8));
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException(e); // every JDK has it
    }
  }

  private static String checked(String text, String what) {
    String token = text.strip();
    if (!TOKEN.matcher(token).matches()) {
      throw new IllegalArgumentException(
          "%s is not one: value=%d characters allowed=1 to 4096 visible ASCII characters in one line"
              .formatted(what, token.length()));
    }
    return token;
  }

  /**
   * The token as it is now; empty if there is none.
   *
   * @throws UncheckedIOException if its file could never be read
   */
  public String text() {
    Path from = file;
    Read known = read;
    if (from == null) {
      return known.text;
    }
    try {
      FileTime changed = Files.getLastModifiedTime(from);
      if (!Objects.equals(changed, known.changed)) {
        known =
            new Read(
                checked(Files.readString(from), "what the file %s holds".formatted(from)), changed);
        read = known;
      }
    } catch (IOException | IllegalArgumentException e) {
      if (known.changed == null) {
        throw e instanceof IOException io
            ? new UncheckedIOException("the token's file can't be read: " + io, io)
            : (IllegalArgumentException) e;
      }
      // It is being replaced: what was read before stays in use.
    }
    return known.text;
  }

  @Override
  public String toString() {
    return this == NONE ? "no token" : "a token";
  }
}
