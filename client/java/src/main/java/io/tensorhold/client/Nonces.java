package io.tensorhold.client;

import java.util.UUID;

/** Numbers by which servers know a request that is repeated. */
final class Nonces {
  private Nonces() {}

  /** Never 0. Others see earlier ones, and must not be able to use up the next. */
  static long next() {
    UUID random = UUID.randomUUID();
    return (random.getMostSignificantBits() ^ random.getLeastSignificantBits()) | 1;
  }
}
