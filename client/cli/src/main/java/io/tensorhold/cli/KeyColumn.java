package io.tensorhold.cli;

import org.jspecify.annotations.Nullable;

/**
 * How people say which keys a file has.
 *
 * @param name of the column with the keys; null: the first of a text, else the one called keys.
 *     What stands before it in a text is left out
 * @param texts whether keys are texts though all are numbers; null: as they look
 * @param header whether the first line of a text is no row; null: as it looks
 */
record KeyColumn(@Nullable String name, @Nullable Boolean texts, @Nullable Boolean header) {
  /** As the file looks. */
  static final KeyColumn FOUND = new KeyColumn(null, null);

  KeyColumn(@Nullable String name, @Nullable Boolean texts) {
    this(name, texts, null);
  }
}
