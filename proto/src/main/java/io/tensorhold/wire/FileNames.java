package io.tensorhold.wire;

import java.util.regex.Pattern;

/** Names of files that a model was loaded with, which other people's programs write to disk. */
public final class FileNames {
  /**
   * Names of folders and a file, none of them . or .., without a Windows drive in front.
   * Possessive, or each folder would take a frame of the stack.
   */
  private static final Pattern INSIDE =
      Pattern.compile("(?!\\p{Alpha}:)(?:(?!\\.{1,2}(?:/|$))[^/\\\\\\p{Cntrl}]+(?:/(?=.)|$))++");

  private FileNames() {}

  /** Whether a name leads to a file inside of the folder that it is resolved against. */
  public static boolean isInside(String name) {
    return INSIDE.matcher(name).matches();
  }
}
