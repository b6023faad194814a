package io.tensorhold.cli;

/** Why a command failed, in one line for its user. */
public final class CliFailure extends RuntimeException {
  private static final long serialVersionUID = 1L;

  public CliFailure(String message) {
    super(message, null, false, false);
  }

  /**
   * Refuses an empty path, which would mean the present folder: a script's variable was not set.
   */
  static void requireName(String what, String path) {
    if (path.isEmpty()) {
      throw new CliFailure(what + " has an empty name: write . for the present folder");
    }
  }
}
