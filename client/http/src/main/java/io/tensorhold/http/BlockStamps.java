package io.tensorhold.http;

import io.tensorhold.proto.v1.BlockHeader;

/**
 * What identifies the content of a tensor's blocks: their checksums and, optionally, their last
 * writes.
 *
 * <p>A CRC can be equal for different weights, and a last write can't. The CRC covers the encoding,
 * and clusters whose logs have the same indexes, as after a restore of data directories. A SHA-256
 * would take longer for a large file than the Hub's clients wait for its ETag.
 */
final class BlockStamps {
  /** Heap for the last write of one block. */
  static final int WRITE_BYTES = 2 * Long.BYTES;

  private static final long UNKNOWN = Long.MAX_VALUE;

  private final int[] checksums;
  private final long[] parameters;
  private final long[] logIndexes;

  BlockStamps(int blocks, boolean withWrites) {
    checksums = new int[blocks];
    parameters = new long[withWrites ? blocks : 0];
    logIndexes = new long[parameters.length];
  }

  void set(BlockHeader header) {
    int block = header.getBlock();
    checksums[block] = header.getCrc32C();
    if (logIndexes.length > 0) {
      parameters[block] = header.getLastWrite().getParameterId();
      logIndexes[block] = header.hasLastWrite() ? header.getLastWrite().getLogIndex() : UNKNOWN;
    }
  }

  void addTo(Hash hash, int block, boolean withWrite) {
    hash.add(checksums[block]);
    if (withWrite) {
      hash.add(parameters[block]).add(logIndexes[block]);
    }
  }

  /** Whether a pulled block is unchanged. An inherited one may come with the log index 0. */
  boolean matches(BlockHeader pulled, int checksum) {
    int block = pulled.getBlock();
    return checksums[block] == checksum
        && (logIndexes.length == 0 || pulled.getLogIndex() <= logIndexes[block]);
  }
}
